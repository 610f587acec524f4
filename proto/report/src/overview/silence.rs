//! When the leader last worked and why it was given up, for the journal and the log. No decision depends on this.

use proto::config::{Settings, Tags};
use proto::core::decision::LogLevel;
use proto::core::judge::election::Verdict;
use proto::core::reason::{Class, Rule};
use proto::core::{Memory, Observation, Reason};
use proto::dcs::{ClusterView, RecordState, Trouble};
use proto::ids::MemberName;
use proto::time::MonoTime;
use std::time::Duration;

/// How long the shipped HAProxy keeps the sessions of a primary that fails its health check and has no successor.
const SESSIONS_KEPT: Duration = Duration::from_secs(20);

/// What a standby has noticed of its leader. Unlike the memory of the rules, it outlasts the leader's lock.
#[derive(Clone, Debug, Default)]
pub struct Silence {
    leader: Option<MemberName>,
    /// The last sign of life while the leader's key said that it worked.
    worked: Option<MonoTime>,
    /// The last sign of the leader's agent.
    agent: Option<MonoTime>,
    /// An operator has asked for another leader.
    requested: bool,
    /// The leader's PostgreSQL is stopping or stopped.
    stops: bool,
    logged: bool,
}

impl Silence {
    /// When the last leader was last known to work.
    pub fn worked(&self) -> Option<MonoTime> {
        self.worked
    }

    /// When the shipped HAProxy closes the sessions of the last leader for the silence of its agent, even if PostgreSQL
    /// continues.
    pub fn unrouted(&self) -> Option<MonoTime> {
        Some(self.agent? + SESSIONS_KEPT)
    }

    /// Takes note of a decision, and returns the lines that begin a failover in the log.
    pub fn note(
        &mut self,
        seen: &Observation,
        memory: &Memory,
        settings: &Settings,
        reason: &Reason,
    ) -> Vec<(LogLevel, String)> {
        let Some(view) = &seen.dcs.view else {
            return Vec::new();
        };
        let next = view
            .leader_name()
            .filter(|name| Some(*name) != self.leader.as_ref());
        let mut lines = Vec::new();
        if let Some(leader) = self.leader.clone().filter(|name| *name != settings.me) {
            let record = view.member(&leader);
            let heartbeat = seen.heartbeats.get(&leader).map(|heartbeat| heartbeat.at);
            self.agent = self.agent.max(heartbeat).max(memory.doubt.heard());
            if record.is_some_and(|record| {
                record.is_running() && !record.trouble.is_some_and(Trouble::is_outage)
            }) {
                // Other signs of life prove too little: the kernel of a frozen node still accepts connections.
                self.worked = self.agent;
            }
            let is_over =
                next.is_some() || reason.kind().is(Class::Race) || reason.kind() == Rule::Suspect;
            let is_requested = view
                .failover
                .as_ref()
                .is_some_and(|request| request.scheduled_at.is_none());
            self.requested = is_requested || (self.requested && is_over);
            self.stops = record.map_or(self.stops, |record| {
                matches!(record.state.as_deref(), Some("stopping" | "stopped"))
            });
            if is_over && !self.logged {
                lines.push(self.why(seen, view, &leader));
            }
            self.logged = is_over || (self.logged && reason.kind() != Rule::Following);
            lines.extend(
                next.filter(|_| !self.requested)
                    .and_then(|next| outranked(view, next, settings)),
            );
        }
        if let Some(next) = next {
            *self = Self {
                leader: Some(next.clone()),
                ..Self::default()
            };
        }
        lines
    }

    fn why(
        &self,
        seen: &Observation,
        view: &ClusterView,
        leader: &MemberName,
    ) -> (LogLevel, String) {
        let record = view.record.as_ref().map(|entry| &entry.record);
        let released = record.filter(|record| record.state == RecordState::Released);
        let trouble = view
            .member(leader)
            .and_then(|record| record.trouble)
            .filter(|trouble| trouble.is_outage());
        let (level, why) = match (trouble, released, self.worked) {
            (Some(trouble), ..) => (LogLevel::Warning, trouble.to_string()),
            _ if self.requested => (
                LogLevel::Info,
                String::from("a change of leader was requested"),
            ),
            (_, Some(record), _) if record.final_position.is_none() => (
                LogLevel::Warning,
                String::from("it has released the lock without a clean shutdown; its log says why"),
            ),
            _ if self.stops || released.is_some() => (
                LogLevel::Info,
                String::from("it has stopped its PostgreSQL"),
            ),
            (_, _, Some(at)) => (
                LogLevel::Warning,
                format!(
                    "it was last known to work {:.1} s ago",
                    seen.now.since(at).as_secs_f64()
                ),
            ),
            _ => (
                LogLevel::Warning,
                String::from("its lock in etcd has expired or was deleted"),
            ),
        };
        (level, format!("leader {leader} is given up: {why}"))
    }
}

/// Patroni's sentence, which users search for. The election is often over before a loser has compared anything.
fn outranked(
    view: &ClusterView,
    winner: &MemberName,
    settings: &Settings,
) -> Option<(LogLevel, String)> {
    let (its, mine) = (
        Tags(view.member(winner)?.tags.clone()).failover_priority(),
        settings.tags.failover_priority(),
    );
    let verdict = Verdict::HigherPriority {
        peer: winner.clone(),
        its,
        mine,
    };
    (its > mine && mine > 0).then(|| (LogLevel::Info, verdict.to_string()))
}
