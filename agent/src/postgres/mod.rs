//! The PostgreSQL driver: it observes the local server, writes its configuration, and runs jobs on it.
//!
//! ```text
//!    HA loop   ──Order──▶ driver task ──▶ one job at a time, cancellable ──┐
//!       ▲                     │──▶ short tasks beside it ──────────────────┤
//!       │                     └──▶ sampler: periodic samples ──────────────┤
//!       └────────────────────────── PgEvent ◀──────────────────────────────┘
//! ```
//!
//! [`Postgres`] is the HA loop's handle. The driver carries out requests and reports results; the
//! decisions are made in `proto`. The loop owns the guardian's event stream, and forwards each
//! event to [`Postgres::guardian_event`].
//!
//! Each layer uses only the layers listed before it:
//!
//! 1. [`context`]: the current configuration, PostgreSQL's programs, and caches.
//! 2. [`pgdata`]: the data directory, the control file, and the agent's state files.
//! 3. [`connect`]: connections and connection strings.
//! 4. [`conf`]: the configuration files.
//! 5. `shared`: the state that jobs and tasks share, events, and running external programs.
//! 6. [`slots`], [`observe`], `upkeep` and [`fetch_wal`]: replication slots; samples and health checks; caches and
//!    statistics; the wrapper around `restore_command`.
//! 7. [`jobs`]: bootstrap, clone, start, stop, promotion and rewind.
//! 8. `tasks`, `driver` and `handle`: the dispatch of the HA loop's requests. `quiet` paces a standby without a leader.

pub mod conf;
pub mod connect;
pub mod context;
pub mod fetch_wal;
pub mod jobs;
pub(crate) mod lossy;
pub mod observe;
pub mod pgdata;
pub mod slots;
pub(crate) mod upkeep;

mod driver;
mod handle;
mod quiet;
mod shared;
mod tasks;

pub use connect::logins::{Refusal, logins};
pub use context::lost_records::Lost;
pub use context::progress::Meter;
pub use context::{Copied, PgContext};
pub use handle::Postgres;
pub(crate) use jobs::flush;
pub use jobs::would_start::{Installed, libraries, start_obstacle};
pub use shared::event::PgEvent;
pub(crate) use shared::tool;
