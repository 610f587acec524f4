//! garden-agent: the shell around the core.
//!
//! ```text
//!  etcd ─────┐                                         ┌─▶ etcd transaction
//!  guardian ─┤                                         ├─▶ postgres job
//!  postgres ─┼─▶ member loop ─▶ proto::core::decide ───┼─▶ guardian deadline
//!  peers ────┤                                         ├─▶ published snapshot ─▶ REST
//!  REST ─────┘                                         └─▶ journal
//! ```
//!
//! Everything that can hang, fail or lie is here; everything that is judged is in `proto`. Modules in
//! reading order: [`member`] (the loop), then the drivers [`lease`], [`guardian`], [`postgres`],
//! [`peers`], [`heartbeats`] and [`rest`], then what they stand on.

pub mod member;

pub mod guardian;
pub mod lease;
pub mod pooler;
pub mod postgres;
pub mod preflight;
pub mod rest;

mod alarm;
pub mod cli;
pub mod fuzz_entry;
pub mod hangup;
pub mod journal;
pub mod log;
pub mod systemd;
pub mod watchdog;

/// The clocks, which the agent and the guardian must read alike.
pub use garden_guardian::clock;
