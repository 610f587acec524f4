//! A stanza in memory, which behaves like pgBackRest's as far as the ownership can tell.

use super::File;
use garden_backup::catalog::{ArchivedTimeline, Catalog, Database};
use garden_backup::listing::Listing;
use garden_backup::ownership::OwnerRecord;
use proto::ids::SystemId;
use proto::time::WallTime;
use std::collections::BTreeMap;

/// The stanza of one database.
#[derive(Clone, Debug, Default)]
pub struct Repository {
    /// `None` until the stanza is created.
    pub system: Option<SystemId>,
    pub record: Option<OwnerRecord>,
    /// The archive by file name, with the time of arrival.
    pub files: BTreeMap<String, (File, WallTime)>,
}

impl Repository {
    pub const DIRECTORY: &str = "15-1";

    /// It has no backups, because the ownership depends on none.
    pub fn catalog(&self) -> Catalog {
        let segments = || self.files.keys().filter(|name| name.len() == 24).cloned();
        let database = self.system.map(|system| Database {
            system,
            version: 15,
            directory: Self::DIRECTORY.into(),
            first_segment: segments().next(),
            last_segment: segments().next_back(),
        });
        Catalog {
            databases: Vec::from_iter(database),
            ..Catalog::default()
        }
    }

    pub fn timelines(&self) -> Vec<ArchivedTimeline> {
        let (mut listing, mut histories) = (Listing::default(), Vec::new());
        for (name, (file, at)) in &self.files {
            match file {
                File::Segment { .. } => listing.add(&format!("{name}-checksum"), *at),
                File::History(history) => {
                    listing.add(name, *at);
                    histories.push(history.clone());
                }
            }
        }
        listing.finish(histories)
    }

    /// `archive-push`, which accepts a segment twice only if it is the same.
    pub fn push(&mut self, name: &str, file: &File, now: WallTime) -> Result<(), String> {
        self.system.ok_or("there is no stanza")?;
        match self.files.get(name) {
            Some((old, _)) if old == file => {}
            Some((File::Segment { .. }, _)) => return Err(format!("{name} has other content")),
            _ => drop(self.files.insert(name.into(), (file.clone(), now))),
        }
        Ok(())
    }
}
