//! What the agent was configured to be: an unmodified Patroni YAML (file or directory), the
//! `PATRONI_*` environment over it, and the dynamic document below it.
//!
//! [`AgentConfig`] is the meaning: parsed, checked, defaults filled in. The other modules read it and
//! never the YAML.

pub mod cache;
pub mod characters;
pub mod dynamic;
mod effective;
pub mod env;
pub mod error;
pub mod forms;
pub mod generate;
pub mod keys;
mod known;
mod local;
pub mod merge;
mod origins;
pub mod rules;
pub mod schema;
pub mod secret;
mod source;
mod types;
pub mod validate;
pub mod value;
pub mod yaml;

pub use dynamic::clamp;
pub use effective::{CONTROLLED, RECOVERY, Rule, invalid_controlled};
pub use error::ConfigError;
pub use local::LocalConfig;
pub use origins::Source;
pub use proto::config::GardenConfig;
pub use source::Loader;
pub use types::{
    AgentConfig, BootstrapConfig, ConfRole, ControlConfig, Credentials, CtlConfig, CustomMethod,
    EtcdConfig, EtcdSection, LogConfig, Overrides, PostgresConfig, ReplicaMethod, RestApiConfig,
    ServerTls, VerifyClient, WatchdogConfig, WatchdogMode,
};
pub use value::percent_decode;
