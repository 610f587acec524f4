//! Which standbys a roll may switch over to without harm to consumers, queries or the archive.

use crate::access::cluster::{Cluster, can_be_synchronous};
use garden_report::overview::differences::{self, Kind};
use proto::config::{SyncMode, Tags};
use proto::ids::MemberName;

/// The standbys that could take over.
#[derive(Default)]
pub struct Successors {
    /// Those that would do no harm.
    pub fit: Vec<MemberName>,
    /// What is wrong with the others.
    pub harms: Vec<String>,
    /// What would be different after a switchover to one of `fit`.
    pub notes: Vec<String>,
}

impl Successors {
    pub fn of(cluster: &Cluster) -> Self {
        let (facts, mut found) = (cluster.facts(), Self::default());
        for (name, record) in cluster.standbys() {
            let tags = Tags(record.tags.clone());
            let synchronous = !cluster.config.is_synchronous() || can_be_synchronous(record);
            if !cluster.heard.may_lead(name, record) || tags.nostream() || !synchronous {
                continue;
            }
            if record.damaged {
                found.harms.push(format!("{name} has damaged pages"));
                continue;
            }
            if cluster
                .leader()
                .into_iter()
                .chain([name])
                .any(|name| !cluster.profiles.contains_key(name))
            {
                found.notes.push(format!(
                    "the settings of {name} could not be compared with the leader's"
                ));
            }
            let differences = differences::if_it_led(&facts, name);
            let is_fit = differences.iter().all(|one| one.kind >= Kind::Setting);
            found.fit.extend(is_fit.then(|| name.clone()));
            let texts = if is_fit {
                &mut found.notes
            } else {
                &mut found.harms
            };
            texts.extend(differences.into_iter().map(|one| one.text));
        }
        // A named candidate must be synchronous.
        if !found.harms.is_empty()
            && cluster.config.synchronous_mode != SyncMode::Off
            && cluster.config.standby_cluster.is_none()
        {
            found.fit.retain(|name| cluster.view.sync.lists(name));
        }
        found.notes.extend(differences::of_any_change(&facts));
        found
    }
}
