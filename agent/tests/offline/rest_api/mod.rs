//! The REST API, over real sockets.

mod answers;
mod limits;
mod requests;
mod tls;
mod wire;
