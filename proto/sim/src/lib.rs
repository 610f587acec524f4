//! A whole cluster in one thread: the real `decide` of every member, over a simulated etcd, PostgreSQL,
//! network, guardian and clocks, with seeded faults.
//!
//! ```text
//!  faults ──▶ World { queue of events in virtual time }
//!               ├─ nodes: agent (shell around the real decide) · guardian (the real FenceClock) · PostgreSQL
//!               ├─ etcd: one linearizable store, leases, watches
//!               ├─ network: cuts per plane and direction
//!               └─ clients: unique commits, and what was acknowledged
//!  checks ◀── every change of who may write, every acknowledgement, every commit to etcd
//! ```
//!
//! One seed is one run, exactly repeatable. [`run::run`] runs one; [`run::shrink`] finds the fewest
//! faults with which it still fails.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    reason = "a simulator fails loudly; its parts are explained at their modules"
)]

pub mod aimed;
pub mod bare;
pub mod checks;
pub mod clock;
pub mod coverage;
pub mod damage;
mod defaults;
pub mod defects;
pub mod effort;
pub mod etcd;
pub mod faults;
pub mod former;
pub mod guardian;
pub mod jobs;
pub mod keeper;
pub mod mistakes;
pub mod model;
pub mod mutation;
pub mod network;
pub mod operators;
pub mod patroni;
pub mod poolers;
pub mod postgres;
pub mod reader;
pub mod regressions;
pub mod remote;
pub mod run;
pub mod shell;
pub mod sites;
pub mod trace;
pub mod wire;
pub mod workload;
pub mod world;
