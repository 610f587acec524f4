//! The driver of etcd, with real servers.

#[path = "../common/etcd.rs"]
mod common;
#[path = "../common/keeper.rs"]
mod holder;

mod endpoints;
mod keeper;
mod proxies;
mod quiet;
mod slow;
mod store;
mod vouching;
