//! The keys below `garden.backup`.

use crate::backup::Syntax::{Keep, Line, Location, Schedule, Size, Stanza};
use crate::forms::Form::{Flag, Mapping, Parsed, Section, Word};
use crate::keys::{Key, key};

/// The keys that may be in the dynamic configuration and in a member's file.
#[rustfmt::skip]
pub(crate) const SHARED: &[Key] = &[
    key("repository", Parsed(Location), "", "Where backups and WAL are kept: a directory that all members share, or s3://bucket/path. Switches backups on."),
    key("stanza", Parsed(Stanza), "scope", "Name of the cluster in the repository."),
    key("full", Parsed(Schedule), "sun 02:00", "When full backups are made, in UTC: such as daily 02:00, mon,thu 02:00, monthly 2 03:30, weekly or off."),
    key("incremental", Parsed(Schedule), "daily 02:00", "When the changes since the last full backup are saved."),
    key("verify", Parsed(Schedule), "weekly", "When a trial restore runs."),
    key("keep", Parsed(Keep), "14d", "How far back a restore can go, in days or weeks (14d, 4w), or the number of full backups to keep."),
    key("wal_limit", Parsed(Size), "", "Unarchived WAL above this size, such as 16GB, is dropped, which leaves a gap in the archive. By default none is dropped."),
    key("check", Flag, "true", "Report missing, old and unproved backups."),
    key("s3", Section, "", "How to reach a repository in S3."),
    key("s3.endpoint", Parsed(Line), "", "The server, as host or host:port. It must speak HTTPS. The default is Amazon's."),
    key("s3.region", Parsed(Line), "us-east-1", "The region of the bucket."),
    key("s3.uri_style", Word(&["host", "path"]), "", "Whether the bucket is part of the host name or of the path. The default is path if endpoint is set."),
    key("s3.ca_file", Parsed(Line), "", "File with the CAs that sign the server's certificate."),
];

/// The keys that are refused in the dynamic configuration.
#[rustfmt::skip]
pub(crate) const LOCAL: &[Key] = &[
    key("s3.key", Parsed(Line), "", "The access key."),
    key("s3.key_file", Parsed(Line), "", "A file that contains the access key."),
    key("s3.secret", Parsed(Line), "", "The secret key."),
    key("s3.secret_file", Parsed(Line), "", "A file that contains the secret key."),
    key("passphrase", Parsed(Line), "", "Encrypts a new repository. It cannot be changed, and without it no backup can be restored."),
    key("passphrase_file", Parsed(Line), "", "A file that contains the passphrase."),
    key("options", Mapping, "", "Further options of pgBackRest, such as process-max."),
];
