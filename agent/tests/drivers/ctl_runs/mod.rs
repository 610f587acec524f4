//! Runs of `gardenctl`, with a real etcd.

mod commands;
mod dsn;
mod overridden;
mod query;
mod strangers;
