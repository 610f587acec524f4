//! The garden-agent daemon, which runs next to each PostgreSQL server and replaces Patroni. This crate performs the
//! I/O: it observes etcd, PostgreSQL and the other members, executes decisions, and serves the REST API.
//!
//! ```text
//!  etcd ─────┐                                         ┌─▶ etcd transaction
//!  guardian ─┤                                         ├─▶ postgres job
//!  postgres ─┼─▶   HA loop   ─▶ proto::core::decide ───┼─▶ guardian deadline
//!  peers ────┤                                         ├─▶ published snapshot ─▶ REST
//!  REST ─────┘                                         └─▶ journal
//! ```
//!
//! This crate does not decide which member leads: those rules are pure functions in `garden-proto`. Fencing is in
//! `garden-guardian`, the network clients in `garden-client`, the configuration in `garden-config`, and `gardenctl` in
//! `garden-ctl`. The crate is not a library for other programs: its items are public for its own tests and have no
//! stable interface.
//!
//! Start reading at [`member`], the HA loop. The modules that perform its I/O are [`lease`],
//! [`guardian`], [`postgres`], [`pooler`] and [`rest`]. [`cli`] has the entry point.

pub mod member;

pub mod backup;
pub mod guardian;
pub mod lease;
pub mod pooler;
pub mod postgres;
pub mod preflight;
pub mod rest;

mod alarm;
mod checkup;
pub mod cli;
mod damage;
mod events;
pub mod fuzz_entry;
pub mod hangup;
pub mod journal;
pub mod log;
mod procedure;
mod reserve;
pub mod systemd;
pub mod watchdog;

/// The clocks. The agent and its guardian process must use the same clocks.
pub use garden_guardian::clock;
