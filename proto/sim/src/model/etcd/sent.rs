//! A transaction on its way to etcd.

use super::*;

/// A condition of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Is {
    Absent,
    Present,
    Value(Val),
    /// The key is still at the revision that the sender has seen.
    Still,
    OnLease(u8),
}

/// A transaction on its way, which can still be committed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Sent {
    pub when: Vec<(At, Is)>,
    /// The writes. `None` deletes the key.
    pub then: Vec<(At, Option<(Val, u8)>)>,
    /// A key that was compared has been written since.
    pub refused: bool,
}

impl Sent {
    /// A request that was refused, or will be.
    pub fn refused() -> Self {
        Self {
            when: Vec::new(),
            then: Vec::new(),
            refused: true,
        }
    }

    /// Translates a real transaction that was built on [`Store::view`].
    pub fn of(txn: &Txn, session: u8) -> Self {
        let compare = |compare: &Compare| {
            let (key, is) = match compare {
                Compare::Absent(key) => (key, Is::Absent),
                Compare::Present(key) => (key, Is::Present),
                Compare::Value(key, text) => {
                    let at = At::of(key)?;
                    return Some((at, Is::Value(Val::read(at, text))));
                }
                Compare::Unchanged(key, revision) => {
                    let at = At::of(key)?;
                    assert_eq!(*revision, at.revision(), "compares with what was seen");
                    return Some((at, Is::Still));
                }
                Compare::OnLease(key, lease) => (key, Is::OnLease(u8::try_from(lease.0).unwrap())),
            };
            Some((At::of(key)?, is))
        };
        let write = |op: &Op| {
            let at = At::of(op.key())?;
            Some(match op {
                Op::Put { value, lease, .. } => {
                    let lease = match lease {
                        LeaseRef::None => 0,
                        LeaseRef::Session => session,
                        LeaseRef::Other(id) => u8::try_from(id.0).unwrap(),
                    };
                    (at, Some((Val::read(at, value), lease)))
                }
                Op::Delete(_) => (at, None),
            })
        };
        Self {
            when: txn.when.iter().filter_map(compare).collect(),
            then: txn.then.iter().filter_map(write).collect(),
            refused: false,
        }
    }

    /// Removes the conditions on one key, for a mutation.
    pub fn without(mut self, at: At) -> Self {
        self.when.retain(|(key, _)| *key != at);
        self
    }

    /// Whether the transaction compares the revision of a key.
    pub fn compares_revision(&self, at: At) -> bool {
        self.when.contains(&(at, Is::Still))
    }

    /// Marks the transaction as refused if it compares the revision of this key, which was just written.
    pub fn written(&mut self, at: At) {
        if self.compares_revision(at) {
            *self = Self::refused();
        }
    }

    pub fn holds(&self, store: &Store) -> bool {
        !self.refused && self.when.iter().all(|(at, is)| store.holds(*at, *is))
    }

    /// Applies the writes, and returns the keys that were written.
    pub fn apply(&self, store: &mut Store) -> Vec<At> {
        for (at, write) in &self.then {
            store.slots[at.index()] = *write;
        }
        self.then.iter().map(|(at, _)| *at).collect()
    }
}
