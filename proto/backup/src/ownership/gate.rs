//! What `archive_command` does with a file: store it, discard it, or fail, so that PostgreSQL keeps it.
//!
//! The gate reads the repository's record before each file, or shortly before. So a former writer stops by the end of a
//! take-over, and a directory that is not mounted gets nothing. A file is given up only if the agent has confirmed that
//! another cluster has taken over, if the server is a standby cluster's or a copy in another directory, or above
//! `wal_limit`.
//!
//! The worst cases: a file that is in transit during a take-over still arrives, on the former writer's timeline. And a
//! member that has not reached etcd since its site was promoted or demoted acts on the site's former role. If etcd
//! loses the token twice before all members have it, with a take-over in between, the cluster may seem to be replaced.

use super::{Note, OwnerRecord, Standing};
use std::fmt;
use std::time::Duration;

/// How long one reading of the record permits a member to archive, from the beginning of that reading.
pub const PERMIT: Duration = Duration::from_secs(5);

/// A file that is offered to the gate, and all that the gate has found out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offer {
    /// The name of the cluster.
    pub scope: String,
    /// The name of the file.
    pub name: String,
    /// `garden.backup.wal_limit`, in bytes.
    pub limit: Option<u64>,
    /// The server runs in another directory than the member's.
    pub is_from_copy: bool,
    /// From [`Read::Waiting`].
    pub waiting_bytes: Option<u64>,
    /// From [`Read::Local`].
    pub local: Option<Local>,
    /// From [`Read::Record`].
    pub record: Option<Option<OwnerRecord>>,
    /// From [`Read::Reader`].
    pub reader: Option<Option<String>>,
}

/// What the member's files say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Local {
    /// Its note.
    pub note: Option<Note>,
    /// The data directory is a standby's.
    pub is_standby: bool,
    /// A reading within the last [`PERMIT`] has confirmed the cluster, and the note has not changed since.
    pub has_permit: bool,
}

/// What the gate does next. If a reading fails, PostgreSQL keeps the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Add this to the [`Offer`].
    Read(Read),
    /// Act on this.
    Done(Verdict),
}

/// A fact that is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    /// The size of the segments that wait for the archiver.
    Waiting,
    /// The member's files.
    Local,
    /// The repository's record.
    Record,
    /// The token in the file that marks a reader.
    Reader,
}

/// What becomes of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It goes to the repository.
    Store {
        /// The record has just confirmed the cluster, which counts for [`PERMIT`].
        grants_permit: bool,
    },
    /// It is reported as archived, because the repository is another cluster's.
    Discard,
    /// It is noted as [`super::Dropped`], and then reported as archived.
    Drop,
    /// The command fails, and PostgreSQL offers the file again.
    Keep(Doubt),
}

/// Why a file is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The member has no note.
    NoNote,
    /// The repository is not the one to which the cluster has written.
    Elsewhere,
    /// The record and the note do not agree on a writer.
    Unconfirmed,
    /// Another cluster writes, and this one may yet take over.
    Undecided,
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoNote => "the agent has not confirmed the repository yet: see `gardenctl backup list`",
            Self::Elsewhere => "the repository is not the one that the cluster writes to. Is it mounted, and shared?",
            Self::Unconfirmed => "this cluster is not confirmed as the repository's writer: see `gardenctl backup list`",
            Self::Undecided => "another cluster writes to the repository, so this one keeps its WAL until it takes over or gets another repository: see `gardenctl backup list`",
        })
    }
}

/// The next step of the gate.
pub fn next(offer: &Offer) -> Step {
    verdict(offer).map_or_else(Step::Read, Step::Done)
}

fn verdict(offer: &Offer) -> Result<Verdict, Read> {
    if offer.is_from_copy {
        return Ok(Verdict::Discard);
    }
    // Only segments are dropped. History files are small, and later backups need them.
    if let Some(limit) = offer.limit.filter(|_| offer.name.len() == 24)
        && offer.waiting_bytes.ok_or(Read::Waiting)? > limit
    {
        return Ok(Verdict::Drop);
    }
    let local = offer.local.as_ref().ok_or(Read::Local)?;
    let Some(note) = local.note.as_ref().filter(|note| note.scope == offer.scope) else {
        return Ok(Verdict::Keep(Doubt::NoNote));
    };
    // With `archive_mode = always`, a standby cluster offers the other site's WAL. A former writer may have its own left.
    let is_relayed = note.is_standby_cluster && local.is_standby;
    if is_relayed && note.claim.repository.is_none() {
        return Ok(Verdict::Discard);
    }
    if local.has_permit {
        return Ok(Verdict::Store {
            grants_permit: false,
        });
    }
    let record = offer.record.as_ref().ok_or(Read::Record)?.as_ref();
    let owner = record.map_or("", |record| &record.token);
    let is_reader = note.claim.reads.as_deref() == Some(owner);
    let reader = || offer.reader.as_ref().ok_or(Read::Reader);
    Ok(match note.claim.standing(&offer.scope, record, false) {
        Standing::Owner if note.claim.repository.is_some() => Verdict::Store {
            grants_permit: true,
        },
        Standing::Reader if is_relayed => Verdict::Discard,
        _ if is_reader && note.claim.keeps_wal => Verdict::Keep(Doubt::Undecided),
        _ if is_reader && reader()?.as_deref() == Some(owner) => Verdict::Discard,
        Standing::Elsewhere => Verdict::Keep(Doubt::Elsewhere),
        _ => Verdict::Keep(Doubt::Unconfirmed),
    })
}
