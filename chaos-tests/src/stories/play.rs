//! Runs a story on one cluster, and measures what its clients saw.

use super::conditions::Imposed;
use super::lasting::Suffered;
use super::operator::Repair;
use super::stage::{Cast, POLL, Stage};
use super::story::{Act, Story};
use super::{events, promises};
use crate::exclusivity::{self, Delivery, DirectAck, Probes, boot_time};
use crate::{Binaries, Ledger, checker};
use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

/// How often each member gets a row.
const PACE: Duration = Duration::from_millis(200);

/// How long a fault lasts if writes do not resume: the default `ttl` and `loop_wait`, and a promotion.
pub(super) const UNATTENDED: Duration = Duration::from_secs(45);

/// How long it lasts if writes are due meanwhile (L11).
const DUE: Duration = Duration::from_secs(90);

/// How long a cluster gets to become healthy once all faults are repaired.
pub(super) const RECOVERY_LIMIT: Duration = Duration::from_secs(75);

/// Writes count as resumed after so many rows.
const ROWS_IN_A_ROW: usize = 10;

/// A shorter time between two rows is no outage.
const GAP_MIN: Duration = Duration::from_secs(1);

/// What the clients and the operator saw during one act.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// Acknowledged rows that the last primary lacks. Zero if no server takes writes.
    pub lost: usize,
    /// Whether two servers have acknowledged rows at the same time.
    pub two_writers: bool,
    /// The time without writes, in seconds.
    pub outage: f64,
    /// The part of that time after the end of the last event.
    pub outage_afterwards: f64,
    /// Whether writes were due, and have not returned. The story ends there.
    pub is_overdue: bool,
    /// The response to a request that has failed.
    pub refused: Option<String>,
    /// What was still wrong when all faults had been repaired. The story ends there.
    pub needs_operator: Option<String>,
    /// What the operator of garden-agent has done then.
    pub repair: Option<Repair>,
    /// Whether the primary has stopped, although no event has stopped it.
    pub restarted: bool,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} rows lost, {:.1} s without writes",
            self.lost, self.outage
        )?;
        if self.two_writers {
            f.write_str(", two writers")?;
        }
        if self.is_overdue {
            f.write_str(", writes overdue")?;
        }
        if let Some(response) = &self.refused {
            write!(f, ", request failed ({response})")?;
        }
        if self.restarted {
            f.write_str(", primary restarted")?;
        }
        if let Some(why) = &self.needs_operator {
            write!(f, ", needs an operator ({why})")?;
        }
        if let Some(Repair { commands, lost, .. }) = &self.repair {
            write!(f, ", who ran {commands:?} and lost {lost} rows")?;
        }
        Ok(())
    }
}

/// Runs the story, and returns the outcome of each act that was reached. The agents' logs are copied into `logs`. The
/// process must have its own network and mount namespaces.
///
/// # Errors
/// When the cluster does not start, or a step cannot be carried out.
pub async fn play(story: &Story, binaries: Binaries, logs: Option<&Path>) -> Result<Vec<Outcome>> {
    crate::session::reconnect_slowly();
    let stage = Stage::start(story, binaries).await;
    let stage = stage.inspect_err(|_| eprint!("{}", crate::cluster::last_words()))?;
    let outcomes = all_acts(&stage, story).await;
    if let Some(dir) = logs {
        std::fs::create_dir_all(dir)?;
        for member in stage.cluster.members() {
            let name = &member.name;
            std::fs::copy(member.log(), dir.join(format!("{name}.log")))?;
            if let Ok(log) = std::fs::read(member.dir.join("log/postgresql.log")) {
                std::fs::write(dir.join(format!("{name}.postgresql.log")), log)?;
            }
        }
    }
    outcomes
}

async fn all_acts(stage: &Stage, story: &Story) -> Result<Vec<Outcome>> {
    let (mut outcomes, mut rows) = (Vec::new(), Rows::default());
    let mut suffered = Suffered::default();
    for act in &story.acts {
        let mut outcome = one_act(stage, act, &mut rows, &mut suffered).await?;
        let is_stuck = outcome.needs_operator.is_some() || outcome.is_overdue;
        if is_stuck && !outcome.is_overdue && !stage.cluster.binaries().is_patroni() {
            outcome.repair = Some(repair(stage, &mut rows, &mut suffered).await?);
        }
        outcomes.push(outcome);
        if is_stuck {
            break;
        }
    }
    Ok(outcomes)
}

