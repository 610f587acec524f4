//! Why a configuration cannot be used. Each message names the source, the key and what was expected;
//! none quotes a value that may be a secret.

use super::yaml::YamlError;
use std::io;
use std::path::PathBuf;

/// An error in loading or interpreting the configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// Neither a file, `PATRONI_CONFIGURATION` nor any `PATRONI_*` variable is given.
    #[error(
        "Config is empty: name a configuration file or directory, or set PATRONI_CONFIGURATION or PATRONI_* variables"
    )]
    Empty,
    /// The path that was given does not exist, and there are no variables either.
    #[error("Config is empty: {0} does not exist")]
    NoFile(PathBuf),
    /// A file cannot be read.
    #[error("read {path}")]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Neither a file nor a directory.
    #[error("config path {0} is neither directory nor file")]
    InvalidPath(PathBuf),
    /// The text is not valid YAML 1.1.
    #[error("{origin}: {error}")]
    Yaml {
        /// File name, or variable name.
        origin: String,
        /// The problem and its position.
        error: YamlError,
    },
    /// The top level of the YAML document is not a mapping.
    #[error("{0} does not contain a mapping: invalid config file")]
    NotAMapping(String),
    /// A key is missing.
    #[error("{key} is not set in {origin}: expected {expected}")]
    Missing {
        /// The source in which the key was expected.
        origin: String,
        /// Dotted path.
        key: String,
        /// A description of the valid values.
        expected: String,
    },
    /// No DCS is configured. The first line of the message is the same as in Patroni.
    #[error(
        "Can not find suitable configuration of distributed configuration store\n\
         Expected a section etcd3 with host or hosts in {0}, or PATRONI_ETCD3_HOST"
    )]
    NoStore(String),
    /// A value cannot be used.
    #[error("{origin}: {key}: expected {expected}")]
    Value {
        /// The file or variable that set the key.
        origin: String,
        /// Dotted path.
        key: String,
        /// A description of the valid values.
        expected: String,
    },
    /// An option of a login has a value that libpq refuses.
    #[error("{0}")]
    Login(String),
    /// `bootstrap.dcs` is too large to become `/config`.
    #[error("bootstrap.dcs: {0}")]
    Limit(crate::limits::Excess),
    /// A section of something that this agent does not support.
    #[error("{origin}: section {key}: {why}")]
    Unsupported {
        /// The file or variable that set the key.
        origin: String,
        /// The section.
        key: String,
        /// The reason, with advice for the operator.
        why: String,
    },
    /// The URL given with `-d` has an unknown scheme.
    #[error("Unknown dcs scheme: {0}")]
    UnknownStore(String),
    /// The file given to gardenctl does not exist or is not accessible.
    #[error(
        "Provided config file {0} not existing or no read rights. Check the -c/--config-file parameter"
    )]
    ProvidedFile(PathBuf),
    /// An error, and a hint about a character in the file that may have caused it.
    #[error("{0}; possible cause: {1}")]
    Hinted(Box<ConfigError>, String),
}

impl ConfigError {
    /// The key that the error is about.
    pub fn key(&self) -> Option<&str> {
        match self {
            Self::Missing { key, .. } | Self::Value { key, .. } | Self::Unsupported { key, .. } => {
                Some(key)
            }
            Self::NoStore(_) => Some("etcd3"),
            Self::Hinted(error, _) => error.key(),
            _ => None,
        }
    }

    /// The error and its causes in one line.
    pub fn line(&self) -> String {
        proto::causes::chain(self)
    }
}

/// Why no configuration was written.
#[derive(Debug, thiserror::Error)]
pub enum GenerateError {
    /// The connection string cannot be understood.
    #[error("--dsn: {0}")]
    Dsn(String),
    /// A file cannot be read or written.
    #[error("{path}")]
    File {
        /// The file.
        path: String,
        /// The underlying I/O error.
        source: io::Error,
    },
}
