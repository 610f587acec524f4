//! The pure core of garden-agent: the rules that decide which member leads, and the formats that members share.
//!
//! This crate is not a client for etcd or PostgreSQL. It has no runtime, I/O, clock or random numbers: callers pass in
//! the facts and the time, and carry out the result. The agent, the simulator and `garden-agent replay` therefore run
//! the same code. The serialized formats are compatible between releases; the Rust API is internal to the workspace.
//!
//! # Reading order
//!
//! 1. [`ids`], [`time`] and [`wal`]: names, clocks, WAL positions and timelines.
//! 2. [`dcs`]: the keys in etcd, and transactions on them. [`config`]: the settings that the rules read.
//! 3. [`core`]: one function from an observation to a decision. Its module `reason` lists every rule.
//! 4. [`lease`]: how the leader's lease is extended between decisions.
//! 5. [`fence`]: the state machine of the guardian.
//! 6. [`procedure`]: the stages of `gardenctl upgrade` and `gardenctl restore`.
//!
//! What is reported to clients and operators is in `garden-report`.
//!
//! # Terms
//!
//! | Term | Meaning |
//! |---|---|
//! | guardian | A separate process that kills (*fences*) PostgreSQL at the deadline of the lease. |
//! | compatible mode | The leader lock is `/leader` on an etcd lease, as in Patroni. |
//! | native mode | The leader lock is the *lease record*, `/record`. It requires garden-agent on every member. |
//! | tenure, epoch | One period of leadership, and its number in the lease record. |
//! | takeover wait | How long the lease record must remain unchanged before another member may claim it. |
//! | quiet record | A lease record that is rarely rewritten. A member must *challenge* it to start the takeover wait. |
//! | cut-off | A standby has disconnected from the old leader and recorded that. |
//! | failsafe grant | A member's agreement not to take over for a time, given to a leader that cannot reach etcd. |
//! | job, task | A long operation on PostgreSQL, one at a time; a short operation, one of each kind at a time. |
//! | lineage | A server's system identifier and timeline history. |
//!
//! In comments, "we" is the local member. Numbers such as S3 and L1 refer to `docs/explanation/guarantees.md`.

pub mod archive;
pub mod archive_wait;
pub mod causes;
pub mod config;
pub mod core;
pub mod dcs;
pub mod fence;
pub mod ids;
pub mod lease;
pub mod procedure;
pub mod time;
pub mod typed;
pub mod units;
pub mod version;
pub mod wal;
mod words;
