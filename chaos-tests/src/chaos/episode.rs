//! Injects one fault or several at a time, and waits until the cluster has recovered.

use super::faults::{Expect, Hold, Row};
use super::forecast::{DECIDED_AFTER, Forecast};
use super::inject::{self, Fixture, Held, ProcessFault, Trouble, Who};
use super::load::Load;
use super::record::Run;
use super::verdicts::Verdicts;
use super::watch::{DeathWatch, LeaseWatch};
use crate::cluster::{Cluster, Settled};
use crate::exclusivity::boot_time;
use crate::netns::Network;
use crate::steps::SETTLE_LIMIT;
use crate::{Member, advice, wait};
use anyhow::{Context, Result, bail};
use std::time::{Duration, Instant};

/// The cluster must have been unchanged for this long before the next fault.
const REST: Duration = Duration::from_secs(2);
/// The time that the cluster gets to adapt to a preparatory fault ([`Row::before`]).
const ADAPTING: Duration = Duration::from_secs(12);
/// While the cluster has not recovered, the operator reads `gardenctl explain` at this interval.
const EXPLAIN_INTERVAL: Duration = Duration::from_secs(15);
/// A restarted agent must respond within this time.
const BACK_LIMIT: Duration = Duration::from_secs(20);

/// One fault, or several overlapping faults, after which the cluster must recover.
#[derive(Clone, Debug)]
pub(super) struct Episode {
    /// The faults, each with the pause before it.
    pub(super) rows: Vec<(Duration, Row)>,
    /// How long the faults last, from the first one on.
    pub(super) hold: Hold,
    /// The faults last at least this long after the last one was injected.
    pub(super) at_least: Duration,
    pub(super) random: bool,
}

/// The cluster, and what observes it.
pub(super) struct Stage<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) network: Option<&'a Network>,
    pub(super) lease: &'a LeaseWatch,
    /// The length of the agents' lease.
    pub(super) lease_length: Duration,
    pub(super) load: &'a Load,
    /// If no operator may help, the time limit for a recovery.
    pub(super) unaided_limit: Option<Duration>,
    pub(super) begun: Instant,
    pub(super) is_async: bool,
}

impl Episode {
    pub(super) fn name(&self) -> String {
        let names: Vec<&str> = self.rows.iter().map(|(_, row)| row.name).collect();
        names.join(" + ")
    }

    /// Injects the faults and waits for the recovery, while the load continues.
    ///
    /// # Errors
    /// When the cluster is not healthy before the faults, or does not recover after them.
    pub(super) async fn run(&self, stage: &Stage<'_>, held: &mut Held) -> Result<Run> {
        let cluster = stage.cluster;
        let before = cluster.steady(REST, SETTLE_LIMIT).await?;
        cluster.routed(&before).await?;
        stage.load.writes_again().await?;
        let mut run = self.blank(stage);
        run.inconclusive = self.settle_load(stage, &before).await;
        run.forecast = self.prepare(stage, held, &before).await?;

        let is_judged = !self.random && !cluster.binaries().is_patroni();
        let verdicts = is_judged
            .then(|| Verdicts::watch(cluster, &before))
            .transpose()?;
        let primary = cluster.member(before.leader)?;
        let old_postmaster = primary.postmaster();
        let death = self.fenced().then(|| DeathWatch::start(primary.data_dir()));
        let epoch = stage.lease.epoch();
        let from = Instant::now();
        run.at = (from - stage.begun).as_secs_f64();
        self.inject(stage, held, &before, &mut run).await;
        let earliest_end = tokio::time::Instant::now() + self.at_least;
        if self.only() == Some(Trouble::Process(ProcessFault::AgentRestarted(Who::Primary))) {
            let back = answers(cluster, before.leader).await?;
            run.back_ms = Some(back.as_secs_f64() * 1e3);
            if primary.postmaster() != old_postmaster {
                run.wrong.push("PostgreSQL was restarted".to_owned());
            }
        }
        let limit = stage.lease_length + Duration::from_secs(37);
        let load = stage.load;
        load.hold(self.hold, from, primary.postgres_port, limit)
            .await;
        tokio::time::sleep_until(earliest_end).await;
        if let Some(death) = &death {
            let deadline = epoch.and_then(|epoch| stage.lease.deadline(epoch));
            run.fencing_ms = fencing_delay(death, deadline).await;
        }
        let survived = death.is_some_and(|death| death.died().is_none());
        check_forecast(stage, before.leader, from, &mut run).await;
        inject::heal(cluster, stage.network, held).await?;
        run.healed = stage.begun.elapsed().as_secs_f64();
        let after = match stage.unaided_limit {
            Some(limit) => recover_unaided(cluster, limit, &mut run).await?,
            None => self.recover(cluster, &mut run).await?,
        };
        let last = load.writes_again().await?;
        run.settled = stage.begun.elapsed().as_secs_f64();
        run.gap_ms = load.gap(from, last).as_secs_f64() * 1e3;
        self.judge(&before, &after, &mut run);
        let moved = after.leader != before.leader;
        if let Some(verdicts) = verdicts {
            let successor = (moved && run.promotions == 1).then_some(after.leader);
            verdicts.judge(cluster, load, successor, &mut run).await?;
        }
        if survived && moved && !self.stops_backends() {
            run.wrong.push("the old primary did not stop".to_owned());
        }
        Ok(run)
    }

