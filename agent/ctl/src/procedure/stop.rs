//! The stage `Stop`: parks all members, and commits. The leader stops first, so that the standbys get all its WAL.

use super::run::{Run, facts, keys, primary};
use crate::access::poolers::Poolers;
use crate::access::preparation::Preparation;
use crate::access::wait::Site;
use crate::error::{CtlResult, chain, says};
use crate::say;
use proto::dcs::Initialize;
use proto::ids::MemberName;
use proto::procedure::{ABSTENTION, Event, Report, Stage, Step, commit};
use proto::time::WallTime;
use proto::wal::{Lsn, Timeline};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// A primary's clean shutdown waits for its standbys, so they need only a moment to report its last record.
const RESERVE_LIMIT: Duration = Duration::from_secs(5);

/// Whether a standby has the leader's WAL up to its end. One on another timeline may be further and still lack commits.
fn has_all_wal(standby: Option<(Timeline, Lsn)>, leader: Option<(Timeline, Lsn)>) -> bool {
    let both = standby.zip(leader);
    both.is_some_and(|((timeline, position), (last, end))| timeline == last && position >= end)
}

impl Run<'_> {
    /// Does the slow parts of the shutdown while clients still work, and enters the stage.
    pub async fn begin_stop(&mut self, holds: bool) -> CtlResult<()> {
        let session = self.agents.session;
        self.agents.all(Step::Status, None).await?;
        self.refresh().await?;
        session.refresh(&mut self.cluster).await;
        super::plan::refuse_state(&self.cluster)?;
        let is_new = |name: &&MemberName| {
            !self.procedure.members.contains_key(name)
                && !self.course.without.contains(&name.to_string())
        };
        if let Some(name) = self.cluster.view.members.keys().find(is_new) {
            return says(
                format!("{name} has joined the cluster meanwhile"),
                "stop its agent, and name it in --without",
            );
        }
        if primary(&self.cluster).is_some() {
            say!("Running checkpoints.");
            let cluster = &self.cluster;
            let standbys = cluster.standbys();
            let preparation = Preparation {
                site: Site { session, cluster },
                standbys: standbys
                    .filter(|(name, _)| self.agents.urls.contains_key(name))
                    .collect(),
                limit: self.timeout(),
                is_repair: !self.procedure.goal.is_upgrade()
                    || self.procedure.stage != Stage::Prepare,
            };
            preparation.run().await?;
        }
        let mut poolers = self.poolers();
        if holds && poolers.is_empty() {
            poolers = Poolers::survey(session, &self.cluster).await?;
        }
        let poolers = if poolers.is_empty() {
            Value::Null
        } else {
            json!(poolers)
        };
        self.record(Event::Stopping(poolers)).await
    }

    /// Carries out the stage, including the commit. `reserve` is the member that leads after `--back`.
    pub async fn stop(&mut self, reserve: Option<MemberName>) -> CtlResult<()> {
        let leader = self
            .cluster
            .view
            .record
            .as_ref()
            .map(|entry| entry.record.owner.clone());
        self.agents.all(Step::Abstain, leader.as_ref()).await?;
        say!("Stopping the cluster.");
        self.stopped_at = Some(Instant::now());
        match self.poolers().pause(self.agents.session).await {
            // Commits that hang may be the very reason for going back.
            Err(err) if self.procedure.back => say!("Clients are not held: {err}"),
            paused => paused?,
        }
        if let Some(leader) = leader
            .as_ref()
            .filter(|name| self.agents.urls.contains_key(name))
        {
            self.park_leader(leader).await?;
        }
        match reserve {
            Some(reserve) => self.commit_back(reserve).await,
            None => self.commit_forward().await,
        }
    }

    async fn park_leader(&self, leader: &MemberName) -> CtlResult<()> {
        let renew = async {
            loop {
                tokio::time::sleep(ABSTENTION / 5).await;
                // A member that is not reached may take over, and the commit is refused then.
                let _ = tokio::time::timeout(
                    ABSTENTION / 5,
                    self.agents.each(Step::Abstain, Some(leader)),
                )
                .await;
            }
        };
        tokio::select! {
            parked = self.agents.ask(leader, Step::Park) => parked.map(drop),
            never = renew => never,
        }
    }

    /// Records whose old data can be the way back. `pg_upgrade --link` uses up that of the leader.
    async fn find_reserves(&mut self) -> CtlResult<()> {
        self.refresh().await?;
        let Some(record) = self
            .cluster
            .view
            .record
            .as_ref()
            .map(|entry| entry.record.clone())
        else {
            return says(
                "/record has disappeared from etcd",
                "check etcd with `gardenctl doctor`",
            );
        };
        let (procedure, began) = (self.procedure.clone(), Instant::now());
        let mut reserves =
            Vec::from_iter((!procedure.goal.is_upgrade()).then(|| record.owner.clone()));
        loop {
            for (name, report) in self.agents.all(Step::Position, Some(&record.owner)).await? {
                let timeline = self.cluster.view.member(&name).and_then(|key| key.timeline);
                let has_all = has_all_wal(timeline.zip(report.position), record.final_position);
                if has_all && procedure.eligible.contains(&name) {
                    reserves.push(name);
                }
            }
            if !reserves.is_empty() || procedure.eligible.iter().all(|name| *name == record.owner) {
                return self
                    .record(Event::ReservesFound(record.epoch, reserves))
                    .await;
            }
            if began.elapsed() > RESERVE_LIMIT {
                return says(
                    "no standby is known to have all WAL of the leader, so there would be no way back",
                    "wait until the standbys stream",
                );
            }
            tokio::time::sleep(RESERVE_LIMIT / 50).await;
            self.refresh().await?;
        }
    }

    async fn commit_forward(&mut self) -> CtlResult<()> {
        if self.procedure.stopped.is_none() {
            self.find_reserves().await?;
        }
        let procedure = self.procedure.clone();
        let (origin, upgrades) = (&procedure.origin, procedure.goal.is_upgrade());
        if upgrades {
            say!("Running pg_upgrade on {origin}.");
        }
        let convert = async {
            self.agents.ask(origin, Step::Park).await?;
            self.agents.ask(origin, Step::Convert).await
        };
        let (report, _) = tokio::try_join!(convert, self.agents.all(Step::Park, Some(origin)))?;
        let Some(identity) = report.identity else {
            return says(
                format!("{origin} has not identified the new data"),
                "look at its log",
            );
        };
        self.refuse_later_commits(&report).await?;
        if upgrades {
            say!("pg_upgrade took {:.1} s.", report.seconds);
            self.agents.ask(origin, Step::Switch).await?;
        }
        self.until_unlocked().await?;
        let now = WallTime(jiff::Timestamp::now().as_millisecond());
        self.record_with(Event::Committed(now), |cluster| {
            commit::forward(keys(cluster), &procedure, identity)
                .or_else(|why| says(why, "check the cluster with `gardenctl timeline`"))
        })
        .await
    }

    /// Fails if `copy` must have all commits, and the last leader has others. The result is final once that member has
    /// parked, because the commit is refused if another member has led since.
    pub async fn refuse_later_commits(&self, copy: &Report) -> CtlResult<()> {
        let Some(restored) = copy.commits else {
            return Ok(());
        };
        let record = self.cluster.view.record.as_ref();
        let leader = record.map_or(&self.procedure.leader, |entry| &entry.record.owner);
        match self.agents.ask(leader, Step::Commits(restored.from)).await {
            Ok(report) if report.commits == copy.commits => Ok(()),
            Ok(_) => says(
                format!("{leader} has committed transactions since the end of the restored copy"),
                "stop the applications first, or add --accept-short to give those commits up",
            ),
            Err(err) => says(
                format!(
                    "it is not known whether {leader} has committed since the end of the restored copy: {}",
                    chain(&err)
                ),
                "correct the cause, or add --accept-short to give such commits up",
            ),
        }
    }

    async fn commit_back(&mut self, reserve: MemberName) -> CtlResult<()> {
        let (system, strict) = (self.procedure.system, self.procedure.strict_afterwards());
        self.agents.all(Step::Park, None).await?;
        self.until_unlocked().await?;
        let used = self
            .cluster
            .view
            .highest_timeline()
            .unwrap_or(Timeline::FIRST);
        let in_use = self
            .cluster
            .view
            .initialize
            .as_ref()
            .and_then(Initialize::system);
        let last = facts(&self.cluster, &[]).last_leader(&self.procedure);
        let event = Event::CommittedBack {
            reserve: reserve.clone(),
            used,
            replaced: in_use.zip(Some(last)),
        };
        let urls = self.procedure.members.clone();
        self.record_with(event, |cluster| {
            Ok(commit::adopt(
                keys(cluster),
                system,
                (&reserve, &urls),
                strict.clone(),
            ))
        })
        .await
    }

    /// Waits until the key of a lost leader has expired.
    pub async fn until_unlocked(&mut self) -> CtlResult<()> {
        self.refresh().await?;
        let Some(leader) = self.cluster.leader() else {
            return Ok(());
        };
        let limit = self.cluster.config.timing.ttl() * 2;
        self.until(leader, "release the leader lock", limit, |now| {
            now.view.leader.is_none().then_some(())
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use garden_report::rest::records::snapshot;
    use proto::dcs::ClusterView;
    use proto::ids::SystemId;

    fn objects(goal: Value, (epoch, owner, state): (u64, &str, &str), timeline: u32) -> bool {
        let procedure = json!({"id": 1, "run": 1, "goal": goal, "stage": "stop", "back": false, "members": {},
            "origin": "a", "leader": "a", "eligible": [], "reserves": [], "stopped": 3, "system": SystemId(7), "poolers": null});
        let record = json!({"v": 1, "epoch": epoch, "owner": owner, "session": "s", "seq": 1, "state": state,
            "l_ms": 1000, "w_ms": 2000, "members": ["a"]});
        let keys = json!({"record": record.to_string(), "history": r#"[[1, 100, "no recovery target specified"]]"#});
        let view = ClusterView::read(&snapshot(keys.as_object().expect("an object")));
        commit::objection(
            &view,
            &serde_json::from_value(procedure).expect("valid"),
            Timeline(timeline),
        )
        .is_some()
    }

    #[test]
    fn only_the_data_of_the_last_leader_is_upgraded() {
        assert!(!objects(json!({"upgrade": 18}), (3, "a", "released"), 1));
        for record in [(4, "a", "released"), (3, "b", "released"), (3, "a", "held")] {
            assert!(objects(json!({"upgrade": 18}), record, 1), "{record:?}");
        }
    }

    #[test]
    fn a_restored_copy_needs_an_unused_timeline() {
        assert!(!objects(json!({"restore": 0}), (3, "b", "released"), 3));
        assert!(objects(json!({"restore": 0}), (3, "b", "released"), 2));
    }

    #[test]
    fn a_diverged_standby_is_no_way_back() {
        let at = |timeline, position| Some((Timeline(timeline), Lsn(position)));
        assert!(has_all_wal(at(2, 100), at(2, 100)));
        for standby in [at(1, 200), at(3, 200), at(2, 99), None] {
            assert!(!has_all_wal(standby, at(2, 100)), "{standby:?}");
        }
    }
}
