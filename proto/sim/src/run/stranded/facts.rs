//! What `gardenctl` would know about the simulated cluster.

use super::Shift;
use crate::network::{ETCD, Plane};
use crate::shell::index_of;
use crate::world::World;
use garden_report::overview::{EtcdState, Facts, NoReport, Reports};
use garden_report::rest::live::{self, Answer};
use garden_report::rest::{MemberReport, Published, status_document};
use proto::core::judge::defaults;
use proto::dcs::ClusterView;
use std::collections::BTreeMap;
use std::sync::Arc;

impl World {
    /// Whether the agent responds to the operator, who is outside an isolated machine.
    pub(super) fn responds(&self, n: usize) -> bool {
        let is_linked = |m: usize| m != n && self.net.both(Plane::Agent, n, m);
        self.answers_rest(n)
            && (self.net.both(Plane::Etcd, n, ETCD) || (0..self.nodes.len()).any(is_linked))
    }
}

impl Shift<'_> {
    /// The keys in etcd, updated with the responses of the agents that have a key.
    pub(super) fn facts(&self) -> Facts {
        let world = &*self.world;
        let mut view = ClusterView::read(&world.store.snap);
        let (mut answers, mut reports) = (BTreeMap::new(), Reports::new());
        for name in view.members.keys() {
            let is_there = |n: &usize| world.names[*n] == *name && world.responds(*n);
            let n = index_of(name).filter(is_there);
            let report = n.and_then(|n| self.report(n));
            let status = report.as_ref().and_then(|report| report.status.clone());
            answers.insert(name.clone(), status.map_or(Answer::Silent, Answer::Status));
            if !n.is_some_and(|n| world.nodes[n].patroni) {
                reports.insert(name.clone(), report.ok_or_else(NoReport::default));
            }
        }
        let config = defaults::of_view(&view).unwrap_or_default();
        let heard = live::refresh(&mut view, &answers);
        let etcd = match (world.store.down, world.store.full) {
            (0, 0) => EtcdState::Available,
            (0, _) => EtcdState::Full,
            _ => EtcdState::Unavailable,
        };
        if etcd == EtcdState::Unavailable {
            live::name_leader(&mut view);
        }
        Facts {
            scope: "sim".into(),
            view,
            config,
            etcd,
            heard,
            reports,
            ..Facts::default()
        }
    }

    /// The response to `GET /garden`.
    fn report(&self, n: usize) -> Option<MemberReport> {
        let agent = self.world.nodes[n].agent.as_ref()?;
        let settings = Arc::new(agent.s.clone());
        let published = Published::after(&agent.o, settings, agent.standing.as_ref()?);
        let now = self.world.local(n);
        let left = published.leader_until.map(|until| now.until(until));
        Some(MemberReport {
            lease_remaining_ms: left.map(|left| left.as_millis() as u64),
            trouble: agent.m.trouble,
            rule: Some(agent.m.last_rule.to_string()),
            cause: agent.cause.map(|cause| cause.id().into()),
            commits_wait_seconds: self.unconfirmed[n].seconds(&agent.o.postgres),
            status: Some(status_document(&published)),
            ..MemberReport::default()
        })
    }
}
