//! The REST API, over real sockets.

mod answers;
mod limits;
mod requests;
mod status_page;
mod tls;
mod wire;
