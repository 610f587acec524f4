//! Backups and trial restores: what a repository holds, what is due, and what the agent reports about it.

pub mod catalog;
pub mod choice;
pub mod coverage;
pub mod due;
pub mod findings;
pub mod listing;
pub mod ownership;
pub mod record;
pub mod schedule;
pub mod state;
pub mod waiting;

pub use catalog::{Backup, Catalog, Kind};
pub use schedule::{BadSchedule, Schedule};
pub use state::{Access, Attempt, Gap, Restorable, Running, State, Trial, Work};