    /// Waits until the cluster is healthy. Random faults can interrupt a rewind. The agent keeps such a directory, as
    /// the settings demand, so this runs the `reinit` that it advises.
    async fn recover(&self, cluster: &Cluster, run: &mut Run) -> Result<Settled> {
        if !self.random || cluster.binaries().is_patroni() {
            return cluster.settle(SETTLE_LIMIT).await;
        }
        let mut end = Instant::now() + SETTLE_LIMIT;
        loop {
            match cluster.settle(EXPLAIN_INTERVAL).await {
                Err(_) if Instant::now() < end => {}
                settled => return settled,
            }
            let (_, explained) = cluster.ctl(&["explain"]).await?;
            if let Some(mut words) = advice::after_interrupted_rewind(&explained)
                && run.reinits < cluster.members().len()
            {
                words.push("--force");
                cluster.ctl_ok(&words).await?;
                run.reinits += 1;
                end = Instant::now() + SETTLE_LIMIT;
            }
        }
    }

    fn blank(&self, stage: &Stage<'_>) -> Run {
        let what: Vec<&str> = self.rows.iter().map(|(_, row)| row.what).collect();
        let limit = self.rows.first().and_then(|(_, row)| {
            let [synchronous, asynchronous] = row.limit;
            if stage.is_async {
                asynchronous
            } else {
                synchronous
            }
        });
        Run {
            row: self.name(),
            what: what.join("; "),
            faults: self.rows.len(),
            random: self.random,
            limit_ms: if self.random { None } else { limit },
            ..Run::default()
        }
    }

    /// Waits until the load is back after the last fault. Without load the run proves nothing; then it returns the
    /// reason.
    async fn settle_load(&self, stage: &Stage<'_>, before: &Settled) -> Option<String> {
        let mut found = stage.load.too_little(before);
        for _ in 0..5 {
            found.as_ref()?;
            tokio::time::sleep(Duration::from_secs(1)).await;
            found = stage.load.too_little(before);
        }
        found
    }

    /// For a single fault, injects its preparatory fault ([`Row::before`]). If the fault removes the leader, also reads
    /// the agents' forecast of whether a failover will succeed. With several faults that forecast would be outdated.
    async fn prepare(
        &self,
        stage: &Stage<'_>,
        held: &mut Held,
        now: &Settled,
    ) -> Result<Option<Forecast>> {
        let [(_, row)] = self.rows.as_slice() else {
            return Ok(None);
        };
        if let Some(trouble) = row.before {
            let mut scene = Fixture {
                cluster: stage.cluster,
                network: stage.network,
                now,
                held,
            };
            trouble.inject(&mut scene).await?;
            tokio::time::sleep(ADAPTING).await;
        }
        if !row.removes_leader() || stage.cluster.binaries().is_patroni() {
            return Ok(None);
        }
        Forecast::read(stage.cluster, now.leader).await.map(Some)
    }

    /// Injects the faults. The first one may cause a failover, and then the next one hits the new leader, or nothing at
    /// all.
    async fn inject(&self, stage: &Stage<'_>, held: &mut Held, before: &Settled, run: &mut Run) {
        for (number, (pause, row)) in self.rows.iter().enumerate() {
            tokio::time::sleep(*pause).await;
            let now = if number == 0 {
                before.clone()
            } else {
                roles(stage, before).await
            };
            let mut scene = Fixture {
                cluster: stage.cluster,
                network: stage.network,
                now: &now,
                held,
            };
            if let Err(error) = row.trouble.inject(&mut scene).await {
                let text = format!("{} had no effect: {error:#}", row.name);
                println!("    {}", text.lines().next().unwrap_or_default());
                if number == 0 {
                    run.inconclusive.get_or_insert(text);
                }
            }
        }
    }

