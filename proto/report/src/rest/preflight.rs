//! The missing prerequisites that a member reports to `gardenctl doctor`, so that they can be fixed
//! before a failover needs them.

use serde::Deserialize;
use serde::Serialize;

/// What a [`Problem`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    /// A directory that the agent must write.
    Directory,
    /// The file in which the agent logs its decisions. The member works without this file.
    Journal,
    /// A program of PostgreSQL.
    Program,
    /// A library that PostgreSQL loads at its start.
    Library,
    /// The user of `pg_rewind` does not exist.
    RewindUser,
    /// Something else that `pg_rewind` needs.
    Rewind,
    /// A Unix socket in the data directory, which makes some versions of `pg_rewind` fail.
    Socket,
    /// A password that was copied from an example configuration.
    Password,
    /// The REST API needs neither a password nor a client certificate.
    RestAccess,
    /// A `trust` rule in `pg_hba.conf` that no configuration names.
    Trust,
    /// A `trust` rule for other hosts that the owner has asked for.
    RemoteTrust,
    /// A setting that has no effect, or defeats a guarantee.
    Setting,
    /// The WAL archive cannot be read, or has a timeline of another server.
    Archive,
    /// Rows have not been frozen for so long that transaction IDs or multixacts are getting scarce.
    OldRows,
    /// They have run out, or will soon.
    Wraparound,
    /// The tables that have confirmed damaged pages.
    Damage,
    /// A checksum failure has been neither confirmed nor ruled out yet.
    Scan,
    /// PostgreSQL has refused a check with an error.
    Refused,
    /// A check that could not be made.
    Unchecked,
    /// A topic that only a newer agent version knows.
    #[serde(other)]
    Other,
}

/// A missing prerequisite. `GET /garden/logins` lists these in `problems`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The subject of the problem.
    pub topic: Topic,
    /// The description of the problem and advice, without any secret.
    pub text: String,
}

impl Problem {
    /// A problem with this topic and text.
    pub fn new(topic: Topic, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { topic, text }
    }
}
