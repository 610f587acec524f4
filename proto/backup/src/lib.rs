//! Every decision about backups: which cluster writes to a repository, what is due, what can be restored, and from
//! which backup. This crate is pure, like `garden-proto`.

pub mod catalog;
pub mod choice;
pub mod clock;
pub mod contents;
pub mod copy;
pub mod coverage;
pub mod due;
pub mod expiry;
pub mod listing;
pub mod logbook;
pub mod mark;
pub mod outage;
pub mod ownership;
pub mod record;
pub mod retention;
pub mod room;
pub mod schedule;
pub mod shelf;
pub mod state;
pub mod survey;
pub mod upkeep;
pub mod verification;
pub mod waiting;

pub use catalog::{Backup, Catalog, Flaw, Kind};
pub use schedule::{BadSchedule, Schedule};
pub use state::{Access, Attempt, Gap, Restorable, Running, State, Trial, Work};
pub use survey::Survey;
