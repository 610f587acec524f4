//! Runs of `gardenctl`, with a real etcd.

mod commands;
mod overridden;
mod query;
mod strangers;
