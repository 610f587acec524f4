//! The local PostgreSQL: facts about it, its files, and the work done on it.
//!
//! ```text
//!  member loop ──Order──▶ driver task ──▶ one job at a time, cancellable ──┐
//!       ▲                     │──▶ short tasks beside it ──────────────────┤
//!       │                     └──▶ sampler: looks again and again ─────────┤
//!       └────────────────────────── PgEvent ◀──────────────────────────────┘
//! ```
//!
//! [`Postgres`] is the loop's handle; nothing it offers waits. The driver judges nothing: it does what
//! it is told and reports. What the guardian reports about processes reaches it through
//! [`Postgres::guardian_event`], to which the loop forwards each event that it receives: there is one
//! stream of them, and the loop is its owner.
//!
//! Reading order: [`probe`] and [`pgdata`] (facts), [`conf`] (files), `shared` (what jobs may use), then
//! one file per job. [`tool`] runs every external program.

pub mod conf;
pub mod connect;
pub mod context;
pub mod jobs;
pub mod observe;
pub mod pgdata;
pub mod slots;

mod driver;
mod handle;
mod shared;
mod tasks;

pub use connect::logins::{Refusal, logins};
pub use context::lost_records::Lost;
pub use context::progress::Meter;
pub use context::{Copied, PgContext};
pub use handle::Postgres;
pub use jobs::would_start::{Installed, libraries, start_obstacle};
pub use shared::event::PgEvent;
