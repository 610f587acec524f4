//! `OK` needs evidence. Checks get the members' data from here, together with a record of those that sent none.

use super::{Agent, Documents, Part, Patient};
use garden_report::findings::Reply;
use garden_report::notify::Voice;
use garden_report::rest::MemberReport;
use garden_report::rest::host::Host;
use garden_report::rest::live::SILENT;
use garden_report::rest::member::Slot;
use garden_report::rest::preflight::Topic;
use garden_report::rest::profile::Profile;
use proto::core::judge::damage;
use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use std::collections::BTreeMap;

const NO_RESPONSE: &str = "no response";
const REFUSED: &str = "PostgreSQL refuses the agent";
const PATRONI: &str = "Patroni";
const OLDER: &str = "an older agent";
const NO_TEST: &str =
    "an older agent, no credentials in section ctl, or no response from PostgreSQL";

/// What is missing from the data on which a check rests.
#[must_use]
pub struct Evidence {
    /// The members without data, each with the reason.
    gaps: BTreeMap<MemberName, &'static str>,
    lacks_etcd: bool,
}

impl Evidence {
    /// For a check that speaks only of what this program has read itself.
    pub fn first_hand() -> Self {
        Self {
            gaps: BTreeMap::new(),
            lacks_etcd: false,
        }
    }

    /// For a check that needs both.
    pub fn and(mut self, other: Self) -> Self {
        for (name, why) in other.gaps {
            // What a member cannot send must not hide what it has not sent.
            if why != OLDER || !self.gaps.contains_key(&name) {
                self.gaps.insert(name, why);
            }
        }
        self.lacks_etcd |= other.lacks_etcd;
        self
    }

    /// For a check that speaks only of some members.
    pub fn only(mut self, counts: impl Fn(&MemberName) -> bool) -> Self {
        self.gaps.retain(|name, _| counts(name));
        self
    }

    /// For a check of something that Patroni and older agents do not have.
    pub fn of_current_agents(mut self) -> Self {
        self.gaps.retain(|_, why| ![PATRONI, OLDER].contains(why));
        self
    }

    /// Whether data is missing that a member or etcd should have sent. Patroni and older agents cannot send all data.
    pub fn is_unanswered(&self) -> bool {
        self.lacks_etcd
            || self
                .gaps
                .values()
                .any(|why| ![PATRONI, OLDER].contains(why))
    }

    /// A sentence that says what is missing; `None` if nothing is.
    pub fn shortfall(&self) -> Option<String> {
        if self.lacks_etcd {
            return Some(String::from("not checked, because etcd does not answer"));
        }
        let mut reasons = BTreeMap::<&str, Vec<&str>>::new();
        for (name, why) in &self.gaps {
            reasons.entry(why).or_default().push(name.as_str());
        }
        let parts: Vec<String> = reasons
            .iter()
            .map(|(why, names)| format!("{} ({why})", names.join(", ")))
            .collect();
        (!parts.is_empty()).then(|| format!("not checked on {}", parts.join("; ")))
    }
}

/// One kind of data from all members that have sent it.
pub struct Received<'p, T> {
    pub members: BTreeMap<&'p MemberName, &'p T>,
    pub evidence: Evidence,
}

