//! Commands that show the members, ask for a confirmation, and then act.

mod fallback;
pub mod handover;
pub mod member_actions;
pub mod notify_test;
mod old_primary;
pub mod pause;
pub mod preferred;
pub mod reinit_wait;
pub mod remove;
pub mod reserve;
pub mod restarts;
mod routes;
pub mod select;
