//! The driver of etcd, with real servers.

mod endpoints;
mod keeper;
mod proxies;
mod quiet;
mod slow;
mod store;
mod vouching;
