//! How the events are stored: each group has a ring of a few small keys, `/events/GROUP-N`.
//!
//! Every member watches these keys, so a write changes only one page of a few kilobytes. A group displaces only its own
//! events. The worst case is 24 keys of 5 kB.

use super::survey::Seen;
use super::{Event, Kind};
use proto::dcs::{Compare, Key, Op, Snapshot, Txn};
use proto::ids::Revision;
use proto::time::WallTime;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// The pages of a group. When all are full, the oldest is emptied.
const PAGES: u8 = 4;

/// The events of a page.
const PAGE_EVENTS: usize = 8;

/// A repetition within this time after the last one is only counted.
const REPEAT_MS: i64 = 3_600_000;

/// The name of the key with [`Seen`].
const SEEN: &str = "seen";

/// Events that share a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// Changes of leader that are not known to be planned.
    Failovers,
    /// Switchovers, restores, upgrades and changed members.
    Operations,
    /// Changes of the dynamic configuration, including pauses.
    Settings,
    /// Members that leave, return or restart.
    Presence,
    /// Rewinds, clones, crashes, and findings about logical slots.
    Repairs,
    /// Backups and trial restores.
    Backups,
}

impl Group {
    const ALL: [Self; 6] = [
        Self::Failovers,
        Self::Operations,
        Self::Settings,
        Self::Presence,
        Self::Repairs,
        Self::Backups,
    ];

    /// The name, as in the keys.
    pub fn name(self) -> &'static str {
        match self {
            Self::Failovers => "failovers",
            Self::Operations => "operations",
            Self::Settings => "settings",
            Self::Presence => "presence",
            Self::Repairs => "repairs",
            Self::Backups => "backups",
        }
    }

    fn key(self, slot: u8) -> Key {
        Key::Events(format!("{}-{slot}", self.name()))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Page {
    /// Counts the pages of the group, from 0. The order of the pages must not depend on clocks.
    number: u64,
    events: Vec<Event>,
}

/// The stored events of a cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Log {
    pages: BTreeMap<(Group, u8), Page>,
    pub(super) seen: Option<Seen>,
    revisions: BTreeMap<Key, Revision>,
    /// The keys whose values cannot be read. They count as empty, and are overwritten when their turn comes.
    pub unreadable: Vec<Key>,
}

impl Log {
    /// Reads the keys.
    pub fn read(snapshot: &Snapshot) -> Self {
        let mut log = Self::default();
        for group in Group::ALL {
            for slot in 0..PAGES {
                let page: Option<Page> = log.value(snapshot, group.key(slot));
                log.pages.extend(page.map(|page| ((group, slot), page)));
            }
        }
        log.seen = log.value(snapshot, Key::Events(SEEN.into()));
        log
    }

    fn value<T: DeserializeOwned>(&mut self, snapshot: &Snapshot, key: Key) -> Option<T> {
        let entry = snapshot.entries.get(&key.to_string())?;
        self.revisions.insert(key.clone(), entry.modified);
        let parsed = serde_json::from_str(&entry.value).ok();
        self.unreadable.extend(parsed.is_none().then_some(key));
        parsed
    }

    /// The values by key, in the form that [`Self::read`] reads.
    pub fn texts(&self) -> BTreeMap<Key, String> {
        let pages = self.pages.iter();
        let pages = pages.map(|((group, slot), page)| (group.key(*slot), json!(page)));
        let seen = self.seen.iter();
        let seen = seen.map(|seen| (Key::Events(SEEN.into()), json!(seen)));
        let texts = pages.chain(seen);
        texts.map(|(key, value)| (key, value.to_string())).collect()
    }

    /// All events, oldest first.
    pub fn events(&self) -> Vec<&Event> {
        let mut all: Vec<_> = self.pages.values().flat_map(|page| &page.events).collect();
        all.sort_by_key(|event| event.at);
        all
    }

    /// The groups that have dropped events, each with the time of its oldest remaining one.
    pub fn dropped(&self) -> impl Iterator<Item = (Group, WallTime)> {
        let horizon = move |group| Some((group, self.horizon(group)?));
        Group::ALL.into_iter().filter_map(horizon)
    }

