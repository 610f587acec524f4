//! One run of a command: its claim on `/procedure`, and its waits.

use super::agents::Agents;
use crate::access::cluster::Cluster;
use crate::access::poolers::Poolers;
use crate::access::progress::Progress;
use crate::access::session::Session;
use crate::args::Course;
use crate::error::{CtlResult, chain, says};
use garden_report::rest::MemberReport;
use proto::dcs::{Key, Op, Txn};
use proto::ids::MemberName;
use proto::procedure::commit::Keys;
use proto::procedure::{Event, Facts, Procedure};
use serde_json::json;
use std::time::{Duration, Instant};

/// The shortest and the longest pause between two checks of the cluster.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// How often a transaction is built and sent.
const ATTEMPTS: u32 = 5;

/// A procedure that this process drives.
pub struct Run<'a> {
    pub agents: Agents<'a>,
    pub course: &'a Course,
    pub cluster: Cluster,
    /// What `/procedure` is known to contain.
    pub procedure: Procedure,
    /// When this run stopped the clients.
    pub stopped_at: Option<Instant>,
    /// What the last work was chosen by.
    pub facts: Facts,
}

/// The cluster's procedure, if it has one.
pub fn stored(cluster: &Cluster) -> CtlResult<Option<Procedure>> {
    Procedure::read(&cluster.snapshot)
        .or_else(|why| says(why, "use the version of gardenctl that has begun it"))
}

/// The keys for a transaction.
pub fn keys(cluster: &Cluster) -> Keys<'_> {
    Keys {
        snapshot: &cluster.snapshot,
        view: &cluster.view,
        config: &cluster.config,
    }
}

/// What etcd and the agents' last responses show, for a command that leaves out these members.
pub fn facts(cluster: &Cluster, without: &[String]) -> Facts {
    let record = cluster.view.record.as_ref().map(|entry| &entry.record);
    Facts {
        without: without.iter().map(|name| name.as_str().into()).collect(),
        lack_old: Vec::new(),
        has_primary: primary(cluster).is_some(),
        record: record.map(|record| (record.owner.clone(), record.epoch)),
    }
}

fn put(procedure: &Procedure) -> Op {
    Op::put(Key::Procedure, json!(procedure).to_string())
}

fn superseded<T>() -> CtlResult<T> {
    says(
        "another upgrade or restore command has taken over",
        "let that command end",
    )
}

impl<'a> Run<'a> {
    /// Stores `procedure` under a new run. An earlier run can then neither write to etcd nor reach an agent.
    pub async fn claim(
        session: &'a Session,
        course: &'a Course,
        cluster: Cluster,
        mut procedure: Procedure,
    ) -> CtlResult<Self> {
        procedure.run = fastrand::u64(1..1 << 53);
        let mut urls = procedure.members.clone();
        urls.retain(|name, _| !course.without.contains(&name.to_string()));
        if !cluster
            .commit(&Txn::when(
                vec![keys(&cluster).unchanged(Key::Procedure)],
                vec![put(&procedure)],
            ))
            .await?
        {
            return superseded();
        }
        let agents = Agents {
            session,
            urls,
            run: procedure.run,
        };
        Ok(Self {
            facts: facts(&cluster, &course.without),
            agents,
            course,
            cluster,
            procedure,
            stopped_at: None,
        })
    }

    /// Reads etcd, including the outcome of a write whose response was lost.
    pub async fn refresh(&mut self) -> CtlResult<()> {
        self.cluster = self.cluster.read_again().await?;
        match stored(&self.cluster)? {
            Some(found) if found.run == self.procedure.run => self.procedure = found,
            _ => return superseded(),
        }
        Ok(())
    }

    /// Records the event, together with the transaction that `with` builds from the current keys.
    pub async fn record_with(
        &mut self,
        event: Event,
        with: impl Fn(&Cluster) -> CtlResult<Txn>,
    ) -> CtlResult<()> {
        let before = self.procedure.clone();
        let after = before.clone().after(event);
        for _ in 0..ATTEMPTS {
            self.refresh().await?;
            if self.procedure == after {
                return Ok(());
            }
            if self.procedure != before {
                break;
            }
            let mut txn = with(&self.cluster)?;
            txn.when.push(keys(&self.cluster).unchanged(Key::Procedure));
            txn.then.push(put(&after));
            if let Ok(true) = self.cluster.commit(&txn).await {
                self.procedure = after;
                return Ok(());
            }
        }
        says(
            "the next stage could not be written to etcd",
            "check etcd with `gardenctl doctor`",
        )
    }

    /// Records the event in `/procedure`.
    pub async fn record(&mut self, event: Event) -> CtlResult<()> {
        self.record_with(event, |_| Ok(Txn::when(Vec::new(), Vec::new())))
            .await
    }

    /// Deletes `/procedure`.
    pub async fn close(&mut self) -> CtlResult<()> {
        self.refresh().await?;
        let txn = Txn::when(
            vec![keys(&self.cluster).unchanged(Key::Procedure)],
            vec![Op::Delete(Key::Procedure)],
        );
        if self.cluster.commit(&txn).await? {
            Ok(())
        } else {
            superseded()
        }
    }

    /// The poolers that this procedure pauses.
    pub fn poolers(&self) -> Poolers {
        serde_json::from_value(self.procedure.poolers.clone()).unwrap_or_default()
    }

    /// `--timeout`.
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.course.timeout)
    }

    /// Waits until `found` has a result. `limit` counts from the last progress of `member` in cloning or replaying.
    pub async fn until<T>(
        &self,
        member: &MemberName,
        what: &str,
        limit: Duration,
        found: impl Fn(&Cluster) -> Option<T>,
    ) -> CtlResult<T> {
        let (progress, began) = (Progress::start(member.to_string()), Instant::now());
        let (mut since, mut furthest) = (began, Default::default());
        let outcome = loop {
            let activity = match self.cluster.read_again().await {
                Ok(mut now) => {
                    self.agents.session.refresh(&mut now).await;
                    if let Some(result) = found(&now) {
                        break Ok(result);
                    }
                    let report = now.report(member);
                    let record = now.member(member.as_str()).map(|(_, record)| record);
                    let replayed = record
                        .filter(|record| !record.streams())
                        .and_then(|record| record.replay_lsn);
                    let reached = (replayed, report.and_then(|report| report.copied_bytes));
                    if reached > furthest {
                        (since, furthest) = (Instant::now(), reached);
                    }
                    let text = report.and_then(MemberReport::activity);
                    text.unwrap_or("its agent does not respond").to_owned()
                }
                Err(err) => chain(&err),
            };
            if since.elapsed() > limit {
                let text = format!(
                    "{member} does not {what} after {} s: {activity}",
                    limit.as_secs()
                );
                break says(
                    text,
                    "look at its log, or add --without MEMBER if its machine is lost",
                );
            }
            progress.show(&activity);
            tokio::time::sleep((began.elapsed() / 20).clamp(PAUSES.0, PAUSES.1)).await;
        };
        progress.clear();
        outcome
    }
}

/// The leader, if its agent confirms that it runs as the primary.
pub fn primary(cluster: &Cluster) -> Option<MemberName> {
    let (name, record) = cluster.leader_member()?;
    let responds = cluster.words.get(name).is_some_and(Result::is_ok);
    (responds && record.is_running() && record.role.as_deref() == Some("primary"))
        .then(|| name.clone())
}
