//! The versions that the programs report.

/// The release of Patroni whose behaviour this is compatible with; also the version published in the
/// member key, since other members read it.
pub const PATRONI_VERSION: &str = "4.1.5";

/// Our own version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
