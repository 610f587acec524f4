//! The REST API, over real sockets.

#[path = "../rest_support/mod.rs"]
mod rest_support;

mod answers;
mod haproxy;
mod limits;
mod requests;
mod tls;
mod wire;
