//! Samples the state of the local PostgreSQL for the member loop.

pub(crate) mod archiver;
pub(crate) mod backlog;
pub(crate) mod health;
pub(crate) mod idle;
pub(crate) mod monitor;
pub(crate) mod pending;
pub mod probe;
pub(crate) mod receiver;
pub(crate) mod refusals;
pub(crate) mod sampler;
pub mod waits;
