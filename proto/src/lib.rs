//! The pure core of garden-agent: every rule about which member leads, and the formats that members share.
//!
//! This crate has no runtime, I/O, clock or random numbers. Callers pass in the facts and the time, and carry out the
//! result. The agent, the simulator and `garden-agent replay` therefore run the same code. Start reading at [`core`].
pub mod cluster_table;
pub mod config;
pub mod core;
pub mod dcs;
pub mod fence;
pub mod ids;
pub mod lease;
pub mod lost;
pub mod metrics;
pub mod overview;
pub mod rest;
pub mod time;
pub mod version;
pub mod wal;
