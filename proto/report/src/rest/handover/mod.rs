//! `POST /switchover` and `POST /failover`: what a request means, whether it is possible, and how its result is worded.
//! `patronictl` and scripts compare the texts.

use super::requests::{Reply, Scheduled, schedule};
use proto::config::{ClusterConfig, SyncMode};
use proto::core::judge::sites::Sites;
use proto::core::judge::{damage, election, failsafe};
use proto::core::seen::PeerAnswer;
use proto::dcs::{ClusterView, FailoverRecord, RequestOptions};
use proto::ids::{MemberName, Revision};
use proto::time::WallTime;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// Whether the request is a switchover or a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverKind {
    /// A planned change from a named leader.
    Switchover,
    /// A change to a named candidate, even if there is no leader.
    Failover,
}

impl HandoverKind {
    /// The name, as in the path of the request.
    pub fn name(self) -> &'static str {
        match self {
            Self::Switchover => "switchover",
            Self::Failover => "failover",
        }
    }

    fn title(self) -> &'static str {
        match self {
            Self::Switchover => "Switchover",
            Self::Failover => "Failover",
        }
    }

    /// The verb in the past tense, capitalized and in lower case.
    fn past(self) -> (&'static str, &'static str) {
        match self {
            Self::Switchover => ("Switched", "switched"),
            Self::Failover => ("Failed", "failed"),
        }
    }

    /// The text for a `/failover` key that could not be written.
    pub fn not_written(self) -> Reply {
        Reply::new(503, "failed to write failover key into DCS")
    }
}

/// A request that passed validation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandoverRequest {
    /// A request for a failover that names a leader is a switchover.
    pub kind: HandoverKind,
    /// The leader that is to be replaced.
    pub leader: Option<MemberName>,
    /// The next leader.
    pub candidate: Option<MemberName>,
    /// The site of the next leader, if the request names no candidate.
    pub site: Option<String>,
    /// The scheduled time, as stored in etcd. `None` means immediately.
    pub scheduled_at: Option<String>,
    /// For a failover: the operator has confirmed that the last leader accepts no writes.
    pub old_primary_is_down: bool,
    /// The switchover proceeds even if the connection poolers cannot be paused.
    pub now: bool,
    /// The caller waits for as long as the request makes progress.
    pub wait: bool,
    /// The switchover proceeds even if the candidate lacks logical slots.
    pub drop_logical_slots: bool,
    /// The switchover proceeds even if the candidate has damaged pages.
    pub accept_damage: bool,
}

impl HandoverRequest {
    /// Reads a body, with the checks in Patroni's order.
    pub fn parse(
        kind: HandoverKind,
        body: &Map<String, Value>,
        paused: bool,
        wall: WallTime,
    ) -> Result<Self, Reply> {
        // As in Patroni, a value that is not a string is treated as the name of an unknown member.
        let name = |key: &str| match body.get(key)? {
            Value::String(text) => (!text.is_empty()).then(|| MemberName::new(text.clone())),
            value => (!is_nothing(value)).then(|| MemberName::new(value.to_string())),
        };
        let leader = name("leader");
        let candidate = name("candidate").or_else(|| name("member"));
        let site = name("site").filter(|_| candidate.is_none());
        let scheduled = body.get("scheduled_at").filter(|v| !is_nothing(v));
        let refuse = |text: &str| Err(Reply::new(400, text));
        match kind {
            HandoverKind::Failover if candidate.is_none() => {
                return refuse("Failover could be performed only to a specific candidate");
            }
            HandoverKind::Switchover if leader.is_none() => {
                return refuse("Switchover could be performed only from a specific leader");
            }
            HandoverKind::Failover if scheduled.is_some() => {
                return refuse("Failover can't be scheduled");
            }
            HandoverKind::Failover | HandoverKind::Switchover => {}
        }
        if scheduled.is_some() && paused {
            return refuse("Can't schedule switchover in the paused state");
        }
        let scheduled_at = match scheduled {
            Some(value) => Some(schedule(value, Scheduled::Switchover, wall)?.0),
            None => None,
        };
        if paused && candidate.is_none() {
            return refuse("Switchover is possible only to a specific candidate in a paused state");
        }
        if leader.is_some() && leader == candidate {
            return refuse("Switchover target and source are the same");
        }
        let kind = if leader.is_some() {
            HandoverKind::Switchover
        } else {
            kind
        };
        Ok(Self {
            kind,
            leader,
            candidate,
            site: site.map(|site| site.to_string()),
            scheduled_at,
            old_primary_is_down: kind == HandoverKind::Failover
                && body.get("old_primary_is_down") == Some(&Value::Bool(true)),
            wait: body.get("wait") == Some(&Value::Bool(true)),
            drop_logical_slots: body.get("drop_logical_slots") == Some(&Value::Bool(true)),
            accept_damage: body.get("accept_damage") == Some(&Value::Bool(true)),
            now: body.get("now") == Some(&Value::Bool(true)),
        })
    }

