//! The errors of commands. An error is printed as a line `Error: …` and a hint, and the exit status is 1.

use garden_client::etcd::EtcdError;
use garden_client::http::HttpError;
use garden_client::tls::TlsError;
use garden_config::ConfigError;
use proto::lease::peer::Identity;
use std::io;

pub use proto::causes::chain;

/// The server that has responded at a member's REST address, although it is not that member.
#[derive(Debug, thiserror::Error)]
#[error("its address belongs to {0}")]
pub struct Stranger(pub Identity);

/// Why a command has failed.
#[derive(Debug, thiserror::Error)]
pub enum CtlError {
    /// etcd cannot be read, and certificates have expired.
    #[error("the certificate of {of} has expired, so this command has failed")]
    Expired {
        /// The servers and files that they belong to.
        of: String,
        /// The error of etcd.
        source: EtcdError,
    },
    /// An error message that scripts may match, with advice.
    #[error("{text}")]
    Says {
        /// The error message.
        text: String,
        /// The recommended action, without a final full stop.
        advice: String,
    },
    /// An error message with further lines. They are kept apart, because a line break within a text is escaped.
    #[error("{text} {}", .lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join("; "))]
    Lists {
        /// The first line.
        text: String,
        /// The other lines, with their indentation.
        lines: Vec<String>,
        /// The recommended action, without a final full stop.
        advice: String,
    },
    /// The operator has answered no.
    #[error("{0}")]
    Declined(String),
    /// The operator has ended the dialogue: end of input, or Ctrl-C.
    #[error("Aborted!")]
    Aborted,
    /// The command has failed, and has already printed the details.
    #[error("the cluster has problems that need attention")]
    Failed,
    /// The command line is invalid. clap prints the message, and the exit status is 2.
    #[error(transparent)]
    Usage(#[from] clap::Error),
    /// The configuration is missing or invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A request to etcd has failed.
    #[error("failed to {}", chain(.0))]
    Etcd(EtcdError),
    /// A write whose outcome is unknown.
    #[error("the write to etcd may or may not have happened: {0}")]
    Ambiguous(String),
    /// The TLS files of the REST client cannot be loaded.
    #[error("failed to {}", chain(.0))]
    Tls(TlsError),
    /// The agent of a member does not respond.
    #[error("member {member} is not accessible")]
    Member {
        /// The name of the member.
        member: String,
        /// The underlying error.
        source: HttpError,
    },
    /// The agent of a member has not proved its identity, so the request was not sent.
    #[error("member {member} is not accessible")]
    Unproven {
        /// The name of the member.
        member: String,
        /// A [`Stranger`], or why there was no response.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// An I/O error on the terminal or a file.
    #[error("{what}")]
    Io {
        /// The operation that has failed.
        what: String,
        /// The underlying error.
        source: io::Error,
    },
}

// Written out, because `#[from]` would make the inner error the `source`, and `chain` would then
// print it twice.
impl From<EtcdError> for CtlError {
    fn from(err: EtcdError) -> Self {
        Self::Etcd(err)
    }
}

impl From<TlsError> for CtlError {
    fn from(err: TlsError) -> Self {
        Self::Tls(err)
    }
}

impl CtlError {
    /// Why a request to a member has failed, without the member's name.
    pub fn cause(&self) -> String {
        std::error::Error::source(self).map_or_else(|| self.to_string(), chain)
    }

    /// The first line of the message, with the causes, and the other lines.
    pub fn parts(&self) -> (String, Vec<String>) {
        let all = chain(self);
        match (self, all.split_once('\n')) {
            (Self::Lists { text, lines, .. }, _) => (text.clone(), lines.clone()),
            (Self::Config(ConfigError::NoStore(_)), Some((first, second))) => {
                (first.to_owned(), vec![second.to_owned()])
            }
            _ => (all.clone(), Vec::new()),
        }
    }

    /// Whether a member's address leads to another server.
    pub fn is_stranger(&self) -> bool {
        matches!(self, Self::Unproven { source, .. } if source.is::<Stranger>())
    }

    /// The recommended action. `None` if the operator has cancelled, or if the output already contains advice.
    pub fn advice(&self) -> Option<&str> {
        Some(match self {
            Self::Says { advice, .. } | Self::Lists { advice, .. } => advice,
            Self::Declined(_) | Self::Aborted | Self::Failed | Self::Usage(_) => return None,
            Self::Config(ConfigError::ProvidedFile(_)) => {
                "name an existing file with -c FILE or PATRONICTL_CONFIG_FILE"
            }
            Self::Config(ConfigError::NoStore(_)) => {
                "name the configuration of an agent: use -c FILE or set PATRONICTL_CONFIG_FILE"
            }
            Self::Config(_) => {
                "correct the configuration; `garden-agent --validate-config FILE` checks all of it"
            }
            Self::Expired { .. } => {
                "renew it, for example with `gardenctl make-certs --renew`, or with `gardenctl rotate` if ca.key is lost; the servers need no restart. Until then, the state of the cluster is unknown"
            }
            Self::Etcd(EtcdError::Credentials(_)) => {
                "set etcd3.username and etcd3.password, or PATRONI_ETCD3_USERNAME and _PASSWORD"
            }
            Self::Etcd(_) => {
                "check that etcd runs and that section etcd3 of the configuration (-c FILE) names it, or name it \
                 with -d etcd3://HOST:2379/NAMESPACE"
            }
            Self::Ambiguous(_) => {
                "check with `gardenctl show-config` or `gardenctl list` whether the write has happened before you repeat it"
            }
            Self::Tls(_) => "check the files that section ctl of the configuration names",
            Self::Member { source, .. } => match source {
                HttpError::Url(_) => {
                    "its agent has published no usable address: set restapi.connect_address in its configuration"
                }
                HttpError::Connect { .. } => {
                    "check that its agent runs and that its port can be reached from here; `gardenctl doctor` asks \
                     all members. The request was not sent to the remaining members"
                }
                HttpError::Broken(_)
                | HttpError::NotUpgraded(_)
                | HttpError::Timeout(_)
                | HttpError::Stalled(_) => {
                    "the request may have been carried out: check `gardenctl list` before you repeat it"
                }
            },
            Self::Unproven { .. } if self.is_stranger() => {
                "the request was not sent. Set restapi.connect_address in that member's file to an address at which \
                 the other machines reach it, and reload its agent there"
            }
            Self::Unproven { .. } => {
                "the request was not sent, because the agent has not confirmed its name. See its log"
            }
            Self::Io { source, .. }
                if matches!(
                    source.kind(),
                    io::ErrorKind::InvalidData | io::ErrorKind::FileTooLarge
                ) =>
            {
                "correct the file, and repeat the command"
            }
            Self::Io { .. } => "check that the path exists and that you may use it",
        })
    }
}

/// The result of a command.
pub type CtlResult<T> = Result<T, CtlError>;

/// An error message that scripts may match, with advice.
pub fn says<T>(text: impl Into<String>, advice: impl Into<String>) -> CtlResult<T> {
    Err(CtlError::Says {
        text: text.into(),
        advice: advice.into(),
    })
}

/// As [`says`], with further lines.
pub fn lists<T>(
    text: impl Into<String>,
    lines: Vec<String>,
    advice: impl Into<String>,
) -> CtlResult<T> {
    if lines.is_empty() {
        return says(text, advice);
    }
    Err(CtlError::Lists {
        text: text.into(),
        lines,
        advice: advice.into(),
    })
}

/// The error for a confirmation that the operator has declined.
pub fn declined<T>(text: impl Into<String>) -> CtlResult<T> {
    Err(CtlError::Declined(text.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_advice_after_a_timeout_warns_against_repeating_the_request() {
        let lost = |source| CtlError::Member {
            member: String::from("a"),
            source,
        };
        let timeout = lost(HttpError::Timeout(Duration::ZERO));
        let advice = timeout.advice().unwrap_or_default();
        assert!(advice.contains("before you repeat it"), "{advice}");
        let refused = lost(HttpError::Connect {
            address: String::from("a:1"),
            source: io::ErrorKind::ConnectionRefused.into(),
        });
        let advice = refused.advice().unwrap_or_default();
        assert!(advice.contains("doctor"), "{advice}");
    }
}
