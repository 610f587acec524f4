//! What an interrupted operation has left in the data directory. Marker files and journals store it as text.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Why a data directory is incomplete. That decides whether it may be removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeftoverKind {
    /// A bootstrap, until its cluster is published in etcd.
    Bootstrap,
    /// A clone into an empty directory, or a removal.
    Partial,
    /// A replica method that reuses the member's data (`keep_data`). If it has failed early, that data is intact.
    Overwrite,
    /// A rewind.
    Rewind,
    /// The directory has changed since a script was interrupted while filling it. An operator may have restored it.
    Changed,
    /// There is neither a control file nor a marker file, so the agent did not leave the directory in this state.
    NoControlFile,
    /// The directory was mounted or moved over one that was in use, and may have received some of its writes.
    Replaced,
    /// An operator's point-in-time recovery has not ended. There is no marker file.
    Recovery,
}

impl LeftoverKind {
    /// How the stored text begins. Released versions read and write the same words.
    const fn prefix(self) -> &'static str {
        match self {
            Self::Bootstrap => "bootstrap",
            Self::Partial => "clone",
            Self::Overwrite => "clone over existing data",
            Self::Rewind => "rewind",
            Self::Changed => "changed after an interrupted",
            Self::NoControlFile => "no global/pg_control",
            // Released versions read this as `Changed`, and so keep the directory, too.
            Self::Replaced => "changed after an interrupted use",
            Self::Recovery => "a recovery to a target",
        }
    }

    /// The text of a marker file, with details for the operator.
    pub fn text(self, details: &str) -> String {
        format!("{} {details}", self.prefix())
    }
}

/// The parsed text of a marker file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Leftover {
    kind: LeftoverKind,
    text: String,
}

impl Leftover {
    /// Why the directory is incomplete.
    pub fn kind(&self) -> LeftoverKind {
        self.kind
    }
}

impl From<String> for Leftover {
    fn from(text: String) -> Self {
        use LeftoverKind::{
            Bootstrap, Changed, NoControlFile, Overwrite, Partial, Recovery, Replaced, Rewind,
        };
        let mut kinds = [
            Bootstrap,
            Overwrite,
            Rewind,
            Replaced,
            Changed,
            NoControlFile,
            Recovery,
        ]
        .into_iter();
        let kind = kinds
            .find(|kind| text.starts_with(kind.prefix()))
            .unwrap_or(Partial);
        Self { kind, text }
    }
}

impl From<&str> for Leftover {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<LeftoverKind> for Leftover {
    fn from(kind: LeftoverKind) -> Self {
        kind.prefix().into()
    }
}

impl From<Leftover> for String {
    fn from(leftover: Leftover) -> Self {
        leftover.text
    }
}

impl fmt::Display for Leftover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::{Leftover, LeftoverKind::*};
    use serde_json::{from_value, json};

    #[test]
    fn the_texts_of_released_versions_keep_their_meaning() {
        for (text, kind) in [
            ("bootstrap of garden", Bootstrap),
            ("clone by pg_basebackup", Partial),
            ("clone over existing data by delta", Overwrite),
            ("rewind", Rewind),
            ("changed after an interrupted clone by x", Changed),
            ("no global/pg_control", NoControlFile),
        ] {
            let read: Leftover = from_value(json!(text)).expect("a text");
            assert_eq!((read.kind(), json!(read)), (kind, json!(text)));
        }
    }
}
