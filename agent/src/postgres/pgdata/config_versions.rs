//! The versions of `/config` that this member has seen, by which it recognizes an etcd that was restored from a backup.

use super::{file_mode, write_durably};
use garden_client::disk::read_small;
use proto::ids::Revision;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use std::io;
use std::path::Path;

/// The file with [`Versions`].
pub(crate) const VERSIONS_FILE: &str = "garden.config-versions";

/// The dynamic configuration that was in force before one that may come from a backup of etcd.
pub(crate) const PREVIOUS_FILE: &str = "garden.previous-config.json";

/// A backup from before this many changes is [`Age::Doubtful`].
const VERSIONS_MAX: usize = 1_000;

/// One write of `/config`: its revision, and a digest of the document. A backup preserves both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version(Revision, u64);

impl Version {
    pub(crate) fn of(modified: Revision, document: &Map<String, Value>) -> Self {
        Self(modified, digest(document))
    }
}

/// How a version relates to those seen before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Age {
    /// The last version, or a later one.
    Current,
    /// This very write was seen, and was replaced since. Only a backup brings it back.
    Superseded,
    /// An unknown write with a lower revision. It is from an older backup, or was made in a new or restored etcd.
    Doubtful,
}

/// The contents of [`VERSIONS_FILE`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Versions {
    /// The digest of the configuration in force after the last version.
    in_force: u64,
    /// The oldest comes first.
    seen: Vec<Version>,
}

impl Versions {
    /// Reads the file, unless it belongs to another configuration than `in_force`. Patroni and older agents do not update
    /// it, and a member that has lost its copy of the configuration has nothing newer to offer.
    pub(crate) fn read(dir: &Path, in_force: &Map<String, Value>) -> Option<Self> {
        let text = read_small(&dir.join(VERSIONS_FILE)).ok()??;
        let versions: Self = serde_json::from_slice(&text).ok()?;
        (versions.in_force == digest(in_force)).then_some(versions)
    }

    pub(crate) fn age(&self, version: Version) -> Age {
        match self.seen.last() {
            Some(last) if *last != version && self.seen.contains(&version) => Age::Superseded,
            Some(last) if *last != version && version.0 <= last.0 => Age::Doubtful,
            _ => Age::Current,
        }
    }

    /// Makes `version` the last one.
    pub(crate) fn note(&mut self, version: Version, in_force: &Map<String, Value>) {
        // An etcd whose revision has gone back uses the later numbers again, even for the same documents.
        self.seen.retain(|seen| seen.0 < version.0);
        self.seen.push(version);
        let surplus = self.seen.len().saturating_sub(VERSIONS_MAX);
        self.seen.drain(..surplus);
        self.in_force = digest(in_force);
    }

    /// Adds the earlier versions that the source of a clone has seen, if both lists are of the same etcd.
    pub(crate) fn inherit(&mut self, source: &Self) {
        let first = self.seen.first();
        if let Some(at) = source.seen.iter().position(|seen| Some(seen) == first) {
            let earlier = source.seen.iter().take(at);
            self.seen = earlier.chain(&self.seen).copied().collect();
        }
    }
}

/// What a clone contains of its source's dynamic configuration.
#[derive(Clone, Debug)]
pub struct Cloned {
    pub(crate) dynamic: Map<String, Value>,
    pub(crate) versions: Versions,
}

impl Cloned {
    pub(crate) fn read(dir: &Path) -> Option<Self> {
        let dynamic = super::read_dynamic(dir)?;
        let versions = Versions::read(dir, &dynamic).unwrap_or_default();
        Some(Self { dynamic, versions })
    }
}

/// Writes one of this module's files. Does nothing in a directory without data, which a clone needs to be empty.
pub(crate) fn save(dir: &Path, name: &str, content: &impl Serialize) -> io::Result<()> {
    if !dir.join("global/pg_control").try_exists()? {
        return Ok(());
    }
    write_durably(
        &dir.join(name),
        &serde_json::to_vec(content)?,
        file_mode(dir),
    )
}

/// Does not depend on the order of the keys, like the comparison that decides whether the stored copy is rewritten.
fn digest(document: &Map<String, Value>) -> u64 {
    let mut document = Value::Object(document.clone());
    document.sort_all_objects();
    let hash = Sha256::digest(document.to_string());
    let bytes = hash.iter().take(8);
    bytes.fold(0, |sum, byte| (sum << 8) | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ttl(seconds: u32) -> Map<String, Value> {
        Map::from_iter([("ttl".to_owned(), seconds.into())])
    }

    fn seen(writes: &[(i64, u32)]) -> Versions {
        let mut versions = Versions::default();
        for (revision, seconds) in writes {
            let document = ttl(*seconds);
            versions.note(Version::of(Revision(*revision), &document), &document);
        }
        versions
    }

    #[test]
    fn only_a_write_that_was_seen_and_replaced_is_superseded() {
        let mut versions = seen(&[(20, 40), (30, 50)]);
        versions.inherit(&seen(&[(10, 30), (20, 40)]));
        versions.inherit(&seen(&[(5, 60), (20, 70)]));
        for (revision, seconds, age) in [
            (10, 30, Age::Superseded),
            (20, 40, Age::Superseded),
            (30, 50, Age::Current),
            // An operator has undone a change.
            (40, 30, Age::Current),
            // A new etcd uses the same revisions for other writes.
            (10, 50, Age::Doubtful),
            (5, 60, Age::Doubtful),
        ] {
            let version = Version::of(Revision(revision), &ttl(seconds));
            assert_eq!(versions.age(version), age, "{revision}, {seconds}");
        }
    }

    #[test]
    fn a_write_that_is_repeated_after_a_restore_is_current() {
        let versions = seen(&[(10, 30), (20, 40), (15, 50)]);
        let repeated = Version::of(Revision(20), &ttl(40));
        assert_eq!(versions.age(repeated), Age::Current);
    }

    #[test]
    fn the_file_of_a_release_opens_whole() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/offline/stored/94ee1563/data");
        let cloned = Cloned::read(&dir).expect("a configuration");
        let stored = std::fs::read_to_string(dir.join(VERSIONS_FILE)).expect("read");
        assert_eq!(
            serde_json::to_string(&cloned.versions).expect("JSON"),
            stored
        );
    }

    #[test]
    fn the_file_counts_only_with_its_own_configuration() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let (dir, versions) = (temp.path(), seen(&[(10, 30), (20, 40)]));
        save(dir, VERSIONS_FILE, &versions).expect("skipped");
        assert_eq!(Versions::read(dir, &ttl(40)), None);
        std::fs::create_dir(dir.join("global")).expect("created");
        std::fs::write(dir.join("global/pg_control"), "").expect("written");
        save(dir, VERSIONS_FILE, &versions).expect("saved");
        assert_eq!(Versions::read(dir, &ttl(40)), Some(versions));
        assert_eq!(Versions::read(dir, &ttl(30)), None);
    }
}
