//! Runs of `gardenctl`, with a real etcd.

#[path = "../ctl_support/mod.rs"]
mod ctl_support;
#[path = "../common/postgres.rs"]
#[allow(dead_code, reason = "this program needs a part of it")]
mod postgres;

mod commands;
mod query;
mod same_output;
