//! Checks whether what clients saw is possible in a correct database.
//!
//! These are pure functions over recorded histories. They find errors that counting rows ([`crate::checker`]) cannot
//! show: transactions that contradict each other, and reads of an old state.

pub mod append;
pub mod graph;
pub mod register;