async fn repair(stage: &Stage, rows: &mut Rows, suffered: &mut Suffered) -> Result<Repair> {
    let mut repair = Repair::default();
    if !suffered.end(stage)? || stage.healthy(RECOVERY_LIMIT).await.is_err() {
        repair = Repair::of(stage).await;
    }
    let probes = rows.connect(stage);
    let primary = writer(stage, &probes, UNATTENDED).await;
    rows.disconnect(probes).await;
    match primary {
        Some(index) => repair.lost = rows.newly_lost(stage, index).await?,
        None => repair.failure = repair.failure.or(Some("no commit returns".into())),
    }
    Ok(repair)
}

/// The rows of all acts so far.
#[derive(Default)]
struct Rows {
    ledgers: Vec<Ledger>,
    lost: usize,
    next_writer: i32,
}

impl Rows {
    fn connect(&mut self, stage: &Stage) -> Probes {
        // More numbers than the largest cluster has sessions.
        self.next_writer += 100;
        Probes::paced(&stage.cluster, self.next_writer, PACE)
    }

    async fn disconnect(&mut self, probes: Probes) -> Vec<DirectAck> {
        let (acks, ledgers) = probes.stop().await;
        self.ledgers.extend(ledgers);
        acks
    }

    /// How many more rows this primary lacks than the previous one did.
    async fn newly_lost(&mut self, stage: &Stage, primary: usize) -> Result<usize> {
        let before = self.lost;
        self.lost = checker::missing(stage.member(primary)?.postgres_port, &self.ledgers).await?;
        Ok(self.lost.saturating_sub(before))
    }
}

async fn one_act(
    stage: &Stage,
    act: &Act,
    rows: &mut Rows,
    suffered: &mut Suffered,
) -> Result<Outcome> {
    let mut cast = Cast::of(&stage.healthy(RECOVERY_LIMIT).await?)?;
    let first = rows.connect(stage);
    ensure!(
        writer(stage, &first, UNATTENDED).await.is_some(),
        "no writes before `{act}`"
    );
    let began = boot_time();
    if suffered.begin(stage, cast).await?
        && stage
            .story
            .lasting
            .iter()
            .any(|one| one.disables_a_member())
    {
        cast = Cast::of(&stage.healthy(RECOVERY_LIMIT).await?)?;
    }
    let postmaster = stage.member(cast.leader)?.postmaster();
    let imposed = Imposed::all(stage, cast, &act.conditions).await?;
    let refused = events::happen(stage, cast, act).await?;
    let happened = boot_time();
    let is_due = promises::writes_are_due_meanwhile(&stage.story, act);
    let meanwhile = writer(stage, &first, if is_due { DUE } else { UNATTENDED }).await;
    imposed.lift(stage).await?;
    // A session with a machine that was off may still wait for a retransmission.
    let second = rows.connect(stage);
    let mut acks = rows.disconnect(first).await;
    let health = stage.healthy(RECOVERY_LIMIT).await;
    let mut needs_operator = health.err().map(|error| format!("{error:#}"));
    let primary = writer(stage, &second, UNATTENDED).await;
    let ended = boot_time();
    acks.extend(rows.disconnect(second).await);
    let mut lost = 0;
    match primary {
        Some(index) => lost = rows.newly_lost(stage, index).await?,
        None => needs_operator = needs_operator.or(Some("no commit returns".into())),
    }
    let had_to_stop = act.steps.iter().any(|step| step.event.stops_primary());
    Ok(Outcome {
        lost,
        restarted: !had_to_stop && stage.member(cast.leader)?.postmaster() != postmaster,
        repair: None,
        two_writers: !exclusivity::overlap(&acks, Delivery::Late).is_zero()
            || !exclusivity::shared_timelines(&acks).is_empty(),
        outage: outage(&acks, began, ended).as_secs_f64(),
        outage_afterwards: outage(&acks, happened, ended).as_secs_f64(),
        is_overdue: (is_due && meanwhile.is_none())
            || (primary.is_none() && promises::writes_are_due(&stage.story, act)),
        refused,
        needs_operator,
    })
}

/// Waits for a member that acknowledges rows; `None` after the limit.
async fn writer(stage: &Stage, probes: &Probes, limit: Duration) -> Option<usize> {
    let since = boot_time();
    while boot_time() < since + limit {
        sleep(POLL / 2).await;
        let writes = |index: &usize| probes.acked_since(*index, since) >= ROWS_IN_A_ROW;
        if let Some(index) = stage.all().into_iter().find(writes) {
            return Some(index);
        }
    }
    None
}

fn outage(acks: &[DirectAck], began: Duration, ended: Duration) -> Duration {
    let mut times: Vec<Duration> = acks.iter().map(|ack| ack.at.clamp(began, ended)).collect();
    times.extend([began, ended]);
    times.sort_unstable();
    let gaps = times.iter().zip(times.iter().skip(1));
    gaps.map(|(one, next)| next.saturating_sub(*one))
        .filter(|gap| *gap > GAP_MIN)
        .sum()
}
