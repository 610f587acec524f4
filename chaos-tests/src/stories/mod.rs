//! Runs the same story on garden-agent and on the released Patroni, and compares what the clients saw.
//!
//! A seed gives a [`Story`]. [`play`] runs it on one cluster, [`verdict`] compares two results, and [`search`] runs many
//! stories at once, and repeats and shortens those that end worse. The stories of [`backups`] run on garden-agent alone.

pub mod backups;
mod cases;
mod conditions;
mod draw;
mod events;
mod habits;
mod lasting;
mod name_server;
mod older_data;
mod operator;
pub mod play;
mod promises;
pub mod search;
mod stage;
mod story;
pub mod verdict;

pub use story::Story;