    /// The value of `/failover`.
    pub fn to_value(&self) -> String {
        if let Some(candidate) = self.candidate.as_ref().filter(|_| self.old_primary_is_down) {
            return FailoverRecord::overriding(candidate);
        }
        let value = FailoverRecord::value_with(
            self.leader.as_ref(),
            self.candidate.as_ref(),
            self.scheduled_at.as_deref(),
            RequestOptions {
                now: self.now,
                wait: self.wait && self.scheduled_at.is_none(),
                drop_logical_slots: self.drop_logical_slots,
                accept_damage: self.accept_damage,
            },
        );
        FailoverRecord::in_site(value, self.site.as_deref())
    }

    /// The refusal of a failover that could leave two primaries. Callers need this check only if
    /// the leader is unresponsive, because a responsive leader steps down first.
    pub fn second_primary(&self, view: &ClusterView, config: &ClusterConfig) -> Option<Reply> {
        let checked = self.kind == HandoverKind::Failover && !self.old_primary_is_down;
        let candidate = self.candidate.as_ref().filter(|_| checked)?;
        failsafe::second_primary(view, config, candidate).map(|why| Reply::new(412, why))
    }

    /// The refusal of a switchover that could promote a member with damaged pages.
    pub fn damage(&self, view: &ClusterView) -> Option<Reply> {
        let checked = self.kind == HandoverKind::Switchover && !self.accept_damage;
        let why = damage::refusal_of_request(view, self.candidate.as_ref());
        why.filter(|_| checked).map(|why| Reply::new(412, why))
    }

    /// A message about the scheduled switchover that this request replaces, because `/failover` holds only one request.
    pub fn drops(&self, view: &ClusterView) -> Option<String> {
        let before = view.failover.as_ref()?;
        let at = &before.scheduled_at.as_ref()?.text;
        let to = before.target();
        let to = to.map_or_else(String::new, |name| format!(" to {name}"));
        Some(format!(
            "the switchover{to} that was scheduled for {at} is dropped"
        ))
    }

