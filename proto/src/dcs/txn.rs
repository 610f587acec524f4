//! etcd transactions as plain data. Every write is expressed this way, so the real client and the
//! simulator execute the same transactions.

use super::keys::Key;
use crate::ids::{LeaseId, Revision};
use serde::{Deserialize, Serialize};

/// A condition that etcd checks at the moment of the commit.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Compare {
    /// The key does not exist (`create_revision == 0`).
    Absent(Key),
    /// The key exists.
    Present(Key),
    /// The key exists with just this value.
    Value(Key, String),
    /// The key was last changed at this revision.
    Unchanged(Key, Revision),
    /// The key is attached to this etcd lease.
    OnLease(Key, LeaseId),
}

/// Which etcd lease a written key is attached to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LeaseRef {
    /// No lease: the key stays until it is deleted.
    None,
    /// The etcd lease that the writing member has when the transaction is sent.
    Session,
    /// Another member's etcd lease, used to transfer `/leader` to that member.
    Other(LeaseId),
}

/// One write.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Op {
    /// Sets a key.
    Put {
        /// The key to set.
        key: Key,
        /// Its new value.
        value: String,
        /// The lease to attach the key to.
        lease: LeaseRef,
    },
    /// Removes a key; nothing happens when it does not exist.
    Delete(Key),
}

impl Op {
    /// A put without an etcd lease, so the key does not expire.
    pub fn put(key: Key, value: impl Into<String>) -> Self {
        Self::Put {
            key,
            value: value.into(),
            lease: LeaseRef::None,
        }
    }

    /// A put that attaches the key to the writing member's etcd lease.
    pub fn put_leased(key: Key, value: impl Into<String>) -> Self {
        Self::Put {
            key,
            value: value.into(),
            lease: LeaseRef::Session,
        }
    }

    /// The key that is written.
    pub fn key(&self) -> &Key {
        match self {
            Self::Put { key, .. } | Self::Delete(key) => key,
        }
    }
}

/// An etcd transaction. If all conditions are true, all writes are applied at one revision;
/// otherwise nothing is written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Txn {
    /// The conditions.
    pub when: Vec<Compare>,
    /// The writes.
    pub then: Vec<Op>,
}

impl Txn {
    /// A transaction without conditions.
    pub fn always(then: Vec<Op>) -> Self {
        Self {
            when: Vec::new(),
            then,
        }
    }

    /// A transaction with conditions.
    pub fn when(when: Vec<Compare>, then: Vec<Op>) -> Self {
        Self { when, then }
    }
}

/// How a transaction ended, as far as its sender knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnOutcome {
    /// Committed at this revision.
    Committed(Revision),
    /// A condition of the transaction was false; nothing was written.
    Refused,
    /// The etcd lease to which a key was to be attached no longer exists; nothing was written.
    LeaseGone,
    /// There was no conclusive response: the transaction may have committed, or may still commit.
    /// Reread the keys before acting.
    Unknown(String),
}
