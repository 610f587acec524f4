//! The stages `Start` and `Undo`: unpark the leader, let the clients continue, and bring the standbys back.

use super::clients::Clients;
use super::run::{Run, keys, primary};
use crate::access::cluster::Cluster;
use crate::error::CtlResult;
use crate::say;
use futures_util::future::join_all;
use proto::config::Tags;
use proto::core::judge::failsafe;
use proto::ids::MemberName;
use proto::procedure::{Event, Report, Stage, Step, commit};
use std::time::{Duration, Instant};

/// How long the old leader may try alone after a failure. `pg_upgrade` has added to its WAL, so it would need a rewind
/// if a standby took over.
const HEAD_START: Duration = Duration::from_secs(10);

/// How often a standby that does not stream is asked whether its replay is delayed.
const DELAY_CHECK: Duration = Duration::from_secs(2);

fn follows(cluster: &Cluster, name: &MemberName) -> Option<()> {
    let (_, record) = cluster.member(name.as_str())?;
    let streams = record.streams() || Tags(record.tags.clone()).nostream();
    (record.is_running() && (streams || cluster.leader() == Some(name))).then_some(())
}

fn report(stopped_at: Option<Instant>, event: &str) {
    match stopped_at {
        Some(at) => say!(
            "{event}, {:.1} s after the stop.",
            at.elapsed().as_secs_f64()
        ),
        None => say!("{event}."),
    }
}

