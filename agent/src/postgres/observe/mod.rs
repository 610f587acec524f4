//! Observes the local PostgreSQL for the HA loop.
//!
//! `sampler` schedules the monitoring samples, [`probe`] takes one, and `monitor` holds its query.
//! `health` checks the disks and the postmaster, and `archiver` checks WAL archiving. The other
//! modules each handle one detail of a sample, except `receiver`, which finds and terminates the
//! WAL receiver.

pub(crate) mod archiver;
pub(crate) mod backlog;
pub(crate) mod closed;
mod control;
pub(crate) mod counters;
pub(crate) mod crash;
pub(crate) mod health;
pub(crate) mod idle;
mod lockout;
pub(crate) mod lookups;
pub(crate) mod monitor;
mod overridden;
pub(crate) mod pending;
pub mod probe;
pub(crate) mod receiver;
pub(crate) mod refusals;
pub(crate) mod reloaded;
pub(crate) mod sampler;
pub(crate) mod server_log;
mod sessions;
pub(crate) mod timeline;
pub mod waits;
