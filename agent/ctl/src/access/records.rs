//! Fetches each member's journal of decisions and its reports of discarded WAL, for `timeline` and `lost`.

use crate::access::cluster::Cluster;
use crate::access::requests::ASK_LIMIT;
use crate::access::session::Session;
use crate::error::chain;
use garden_report::overview::change::{self, Entry};
use garden_report::overview::receipt::Sources;
use garden_report::rest::MemberReport;
use proto::ids::MemberName;
use std::collections::BTreeMap;

/// The responses of the members.
pub struct Records {
    /// The entries of all journals.
    pub entries: Vec<Entry>,
    /// Whether any member has returned its journal.
    pub has_journal: bool,
    /// `GET /garden` of each member that has it.
    pub documents: BTreeMap<MemberName, MemberReport>,
}

impl Records {
    /// Sends all requests at once, and waits for DNS and [`ASK_LIMIT`]. `limit` is the number of
    /// entries for each journal. A warning names each member that returns no journal.
    pub async fn fetch(session: &Session, cluster: &Cluster, limit: u32) -> Self {
        let (scope, urls) = (&cluster.scope, cluster.contacts());
        let journal = format!("garden/journal?limit={limit}");
        let (journals, documents) = tokio::join!(
            session.ask_all(scope, &urls, Some(&journal), ASK_LIMIT),
            session.reports(scope, &urls, ASK_LIMIT)
        );
        let (mut entries, mut has_journal) = (Vec::new(), false);
        for (name, answer) in journals {
            match answer {
                Ok(answer) if answer.status.is_success() => {
                    has_journal = true;
                    entries.extend(change::parse(&answer.text(), name.as_str()));
                }
                Ok(_) => tracing::warn!(
                    "{name} returned no journal: it runs Patroni, or the request failed"
                ),
                Err(err) => tracing::warn!("the journal of {name} cannot be read: {}", chain(&err)),
            }
        }
        Self {
            entries,
            has_journal,
            documents,
        }
    }

    /// The data from which the commits lost by each change of leader are computed.
    pub fn sources<'a>(&'a self, cluster: &'a Cluster) -> Sources<'a> {
        Sources {
            view: &cluster.view,
            entries: &self.entries,
            documents: &self.documents,
        }
    }
}
