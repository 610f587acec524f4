//! What garden-agent reports to clients and operators: the requests and responses of the [`rest`] API, [`metrics`], the
//! [`overview`] behind `explain`, `doctor` and the status page, the [`cluster_table`], [`lost`] commits, [`events`],
//! the [`findings`] about backups, the [`diagnosis`], and when to [`notify`] the owner.
//!
//! This crate is pure, like `garden-proto`. It is separate because the decision rules do not use it: it needs no
//! optimisation for the simulator, and a change here does not rebuild them.

pub mod cluster_table;
pub mod diagnosis;
pub mod events;
pub mod findings;
pub mod lost;
pub mod metrics;
pub mod notify;
pub mod overview;
pub mod rest;
pub mod text;