impl Run<'_> {
    /// Starts a member with the data that the stage calls for. Does nothing if it runs already.
    async fn unpark(&self, name: &MemberName) -> CtlResult<()> {
        let returns = self.procedure.back || self.procedure.stage == Stage::Undo;
        for note in self
            .agents
            .ask(
                name,
                if returns {
                    Step::SwitchBack
                } else {
                    Step::Switch
                },
            )
            .await?
            .notes
        {
            say!("{name}: {note}");
        }
        self.agents.ask(name, Step::Unpark).await.map(drop)
    }

    /// Unparks the members, and waits until they follow the leader.
    pub async fn join(&self, names: impl Iterator<Item = &MemberName>) -> CtlResult<()> {
        let one = |name| async move {
            self.unpark(name).await?;
            tokio::select! {
                result = self.until(name, "stream", self.timeout(), |now| follows(now, name)) => result,
                () = self.until_delayed(name) => Ok(()),
            }
        };
        join_all(names.map(one)).await.into_iter().collect()
    }

    /// A standby with `recovery_min_apply_delay` streams only when it has replayed the WAL that it has.
    async fn until_delayed(&self, name: &MemberName) {
        loop {
            tokio::time::sleep(DELAY_CHECK).await;
            if self
                .agents
                .ask(name, Step::Position)
                .await
                .is_ok_and(|report| report.is_delayed)
            {
                return say!("{name} waits for recovery_min_apply_delay, and counts as streaming.");
            }
        }
    }

    /// Carries out the stage `Start`.
    pub async fn start(&mut self) -> CtlResult<()> {
        let chosen = self.procedure.leader.clone();
        say!("Starting {chosen}.");
        if self.agents.urls.contains_key(&chosen) {
            self.unpark(&chosen).await?;
        }
        if let Some(why) =
            failsafe::second_primary(&self.cluster.view, &self.cluster.config, &chosen)
        {
            say!("{chosen} waits for `gardenctl failover --candidate {chosen}`. {why}.");
        }
        let leader = self.until(&chosen, "lead", self.timeout(), primary).await?;
        let stopped_at = self.stopped_at;
        let announce = |name: &MemberName| report(stopped_at, &format!("{name} accepts clients"));
        let review = Clients::of(self)
            .resume_during(self.add_standbys(&leader), announce)
            .await?;
        let review = match review {
            Some(review) => review,
            None => self.agents.ask(&leader, Step::Review).await?,
        };
        review.notes.iter().for_each(|note| say!("{note}"));
        self.record(Event::Started).await
    }

    /// Brings the standbys back one by one. Returns the leader's review of the data, if that has ended meanwhile.
    async fn add_standbys(&mut self, leader: &MemberName) -> CtlResult<Option<Report>> {
        let mut standbys: Vec<_> = self
            .agents
            .urls
            .keys()
            .filter(|name| *name != leader)
            .cloned()
            .collect();
        // One clone alone ends sooner, and commits may be waiting for it. After `--back`, a reserve needs none.
        standbys.sort_by_key(|name| !self.procedure.reserves.contains(name));
        let (mut review, mut outcome) = (None, Ok(()));
        for standby in &standbys {
            let analyze = async {
                if review.is_none() {
                    review = Some(self.agents.ask(leader, Step::Review).await);
                }
                std::future::pending().await
            };
            let joined = tokio::select! {
                joined = self.add_standby(standby) => joined,
                never = analyze => never,
            };
            // A failed clone must not keep the other standbys away.
            outcome = outcome.and(joined);
            self.refresh().await?;
            if !self.cluster.view.sync.standbys.is_empty() {
                self.restore_strict().await?;
            }
        }
        outcome?;
        self.restore_strict().await?;
        review.transpose()
    }

    async fn add_standby(&self, name: &MemberName) -> CtlResult<()> {
        self.join([name].into_iter()).await?;
        report(self.stopped_at, &format!("{name} streams"));
        let is_covered = |now: &Cluster| {
            let is_able = crate::access::cluster::can_be_synchronous(now.member(name.as_str())?.1);
            (!now.config.is_synchronous() || !is_able || !now.view.sync.standbys.is_empty())
                .then_some(())
        };
        match self.procedure.strict_meanwhile {
            Some(_) => {
                self.until(name, "become synchronous", self.timeout(), is_covered)
                    .await
            }
            None => Ok(()),
        }
    }

    /// Lets the leader alone acknowledge commits until a standby is synchronous, if they would wait.
    pub async fn lift_strict(&mut self) -> CtlResult<()> {
        let (config, stage) = (&self.cluster.config, self.procedure.stage);
        let waits = config.is_synchronous() && config.synchronous_mode_strict;
        let is_open = matches!(
            stage,
            Stage::Prepare | Stage::Stop | Stage::Undo | Stage::Start
        );
        if !waits || !is_open || self.procedure.strict_meanwhile.is_some() {
            return Ok(());
        }
        // Before that stage, the commit changes the key.
        let now = (stage == Stage::Start).then_some(serde_json::Value::Bool(false));
        let unset = config.unset.strict;
        self.record_with(Event::StrictLifted { unset }, |cluster| {
            Ok(commit::set_strict(keys(cluster), now.clone()))
        })
        .await
    }

    /// Gives `synchronous_mode_strict` its configured value again, or removes it if it had none.
    async fn restore_strict(&mut self) -> CtlResult<()> {
        let strict = self.procedure.strict_afterwards();
        self.record_with(Event::StrictRestored, |cluster| {
            Ok(commit::set_strict(keys(cluster), strict.clone()))
        })
        .await
    }

    async fn resume_clients(&self, leader: &MemberName) -> CtlResult<()> {
        self.poolers().resume(self.agents.session).await?;
        report(self.stopped_at, &format!("{leader} accepts clients"));
        Ok(())
    }

    /// Carries out the stage `Undo`. The clients continue even if a member is missing.
    pub async fn undo(&mut self) -> CtlResult<()> {
        say!(
            "Starting the cluster with its old data. As after any restart, unlogged tables may be empty."
        );
        let record = self.cluster.view.record.as_ref();
        let last = record.map_or(&self.procedure.origin, |entry| &entry.record.owner);
        let this = &*self;
        let members = join_all(self.agents.urls.keys().map(|name| async move {
            if name != last && this.agents.urls.contains_key(last) {
                // If it does not lead by then, the usual election decides.
                let _ =
                    tokio::time::timeout(HEAD_START, this.until(last, "lead", HEAD_START, primary))
                        .await;
            }
            this.unpark(name).await?;
            // Another attempt needs all members, but a broken one must not keep this attempt open.
            let _ = this
                .until(name, "stream", HEAD_START, |now| follows(now, name))
                .await;
            Ok(())
        }));
        let clients = async {
            match self.until(last, "lead", self.timeout(), primary).await {
                Ok(leader) => self.resume_clients(&leader).await,
                // The cluster may have had no primary before the restore either.
                Err(err) => {
                    crate::failed!("{err}");
                    self.poolers().resume(self.agents.session).await
                }
            }
        };
        let (members, clients) = tokio::join!(members, clients);
        members
            .into_iter()
            .chain([clients])
            .collect::<CtlResult<()>>()?;
        self.record(Event::Undone).await
    }
}