    /// The standbys, of the requested site if there is one. The error refuses a site that has none.
    pub fn standbys<'v>(&self, view: &'v ClusterView) -> Result<Vec<&'v MemberName>, Reply> {
        let others = (view.members.keys()).filter(|name| Some(*name) != view.leader_name());
        let Some(site) = self.site.as_deref() else {
            return Ok(others.collect());
        };
        let there = Vec::from_iter(others.filter(|name| election::is_near(view, name, Some(site))));
        if there.is_empty() {
            let text = format!("switchover is not possible: can not find members in site {site}");
            return Err(Reply::new(412, text));
        }
        Ok(there)
    }

    /// The members that could take over, with their REST API URLs. The error is the response that
    /// refuses the request.
    pub fn candidates(
        &self,
        view: &ClusterView,
        config: &ClusterConfig,
    ) -> Result<BTreeMap<MemberName, String>, Reply> {
        let refuse = |text: &str| Err(Reply::new(412, text));
        let leader = view.leader_name();
        if self.leader.is_some() && self.leader.as_ref() != leader {
            return refuse("leader name does not match");
        }
        let classic = config.synchronous_mode == SyncMode::On;
        let asked: Vec<&MemberName> = match &self.candidate {
            Some(candidate) => {
                let bound = classic && self.kind == HandoverKind::Switchover;
                let sites = leader.and_then(|leader| Sites::of(view, config, leader));
                let joins = sites.is_some_and(|sites| sites.admits(candidate));
                if bound && !view.sync.lists(candidate) && !joins {
                    return refuse("candidate name does not match with sync_standby");
                }
                if !view.members.contains_key(candidate) {
                    return refuse("candidate does not exists");
                }
                vec![candidate]
            }
            None => {
                let others = self.standbys(view)?.into_iter();
                if classic {
                    let listed: Vec<_> = others.filter(|name| view.sync.lists(name)).collect();
                    if listed.is_empty() {
                        return refuse("switchover is not possible: can not find sync_standby");
                    }
                    listed
                } else {
                    let reachable: Vec<_> = others
                        .filter(|n| view.member(n).is_some_and(|m| m.api_url.is_some()))
                        .collect();
                    if reachable.is_empty() {
                        return refuse(
                            "switchover is not possible: cluster does not have members except leader",
                        );
                    }
                    reachable
                }
            }
        };
        let url = |name: &MemberName| view.member(name).and_then(|m| m.api_url.clone());
        Ok(asked
            .into_iter()
            .filter_map(|name| Some((name.clone(), url(name)?)))
            .collect())
    }

    /// Checks that at least one responding member may be promoted. The leader checks the lag later.
    pub fn judge(&self, answers: &BTreeMap<MemberName, PeerAnswer>) -> Result<(), Reply> {
        let good = answers
            .values()
            .filter_map(|answer| answer.status.as_ref())
            .any(|status| {
                election::accepts_failover(status)
                    && (self.kind == HandoverKind::Failover || election::is_candidate(status))
            });
        if good {
            return Ok(());
        }
        let name = self.kind.name();
        let text = format!("{name} is not possible: no good candidates have been found");
        Err(Reply::new(412, text))
    }

    /// The final response to a request that was written at revision `written`, when `before` was the leader. `None`
    /// while the request is in progress.
    pub fn progress(
        &self,
        view: &ClusterView,
        before: Option<&MemberName>,
        written: Revision,
    ) -> Option<Reply> {
        if view.revision < written {
            return None;
        }
        let leader = view.leader_name();
        // A later write of this agent raises the view's revision before the watch has delivered the request.
        let is_removed = view.failover.is_none() && view.failover_modified >= Some(written);
        match leader.filter(|leader| Some(*leader) != before) {
            Some(leader) if awaits_promotion(view, leader) => None,
            Some(leader) => Some(self.succeeded(view, leader)),
            // Report a failure if the request was removed and the leader is unchanged. If the old
            // leader has released the lock, keep waiting for its successor.
            None if is_removed && (leader.is_some() || before.is_none()) => {
                Some(Reply::new(503, format!("{} failed", self.kind.title())))
            }
            None => None,
        }
    }

    fn succeeded(&self, view: &ClusterView, leader: &MemberName) -> Reply {
        let (first, inside) = self.kind.past();
        let text = match (&self.candidate, self.site.as_deref()) {
            (Some(candidate), _) if candidate != leader => {
                format!("{first} over to \"{leader}\" instead of \"{candidate}\"")
            }
            (_, Some(site)) if !election::is_near(view, leader, Some(site)) => {
                format!("{first} over to \"{leader}\" instead of \"site {site}\"")
            }
            _ => format!("Successfully {inside} over to \"{leader}\""),
        };
        Reply::new(200, text)
    }

    /// How long to wait for the result of a switchover or failover.
    pub fn patience(config: &ClusterConfig) -> Duration {
        config.timing.loop_wait().max(Duration::from_secs(10)) * 2
    }

    /// The response if the switchover or failover has no result within the timeout,
    /// [`Self::patience`].
    pub fn undecided(&self, waited: Duration) -> Reply {
        let (title, seconds) = (self.kind.title(), waited.as_secs());
        let text = format!(
            "{title} status unknown after {seconds} seconds; operation may still be in progress"
        );
        Reply::new(503, text)
    }
}

/// Whether the new leader is still a standby, whose `pre_promote` may fail. Patroni may take `loop_wait` to publish its
/// new role, so for Patroni holding the lock counts as success.
fn awaits_promotion(view: &ClusterView, leader: &MemberName) -> bool {
    view.member(leader).is_some_and(|member| {
        member.capabilities.is_some() && member.role.as_deref() == Some("replica")
    })
}

/// Whether a value is falsy in Python. A falsy scheduled time means "now".
fn is_nothing(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Number(n) => n.as_f64() == Some(0.0),
        Value::Array(a) => a.is_empty(),
        Value::Object(o) => o.is_empty(),
        Value::Bool(true) => false,
    }
}

#[cfg(test)]
mod tests;
