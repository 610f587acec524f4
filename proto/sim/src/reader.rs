//! Caches parsed etcd entries. Every member and the checks read each change, and parsing it for each of them would take
//! an eighth of the run time.

use proto::dcs::{ClusterView, Entry, LeaseRecord, Snapshot, SyncRecord};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The last entry that was read for each key, parsed into a view that contains only this entry.
#[derive(Clone, Debug, Default)]
pub struct Reader {
    last: RefCell<BTreeMap<String, (Entry, Rc<ClusterView>)>>,
}

impl Reader {
    /// Parses this entry into a `ClusterView` that contains nothing else.
    pub fn read(&self, suffix: &str, entry: &Entry) -> Rc<ClusterView> {
        let mut last = self.last.borrow_mut();
        if let Some((known, view)) = last.get(suffix)
            && known == entry
        {
            return view.clone();
        }
        let mut one = Snapshot::default();
        one.entries.insert(suffix.to_owned(), entry.clone());
        let view = Rc::new(ClusterView::read(&one));
        last.insert(suffix.to_owned(), (entry.clone(), view.clone()));
        view
    }

    pub fn record(&self, entry: &Entry) -> Option<LeaseRecord> {
        let view = self.read("record", entry);
        view.record.as_ref().map(|r| r.record.clone())
    }

    pub fn sync(&self, entry: &Entry) -> SyncRecord {
        self.read("sync", entry).sync.clone()
    }
}