    /// The fault, if there is only one.
    fn only(&self) -> Option<Trouble> {
        match self.rows.as_slice() {
            [(_, row)] => Some(row.trouble),
            _ => None,
        }
    }

    fn fenced(&self) -> bool {
        !self.random && matches!(self.rows.as_slice(), [(_, row)] if row.fenced)
    }

    /// Whether the fault suspends backends with SIGSTOP. They cannot write then, and exit as soon as they are resumed.
    /// The guardian can kill them earlier only with a PID namespace.
    fn stops_backends(&self) -> bool {
        self.only() == Some(Trouble::Process(ProcessFault::NodeFrozen(Who::Primary)))
    }

    /// Checks whether there was a failover, or none, as the fault demands.
    fn judge(&self, before: &Settled, after: &Settled, run: &mut Run) {
        run.promotions = after.timeline.saturating_sub(before.timeline);
        let moved = after.leader != before.leader;
        let ([(_, row)], false) = (self.rows.as_slice(), self.random) else {
            return;
        };
        match row.expect {
            Expect::Failover if !moved => {
                run.inconclusive = Some("the expected failover did not happen".to_owned());
            }
            Expect::Nothing if moved || run.promotions > 0 => {
                run.wrong.push("an unnecessary failover".to_owned());
            }
            _ => {}
        }
        // Faults with `Expect::Either` may contain several crashes, and each of them may cause a promotion.
        if run.promotions > 1 && row.expect != Expect::Either {
            run.wrong
                .push(format!("{} promotions for one fault", run.promotions));
        }
    }
}

/// Waits until the cluster is healthy, and counts the members that are cloned meanwhile.
async fn recover_unaided(cluster: &Cluster, limit: Duration, run: &mut Run) -> Result<Settled> {
    let logged: Vec<usize> = cluster.members().iter().map(Member::log_bytes).collect();
    // A standby whose WAL is gone reports that it streams for a moment at each attempt.
    let settled = cluster.steady(REST, limit).await;
    for (member, from) in cluster.members().iter().zip(logged) {
        run.reinits += usize::from(member.log_since(from).contains("pg_basebackup done"));
    }
    match settled {
        Ok(settled) => Ok(settled),
        Err(error) => {
            let (_, explained) = cluster.ctl(&["explain"]).await?;
            bail!("the cluster needs an operator: {error:#}\n{explained}")
        }
    }
}

/// Checks whether a failover happened as the agents had forecast. The fault began at `from`, and must still be active.
async fn check_forecast(stage: &Stage<'_>, old: usize, from: Instant, run: &mut Run) {
    let Some(forecast) = &mut run.forecast else {
        return;
    };
    let mut moved = stage.load.last_primary().is_some_and(|last| last != old);
    for (index, member) in stage.cluster.members().iter().enumerate() {
        moved = moved || (index != old && member.check("/leader").await == Some(200));
    }
    forecast.took_over = (moved || from.elapsed() >= DECIDED_AFTER).then_some(moved);
    run.wrong.extend(forecast.wrong());
}

/// The roles while a fault lasts. The cluster is seldom healthy then, so the leader is the member that has acknowledged
/// a row last.
async fn roles(stage: &Stage<'_>, before: &Settled) -> Settled {
    if let Ok(now) = stage.cluster.look().await {
        return now;
    }
    let leader = stage.load.last_primary().unwrap_or(before.leader);
    let mut now = Settled {
        leader,
        ..before.clone()
    };
    now.synchronous.retain(|member| *member != leader);
    now.replicas.retain(|member| *member != leader);
    if leader != before.leader {
        now.replicas.push(before.leader);
    }
    now
}

/// Measures how long the agent takes to respond.
async fn answers(cluster: &Cluster, member: usize) -> Result<Duration> {
    let from = Instant::now();
    let member = cluster.member(member)?;
    wait::until("the restarted agent to respond", BACK_LIMIT, || async {
        let status = member.status().await;
        status.map(|_| ()).ok_or("no response".to_owned())
    })
    .await
    .context("agent-kill")?;
    Ok(from.elapsed())
}

/// How many milliseconds after its lease expired the old primary's last process exited.
async fn fencing_delay(death: &DeathWatch, deadline: Option<Duration>) -> Option<f64> {
    let deadline = deadline?;
    let grace = Duration::from_secs(3);
    while death.died().is_none() && boot_time() < deadline + grace {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Some((death.died()?.as_secs_f64() - deadline.as_secs_f64()) * 1e3)
}
