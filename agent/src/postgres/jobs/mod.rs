//! The jobs that change the local PostgreSQL or its data directory. One job runs at a time, and can be cancelled.
//!
//! * Creating and removing data: `bootstrap`, `clone`, `rewind`, [`wipe`]. `lost` first saves diverged WAL, and
//!   `replace` the member's own files. `source_check` precedes every removal for a clone.
//! * Changing the server's state: `start`, `stop`, `promote`, `follow`, [`copy_slots`].
//! * Steps that also run outside a job: `reload`, `cut_off`, `gaps`, `clean_stop`.
//!
//! The other modules are steps and checks of these jobs.

pub(crate) mod archive;
pub(crate) mod blockers;
pub(crate) mod bootstrap;
pub(crate) mod clean_stop;
pub(crate) mod clone;
mod compression;
mod config_copies;
pub mod copy_slots;
pub(crate) mod cut_off;
mod fits;
pub(crate) mod flush;
pub(crate) mod follow;
mod free_timeline;
pub(crate) mod gaps;
pub(crate) mod lost;
pub(crate) mod mark;
mod only_here;
pub(crate) mod promote;
pub(crate) mod reload;
mod renumber;
mod replace;
pub(crate) mod rewind;
mod rewind_login;
pub(crate) mod senders;
mod single_user;
mod source_check;
pub(crate) mod start;
pub(crate) mod start_errors;
pub(crate) mod stop;
pub(crate) mod target_dir;
pub(crate) mod target_timeline;
mod torn_record;
mod trial_backup;
mod trial_options;
mod unlogged;
pub mod wipe;
pub(crate) mod would_start;
mod write_behind;
