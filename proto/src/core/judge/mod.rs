//! Pure functions that interpret the observed facts. They order no actions.

pub mod cascade;
pub mod confirmed;
pub mod cut_offs;
pub mod election;
pub mod exposure;
pub mod failsafe;
pub mod fencing;
pub mod forecast;
pub mod grant;
pub mod health;
pub mod history;
pub mod lag;
pub mod names;
pub mod offline;
pub mod old_store;
pub mod protocol;
pub mod quorum;
pub mod remedy;
pub mod slots;
pub mod standby_names;
pub mod status;
pub mod sync;
pub mod tenure;
pub mod transactions;
pub mod vouching;
pub mod wanted;