    fn pages_of(&self, group: Group) -> impl Iterator<Item = (u8, &Page)> {
        let pages = self.pages.range((group, 0)..(group, PAGES));
        pages.map(|((_, slot), page)| (*slot, page))
    }

    fn horizon(&self, group: Group) -> Option<WallTime> {
        let pages = || self.pages_of(group).map(|(_, page)| page);
        pages().find(|page| page.number >= u64::from(PAGES))?;
        pages().flat_map(|page| &page.events).map(|e| e.at).min()
    }

    pub(super) fn find(&mut self, wanted: impl Fn(&Event) -> bool) -> Option<&mut Event> {
        let all = self.pages.values_mut().flat_map(|page| &mut page.events);
        all.filter(|event| wanted(event)).max_by_key(|e| e.at)
    }

    /// Adds an event, unless it is stored already, or is older than what its group has dropped.
    pub fn add(&mut self, new: Event) {
        let group = new.kind.group();
        let is_same = |old: &Event| old.id == new.id && old.member == new.member;
        if self.find(is_same).is_some() || self.horizon(group).is_some_and(|at| new.at < at) {
            return;
        }
        // Several members report a change of the settings, each with its own time, so those cannot be counted.
        let may_repeat = matches!(group, Group::Presence | Group::Repairs) || new.failed;
        let is_repeated = |old: &Event| {
            (old.kind, &old.member, &old.text) == (new.kind, &new.member, &new.text)
                && old.at <= new.at
                && old.last().millis_until(new.at) < REPEAT_MS
        };
        match self.find(is_repeated).filter(|_| may_repeat) {
            Some(old) if new.at <= old.last() => {}
            Some(old) => old.repeated = Some((old.count().saturating_add(1), new.at)),
            None => self.page_with_room(group).events.push(new),
        }
    }

    fn page_with_room(&mut self, group: Group) -> &mut Page {
        let newest = self.pages_of(group).max_by_key(|(_, page)| page.number);
        let (slot, number) = match newest {
            None => (0, 0),
            Some((slot, page)) if page.events.len() < PAGE_EVENTS => (slot, page.number),
            Some((slot, page)) => ((slot + 1) % PAGES, page.number.saturating_add(1)),
        };
        let page = self.pages.entry((group, slot)).or_default();
        if page.number != number {
            (page.number, page.events) = (number, Vec::new());
        }
        page
    }

    /// Whether more may become known about a stored change of leader.
    pub fn has_open_changes(&self) -> bool {
        let is_open = |event: &&Event| event.change.as_ref().is_some_and(|it| it.is_open());
        self.events().iter().any(is_open)
    }

    /// The transaction that turns `stored` into this log; `None` if they are equal.
    ///
    /// It needs a leader, so that it neither disturbs an election nor brings back the keys of a removed cluster.
    pub fn written_over(&self, stored: &Self) -> Option<Txn> {
        if self == stored {
            return None;
        }
        let before = stored.texts();
        let mut txn = Txn::when(vec![Compare::Present(Key::Leader)], Vec::new());
        for (key, text) in self.texts() {
            if before.get(&key) != Some(&text) {
                txn.when.push(match stored.revisions.get(&key) {
                    Some(revision) => Compare::Unchanged(key.clone(), *revision),
                    None => Compare::Absent(key.clone()),
                });
                txn.then.push(Op::put(key, text));
            }
        }
        Some(txn)
    }

    /// At most `limit` events, newest first. The last failover is always among them.
    pub fn latest(&self, limit: usize) -> Vec<&Event> {
        let mut all = self.events();
        all.sort_by_key(|event| event.last());
        let failover = all.iter().rev().position(|e| e.kind == Kind::Failover);
        let others = limit.saturating_sub(usize::from(failover.is_some_and(|at| at >= limit)));
        let newest = all.into_iter().rev().enumerate();
        let kept = newest.filter(|(at, _)| *at < others || Some(*at) == failover);
        let mut kept: Vec<_> = kept.map(|(_, event)| event).collect();
        kept.sort_by_key(|event| std::cmp::Reverse(event.at));
        kept
    }
}
