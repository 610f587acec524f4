//! The keys in etcd, their values, and transactions on them.
//!
//! [`keys`] defines the keys, and [`records`] parses their values leniently. [`view`] holds all
//! values at one revision, and [`watched`] keeps that view up to date. [`txn`] represents
//! transactions as data, so that the real etcd client and the simulator execute the same
//! transactions.

pub mod hosts;
pub mod keys;
pub mod records;
pub mod txn;
pub mod view;
pub mod watched;

pub use keys::{Key, Keyspace};
pub use records::*;
pub use txn::{Compare, LeaseRef, Op, Txn};
pub use view::{ClusterView, Entry, Snapshot};
pub use watched::Watched;
