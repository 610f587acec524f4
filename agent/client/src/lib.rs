//! The network clients that the agent and `gardenctl` share: [`etcd`], [`http`], [`postgres`], [`pooler`], and [`tls`] below them.
//!
//! This crate sends requests and classifies their failures. It holds no lease, runs no server, and
//! does not decide which member is the leader. It is internal to garden-agent and has no stable
//! interface.

pub mod disk;
pub mod dns;
pub mod durable;
pub mod etcd;
pub mod http;
pub mod pooler;
pub mod postgres;
pub mod tls;
