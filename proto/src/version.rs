//! The versions that the programs report.

/// The Patroni release with which garden-agent is compatible. The member key publishes this
/// version, because other members read it.
pub const PATRONI_VERSION: &str = "5.0.0";

/// Our own version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
