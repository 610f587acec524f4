//! Runs of `gardenctl`, with a real etcd.

mod backup;
mod commands;
mod dsn;
mod exit_status;
mod overridden;
mod query;
mod strangers;
mod text;
