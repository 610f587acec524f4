//! Types for names and identifiers. A value is validated once, when it is parsed.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The placeholder standby name that strict synchronous mode uses when no standby is eligible. No
/// member may have this name.
pub const STRICT_PLACEHOLDER: &str = "__patroni_strict_sync_replica_placeholder__";

/// How many bytes of a name PostgreSQL keeps (`NAMEDATALEN`, PostgreSQL documentation, "application_name").
const NAME_BYTES: usize = 63;

/// The name of a member: `name` in the configuration, the last part of its key in etcd, and its
/// `application_name` on replication connections. PostgreSQL may alter that name; see
/// [`MemberName::standby_name`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MemberName(String);

impl MemberName {
    /// Wraps a name that was read from the configuration or from etcd.
    pub fn new(name: impl Into<String>) -> Self {
        Self(name.into())
    }

    /// The name as it is written in etcd.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether two names mean the same synchronous standby. PostgreSQL folds the case of unquoted
    /// names, so names in `/sync` are compared case-insensitively.
    pub fn same_standby(&self, other: &str) -> bool {
        self.0.eq_ignore_ascii_case(other)
    }

    /// The name of this member's replication slot: the member name in lower case, truncated to 63
    /// characters. `-` and `.` become `_`; any other invalid character becomes `u` and its code
    /// point.
    pub fn slot_name(&self) -> String {
        let mut slot = String::with_capacity(self.0.len());
        for c in self.0.to_lowercase().chars() {
            match c {
                'a'..='z' | '0'..='9' | '_' => slot.push(c),
                '-' | '.' => slot.push('_'),
                other => slot.push_str(&format!("u{:04}", other as u32)),
            }
        }
        slot.truncate(NAME_BYTES);
        slot
    }

    /// This member's name for `synchronous_standby_names`. PostgreSQL truncates `application_name` to 63 bytes, and
    /// replaces bytes that are not printable ASCII: with `?` before version 16, then with `\xNN`. Observed with 14 to
    /// 18.
    pub fn standby_name(&self, major: u32) -> String {
        let mut name = String::with_capacity(self.0.len());
        for byte in self.0.bytes().take(NAME_BYTES) {
            match byte {
                b' '..=b'~' => name.push(char::from(byte)),
                other if major >= 16 => name.push_str(&format!("\\x{other:02x}")),
                _ => name.push('?'),
            }
        }
        name
    }

    /// What `pg_stat_replication` shows for this member: [`MemberName::standby_name`], truncated again to 63 bytes.
    pub fn shown_name(&self, major: u32) -> String {
        let mut name = self.standby_name(major);
        name.truncate(NAME_BYTES);
        name
    }

    /// Whether this name can be stored in `/sync`, where commas separate the names and surrounding
    /// spaces are ignored.
    pub fn fits_sync_key(&self) -> bool {
        !self.0.contains(',') && self.0.trim() == self.0
    }

    /// A warning if this name restricts what the member can do.
    pub fn trouble(&self) -> Option<String> {
        let name = &self.0;
        if name.contains('/') {
            return Some(format!(
                "name: {name:?} has a slash, so the other members do not see this one, keep no replication slot for \
                 it and never follow it: choose a name without one"
            ));
        }
        (!self.fits_sync_key()).then(|| {
            format!(
                "name: {name:?} has a comma, or a blank at its end, so this member can never be a synchronous \
                 standby: choose a name without one"
            )
        })
    }
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<&str> for MemberName {
    fn from(name: &str) -> Self {
        Self(name.to_owned())
    }
}

/// The identifier that `initdb` gave to the data directory, and so to the whole cluster.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct SystemId(pub u64);

impl SystemId {
    /// Parses a decimal system identifier. Fewer than ten digits give `None`, because every real
    /// identifier has at least ten.
    pub fn parse(text: &str) -> Option<Self> {
        let all_digits = text.len() >= 10 && text.bytes().all(|b| b.is_ascii_digit());
        all_digits.then(|| text.parse().ok().map(Self)).flatten()
    }
}

impl fmt::Display for SystemId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number!(
    /// An etcd lease. Zero means "no lease".
    LeaseId(i64)
);
number!(
    /// A revision of the etcd store, or the revision at which a key was created or last changed.
    Revision(i64)
);
number!(
    /// The number of one period of leadership, stored in `/record`. Strictly increasing (S4).
    Epoch(u64)
);

impl Epoch {
    /// Stands for a recorded disconnection from a leader that cannot be read from disk, and so may apply to any leader.
    /// It must never become a leader's epoch, because no epoch could follow it.
    pub const UNKNOWN: Self = Self(u64::MAX);

    /// `None` for [`Self::UNKNOWN`].
    pub fn known(self) -> Option<Self> {
        (self != Self::UNKNOWN).then_some(self)
    }
}

number!(
    /// Identifies a job (a long operation on the local PostgreSQL), so that a late result of an
    /// older job can be recognised.
    JobId(u64)
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_names_follow_the_published_vectors() {
        let slot = |name: &str| MemberName::new(name).slot_name();
        assert_eq!(slot("Node-1.example"), "node_1_example");
        assert_eq!(slot("a b"), "au0032b");
        assert_eq!(slot("N@de"), "nu0064de");
        assert_eq!(slot(&"x".repeat(70)), "x".repeat(63));
    }

    #[test]
    fn problematic_member_names_produce_a_warning() {
        let trouble = |name: &str| MemberName::new(name).trouble();
        for good in ["node-1", "münchen-2", "a b", "db1.example.org"] {
            assert_eq!(trouble(good), None);
        }
        assert!(trouble("rack1/db2").is_some_and(|text| text.contains("slash")));
        for bad in ["a,b", " a", "a "] {
            assert!(trouble(bad).is_some_and(|text| text.contains("synchronous")));
        }
    }

    #[test]
    fn system_ids_have_at_least_ten_digits() {
        assert_eq!(
            SystemId::parse("7519283746501928374"),
            Some(SystemId(7_519_283_746_501_928_374))
        );
        for bad in [
            "",
            "123456789",
            "12345678901x",
            "-7519283746501928374",
            "99999999999999999999",
        ] {
            assert_eq!(SystemId::parse(bad), None, "{bad:?}");
        }
    }
}