impl Patient<'_> {
    /// For a check of the keys. Without etcd, they are only what the members remember.
    pub fn keys(&self) -> Evidence {
        Evidence {
            lacks_etcd: self.cluster.etcd_away.is_some(),
            ..Evidence::first_hand()
        }
    }

    /// The responses of all agents, including Patroni. The members' records are current as far as these go.
    pub fn statuses(&self) -> Received<'_, Documents> {
        self.received(NO_RESPONSE, |_, documents| Some(documents))
    }

    /// `GET /garden`. An incomplete report may show a problem, but does not show that there is none.
    pub fn reports(&self) -> Received<'_, MemberReport> {
        let mut reports = self.received(NO_RESPONSE, |_, documents| documents.report.as_ref());
        for (name, report) in &reports.members {
            let why = match report.unreadable.is_empty() {
                false => "its report needs another version of gardenctl",
                true if report.lost.is_none() => OLDER,
                true => continue,
            };
            reports.evidence.gaps.insert((*name).clone(), why);
        }
        reports
    }

    /// The replication slots, which show that the agent's report rests on a response of PostgreSQL.
    pub fn slots(&self) -> Received<'_, Vec<Slot>> {
        let why = "an older agent, or no response from PostgreSQL";
        self.received(why, |_, documents| {
            documents.report.as_ref()?.slots.as_ref()
        })
    }

    /// The responses of the agents that have tested their logins and prerequisites.
    pub fn trials(&self) -> Received<'_, Documents> {
        let mut trials = self.statuses();
        let tested = self.received(NO_TEST, |_, documents| documents.problems.as_ref());
        trials.evidence = tested.evidence.and(self.running());
        for name in self
            .agents
            .keys()
            .filter(|name| self.has(name, Topic::Refused))
        {
            trials.evidence.gaps.insert(name.clone(), REFUSED);
        }
        trials
    }

    /// For the check of the transaction IDs, which may be among the prerequisites that an agent has not completed.
    pub fn counters(&self) -> Evidence {
        let able = self.received(OLDER, |_, documents| {
            documents.checks_wraparound.then_some(documents)
        });
        let mut evidence = able.evidence.and(self.trials().evidence);
        for name in self
            .agents
            .keys()
            .filter(|name| self.has(name, Topic::Unchecked))
        {
            evidence.gaps.insert(name.clone(), NO_RESPONSE);
        }
        evidence
    }

    /// For the check of the data pages, which only newer agents examine.
    pub fn pages(&self) -> Evidence {
        let aware = self.received(OLDER, |name, _| {
            let record = self.cluster.view.member(name);
            record.filter(|record| damage::is_aware(record))
        });
        aware.evidence.and(self.trials().evidence)
    }

    fn has(&self, name: &MemberName, topic: Topic) -> bool {
        let Some(Agent::Answers(documents)) = self.agents.get(name) else {
            return false;
        };
        documents
            .problems
            .iter()
            .flatten()
            .any(|problem| problem.topic == topic)
    }

    /// `GET /garden/host`.
    pub fn hosts(&self) -> Received<'_, Host> {
        self.parts(|documents| &documents.host)
    }

    /// `GET /garden/notify`.
    pub fn voices(&self) -> Received<'_, Voice> {
        self.parts(|documents| &documents.voice)
    }

    /// Responses that do not depend on the member's PostgreSQL.
    fn parts<T>(&self, part: fn(&Documents) -> &Part<T>) -> Received<'_, T> {
        let Received {
            members: all,
            mut evidence,
        } = self.statuses();
        let mut members = BTreeMap::new();
        for (name, documents) in all {
            let is_agent = self
                .cluster
                .view
                .member(name)
                .is_some_and(|record| record.capabilities.is_some());
            let why = match part(documents) {
                Part::Sent(sent) => {
                    members.insert(name, sent);
                    continue;
                }
                Part::Older => OLDER,
                Part::Missing if is_agent => "no credentials in section ctl, or no response",
                Part::Missing => PATRONI,
            };
            evidence.gaps.entry(name.clone()).or_insert(why);
        }
        Received { members, evidence }
    }

    /// `GET /garden/profile`.
    pub fn profiles(&self) -> Received<'_, Profile> {
        let why = match self.cluster.etcd_away {
            Some(_) => "etcd is unavailable",
            None => NO_TEST,
        };
        self.received(why, |name, _| self.cluster.profiles.get(name))
    }

    /// For the check of the backups, which needs `GET /backup` of the leader and of every member that could follow it.
    pub fn backup_states(&self) -> Evidence {
        let mut evidence = self.statuses().evidence;
        for name in self.backups.keys().chain(self.cluster.leader()) {
            let why = match self.backups.get(name) {
                Some(Reply::State(_)) => continue,
                Some(Reply::Patroni) => PATRONI,
                Some(Reply::Older) => OLDER,
                Some(Reply::Unanswered(_)) | None => NO_RESPONSE,
            };
            evidence.gaps.entry(name.clone()).or_insert(why);
        }
        evidence
    }

    /// For a check that needs every agent to have tried the REST API of the others.
    pub fn reach(&self) -> Evidence {
        self.received(OLDER, |_, documents| documents.unreachable.as_ref())
            .evidence
    }

    /// For a comparison of the members, which needs their slots and all their parameters.
    pub fn comparable(&self) -> Evidence {
        let custom = self.received(OLDER, |name, _| {
            self.cluster.profiles.get(name)?.custom_settings.as_ref()
        });
        custom
            .evidence
            .and(self.slots().evidence)
            .and(self.profiles().evidence)
    }

    /// For a check that needs every PostgreSQL.
    fn running(&self) -> Evidence {
        let running = |name, _| {
            self.cluster
                .view
                .member(name)
                .filter(|record| record.is_running())
        };
        self.received(NO_RESPONSE, running).evidence
    }

    /// `why` is the reason for missing data, unless a member's record shows a better one.
    fn received<'p, T>(
        &'p self,
        why: &'static str,
        data: impl Fn(&'p MemberName, &'p Documents) -> Option<&'p T>,
    ) -> Received<'p, T> {
        let (mut members, mut evidence) = (BTreeMap::new(), Evidence::first_hand());
        for name in self.cluster.facts().missing() {
            evidence.gaps.insert(name, "no key in etcd");
        }
        for (name, record) in self.cluster.members() {
            let Some(Agent::Answers(documents)) = self.agents.get(name) else {
                evidence.gaps.insert(name.clone(), NO_RESPONSE);
                continue;
            };
            members.extend(data(name, documents).map(|found| (name, found)));
            // The record is from an earlier request, with a shorter timeout.
            if record.state.as_deref() == Some(SILENT) {
                evidence.gaps.insert(name.clone(), NO_RESPONSE);
            } else if !members.contains_key(name) {
                let refused = self.has(name, Topic::Refused).then_some(REFUSED);
                let why = refused.or(obstacle(record)).unwrap_or(why);
                evidence.gaps.insert(name.clone(), why);
            }
        }
        Received { members, evidence }
    }
}

fn obstacle(record: &MemberRecord) -> Option<&'static str> {
    match record.capabilities {
        None => Some(PATRONI),
        Some(_) => (!record.is_running()).then_some("PostgreSQL is not running"),
    }
}
