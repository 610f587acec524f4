//! Fuzz targets for the answers of pgBackRest that the agent reads itself: listings, progress and errors.

use super::text;
use crate::fuzz::engine::Seen;
use garden_agent::fuzz_entry;
use garden_backup::Catalog;
use garden_backup::listing::Listing;
use garden_backup::shelf::Shelf;
use proto::time::WallTime;
use std::collections::BTreeSet;

/// The access key in the examples.
pub const SECRET: &str = "AKIA0123456789";

/// The name of the whole segment at this path.
fn segment(path: &str) -> Option<&str> {
    let (name, rest) = path.rsplit('/').next()?.split_once('-')?;
    let is_hex = name.bytes().all(|b| matches!(b, b'0'..=b'9' | b'A'..=b'F'));
    (name.len() == 24 && is_hex && !rest.ends_with(".tmp")).then_some(name)
}

/// `repo-ls`: no listed segment is reported as missing, and no backup with a manifest as unfinished.
pub fn listing(input: &[u8]) -> Seen {
    let text = text(input);
    let files = Vec::from_iter(
        text.split_inclusive('}')
            .filter_map(fuzz_entry::listed_file),
    );
    let (mut listing, mut shelf) = (Listing::default(), Shelf::default());
    for (path, size) in &files {
        listing.add(path, WallTime(0));
        shelf.add(path, *size);
    }
    let names = BTreeSet::from_iter(files.iter().filter_map(|(path, _)| segment(path)));
    let timelines = listing.finish(Vec::new());
    for name in names {
        let mut all = timelines.iter();
        let own = all.find(|it| name.starts_with(&format!("{:08X}", it.timeline.0)));
        let own = own.expect("its timeline");
        assert!(
            (own.first.as_deref()..=own.last.as_deref()).contains(&Some(name)),
            "{name}"
        );
        let mut holes = own.holes.iter();
        assert!(
            holes.all(|it| name <= it.after.as_str() || it.before.as_str() <= name),
            "{name}"
        );
    }
    for label in shelf.unfinished(&Catalog::default()) {
        let manifest = format!("{label}/backup.manifest");
        let listed = files.iter().rfind(|(path, _)| *path == manifest);
        assert!(
            listed.is_none_or(|(_, size)| *size == 0),
            "{label} would be removed"
        );
    }
    Seen::from(!files.is_empty())
}

/// The figures of a line do not depend on the text before them, which has the file's name.
pub fn progress(input: &[u8]) -> Seen {
    let line = text(input);
    let bits = |line: &str| fuzz_entry::copied(line).map(|(a, b)| (a.to_bits(), b.to_bits()));
    let Some(read) = bits(&line) else {
        return Seen::Refused;
    };
    assert_eq!(bits(&format!("/a (1GB, 5.00%) {line}")), Some(read));
    Seen::Accepted
}

/// The report of an error is one short line without the secret.
pub fn error(input: &[u8]) -> Seen {
    let said = text(input);
    let shown = fuzz_entry::failure(&said, SECRET);
    assert!(
        shown.chars().count() <= 2500 && !shown.contains(char::is_control),
        "{shown:?}"
    );
    // The report drops control characters, which may join two halves of the secret.
    let joined = said.replace(char::is_control, "");
    if joined.matches(SECRET).count() == said.matches(SECRET).count() {
        assert!(!shown.contains(SECRET), "{shown}");
    }
    Seen::Accepted
}
