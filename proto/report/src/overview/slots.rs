//! How to get rid of a replication slot, and which consumers may have changes that a failover has lost.

use crate::lost::Tail;
use proto::config::ClusterConfig;
use proto::core::judge::slots::fork_after;
use proto::dcs::ClusterView;

/// What makes this slot release its WAL and its old rows for good, as a clause. The agents create their own slots again
/// after a drop in SQL.
pub fn release(scope: &str, view: &ClusterView, config: &ClusterConfig, slot: &str) -> String {
    let member = view.members.keys().find(|name| name.slot_name() == slot);
    let is_declared = config.slots.iter().any(|(name, _)| name == slot);
    let is_retained = view.status.retain_slots.iter().any(|name| name == slot);
    match member {
        Some(name) if config.use_slots => {
            format!("it belongs to the member {name}, so see `gardenctl explain {name}`")
        }
        _ if config.use_slots && is_declared => format!(
            "start its consumer, or remove it with `gardenctl edit-config {scope} --set slots.{slot}=null`"
        ),
        _ if config.use_slots && is_retained => {
            String::from("start the member of that name, or remove it with `gardenctl forget`")
        }
        _ if view.status.slots.contains_key(slot) => {
            format!(
                "start its consumer, or run SELECT pg_drop_replication_slot('{slot}') on the leader"
            )
        }
        _ => format!("start its consumer, or run SELECT pg_drop_replication_slot('{slot}') there"),
    }
}

/// A slot whose consumer has not shown its position after a failover that has discarded commits.
#[derive(Clone, Copy, Debug)]
pub struct Suspect<'a> {
    /// The slot's name.
    pub slot: &'a str,
    /// The discarded WAL.
    pub tail: &'a Tail,
}

impl Suspect<'_> {
    /// The finding and the way on.
    pub fn text(self) -> String {
        format!(
            "the consumer of the logical slot {} may have received commits that {} has discarded after {}: see `gardenctl lost`",
            self.slot, self.tail.member, self.tail.fork
        )
    }
}

/// The slots whose consumers may have read some of this discarded WAL.
pub fn suspects<'a>(view: &'a ClusterView, tails: &[&'a Tail]) -> Vec<Suspect<'a>> {
    let records = view.status.logical_slots.iter().flatten();
    let suspects = records.filter_map(|(slot, record)| {
        let timeline = record.unchecked?.timeline;
        let fork = fork_after(view, timeline)?;
        let is_lost = |tail: &&&Tail| tail.fork == fork && tail.may_hold_commits();
        let tail = tails.iter().find(is_lost)?;
        Some(Suspect { slot, tail })
    });
    suspects.collect()
}
