//! Remembers which proxies check this member. One that checks the leader but not a standby would not find that standby
//! after a promotion.

use garden_report::overview::proxies::WINDOW;
use garden_report::rest::member::CheckedBy;
use proto::time::MonoTime;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

/// The most addresses that are kept. Anybody may send a check.
const ADDRESSES_MAX: usize = 1000;

/// Whether a check of this path decides where writes go.
pub(super) fn seeks_primary(path: &str) -> bool {
    ["", "primary", "master", "leader", "read-write"].contains(&path.trim_matches('/'))
}

/// When each address has last sent a check.
pub(super) struct Checkers {
    since: MonoTime,
    last: Mutex<BTreeMap<IpAddr, MonoTime>>,
}

impl Checkers {
    pub(super) fn new(now: MonoTime) -> Self {
        Self {
            since: now,
            last: Mutex::default(),
        }
    }

    pub(super) fn note(&self, address: IpAddr, now: MonoTime) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if !last.contains_key(&address) {
            last.retain(|_, at| now.since(*at) < WINDOW);
            if last.len() >= ADDRESSES_MAX {
                return;
            }
        }
        last.insert(address, now);
    }

    pub(super) fn report(&self, now: MonoTime) -> CheckedBy {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = last.iter().filter(|(_, at)| now.since(**at) < WINDOW);
        CheckedBy {
            addresses: recent.map(|(address, _)| address.to_string()).collect(),
            complete: now.since(self.since) >= WINDOW,
        }
    }
}
