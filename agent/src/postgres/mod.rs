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
pub mod controldata;
pub mod guc;
pub mod hba;
pub mod history;
pub mod lineage;
pub mod pgdata;
pub mod probe;
pub mod settings;
pub mod slots;
pub mod source;
pub mod tool;
pub mod walsender;
pub mod wipe;

mod archive;
mod archiver;
mod backlog;
mod backoff;
mod bootstrap;
mod callbacks;
mod causes;
mod changes;
mod clone;
mod cut_off;
mod driver;
mod follow;
mod gaps;
mod handle;
mod health;
mod idle;
mod logins;
mod lost;
mod mark;
mod monitor;
mod monitor_connection;
mod pending;
mod progress;
mod promote;
mod receiver;
mod refusals;
mod reload;
mod reload_retry;
pub(crate) mod replication_mode;
mod rewind;
mod sampler;
mod senders;
mod shared;
mod start;
mod start_errors;
mod stop;
pub(crate) mod target;
mod target_dir;
mod target_timeline;
mod tasks;
mod units;
mod unreplayed;
pub mod waits;
mod wal_end;
pub(crate) mod would_start;

pub use context::{Copied, PgContext};
pub use handle::{PgEvent, Postgres};
pub use logins::{Refusal, logins};
pub use lost::Lost;
pub use progress::Meter;
pub use would_start::{Installed, libraries, start_obstacle};
