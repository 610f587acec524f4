//! Fetches what the members know about the changes of leader, as `gardenctl lost` does.

use crate::clock;
use crate::lease::peers::Peers;
use garden_report::events::Log;
use garden_report::overview::change::{self, Entry};
use garden_report::rest::MemberReport;
use proto::dcs::ClusterView;
use proto::ids::{LeaseId, MemberName};
use proto::lease::peer::{ClusterIdentity, Identity};
use proto::time::MonoTime;
use proto::wal::Timeline;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;

/// The timeout of each request.
const REQUEST_LIMIT: Duration = Duration::from_secs(2);

/// The pause between two reviews doubles between these limits. They end at the second one, until a member changes.
const PAUSES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(600));

/// The responses of the members.
#[derive(Default)]
pub(super) struct Records {
    pub(super) entries: Vec<Entry>,
    pub(super) documents: BTreeMap<MemberName, MemberReport>,
}

/// Decides when the members are asked. A cluster that does not change causes no requests.
#[derive(Default)]
pub(super) struct Schedule {
    /// What the members' keys showed last. It changes when an old leader returns, and when it streams again.
    members: Vec<(LeaseId, Option<Timeline>, Option<String>)>,
    timeline: Option<Timeline>,
    last: MonoTime,
    /// The time between the last review and the next one.
    pause: Option<Duration>,
}

impl Schedule {
    /// Whether a review begins now.
    pub(super) fn begins(&mut self, log: &Log, view: &ClusterView) -> bool {
        let members = view.members.values();
        let members = members.map(|it| (it.lease, it.record.timeline, it.record.state.clone()));
        let members = Vec::from_iter(members);
        let timeline = view.history.cluster_timeline();
        let is_new = log.lacks(timeline);
        if !is_new && !log.has_open_changes() {
            self.pause = None;
        } else if members != self.members || timeline != self.timeline || is_new {
            self.pause = Some(PAUSES.0);
        }
        (self.members, self.timeline) = (members, timeline);
        let is_due = self.is_due();
        if is_due {
            let longer = self.pause.map(|pause| pause * 2);
            (self.last, self.pause) = (clock::now(), longer.filter(|it| *it <= PAUSES.1));
        }
        is_due
    }

    /// Whether a review is due although no key has changed.
    pub(super) fn is_due(&self) -> bool {
        (self.pause).is_some_and(|pause| clock::now().since(self.last) >= pause)
    }
}

/// Asks all members that run garden-agent, for twice [`REQUEST_LIMIT`] at most.
pub(super) async fn fetch(peers: &Peers, scope: &str, view: &ClusterView) -> Records {
    let mut requests = JoinSet::new();
    for (name, entry) in &view.members {
        let url = entry.record.api_url.clone();
        let Some(url) = url.filter(|_| entry.record.capabilities.is_some()) else {
            continue;
        };
        let (peers, name) = (peers.clone(), name.clone());
        let cluster = ClusterIdentity::of(scope, Some(view));
        requests.spawn(async move {
            let report = MemberReport::parse(&peers.document(&url, "garden", REQUEST_LIMIT).await?);
            if cluster.is_stranger(&name, &Identity::of_status(report.status.as_ref()?)) {
                return None;
            }
            let lines = peers.journal(&url, REQUEST_LIMIT).await?;
            Some((change::parse(&lines, name.as_str()), name, report))
        });
    }
    let mut records = Records::default();
    for (entries, name, report) in requests.join_all().await.into_iter().flatten() {
        records.entries.extend(entries);
        records.documents.insert(name, report);
    }
    records
}
