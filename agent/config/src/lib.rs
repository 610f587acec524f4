//! Reads, merges, validates and generates the configuration of garden-agent and gardenctl.
//!
//! [`Loader`] reads an unmodified Patroni YAML file or directory, and the `PATRONI_*` and `GARDEN_*` variables, into a
//! [`LocalConfig`]. [`LocalConfig::effective`] combines that with the dynamic configuration into an [`AgentConfig`],
//! which is typed and has all defaults filled in. [`keys`] describes every key.
//!
//! Patroni's keys are merged by Patroni's rules ([`merge`]), in which the order of keys is kept and null removes a key.
//! The local `garden` section has no such constraints and is layered with figment.
//!
//! This crate does not read from etcd, write PostgreSQL's configuration files or make failover decisions. The dynamic
//! settings that those decisions use are in [`proto::config`]. Only [`validate`] opens connections or runs programs.

pub mod accepted;
pub mod backup;
pub mod cache;
pub mod characters;
pub mod dynamic;
mod effective;
pub mod env;
pub mod error;
pub mod forms;
pub mod generate;
pub mod hidden;
pub mod keys;
mod known;
pub mod layout;
pub mod limits;
mod local;
pub mod merge;
pub mod notify;
mod origins;
pub mod placeholders;
pub mod programs;
pub mod rules;
pub mod schema;
pub mod secret;
mod source;
pub mod text;
mod types;
mod unapplied;
pub mod validate;
pub mod value;
pub mod yaml;

pub use backup::{Backup, Keep, Location};
pub use dynamic::clamp;
pub use effective::{CONTROLLED, RECOVERY, Rule, invalid_controlled};
pub use error::ConfigError;
pub use local::LocalConfig;
pub use origins::Source;
pub use proto::config::GardenConfig;
pub use source::Loader;
pub use types::{
    AgentConfig, BootstrapConfig, CertificateCheck, Commands, ConfRole, ControlConfig, Credentials,
    CtlConfig, CustomMethod, EtcdConfig, EtcdSection, LogConfig, Overrides, PostgresConfig,
    ReplicaMethod, RestApiConfig, ServerTls, TlsMode, VerifyClient, WatchdogConfig, WatchdogMode,
};
pub use value::percent_decode;
