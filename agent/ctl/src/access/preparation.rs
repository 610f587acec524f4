//! The slow parts of a stop that `gardenctl` orders, done while clients still work. A shutdown waits for the archiver,
//! and writes all dirty buffers. The checkpoints end by the same rule as an agent's preparation.

use crate::access::cluster::Chosen;
use crate::access::progress::Progress;
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::access::wait::{self, Check, Site, number};
use crate::error::{CtlResult, chain, says};
use crate::output::console;
use crate::say;
use futures_util::future::join_all;
use hyper::Method;
use proto::core::seen::Checkpoints;
use proto::dcs::MemberRecord;
use serde_json::Value;
use std::time::{Duration, Instant};

/// How long the archive's backlog may fail to shrink before a restart begins anyway.
const RESTART_LIMIT: Duration = Duration::from_secs(30);

/// The preparation of one stop.
pub struct Preparation<'a> {
    /// The cluster whose primary stops.
    pub site: Site<'a>,
    /// The standbys that stop while clients wait, too.
    pub standbys: Vec<Chosen<'a>>,
    /// How long the archive's backlog may fail to shrink.
    pub limit: Duration,
    /// The stop repairs the cluster, so a broken primary or archive only causes a warning.
    pub is_repair: bool,
}

impl Preparation<'_> {
    /// Lets the archive catch up, and runs checkpoints until another one would hardly shorten the shutdown.
    ///
    /// # Errors
    /// When the archive does not catch up or the primary's checkpoint fails, unless the stop is a repair.
    pub async fn run(&self) -> CtlResult<()> {
        let archives = self.passes(await_archiver(self.site, self.limit).await)?;
        let rounds = async {
            // A standby writes its buffers only after it has replayed a new checkpoint.
            self.round(&[]).await?;
            self.rounds(&self.standbys).await
        };
        let checkpoints = self.passes(rounds.await)?;
        // Each checkpoint causes full-page writes, which the archive has to take.
        if archives {
            self.passes(await_archiver(self.site, self.limit).await)?;
        }
        // The primary has collected dirty buffers while it waited for the standbys and the archive.
        if checkpoints {
            self.passes(self.rounds(&[]).await)?;
        }
        Ok(())
    }

    /// Whether a step has succeeded.
    fn passes(&self, step: CtlResult<()>) -> CtlResult<bool> {
        match step {
            Err(err) if self.is_repair => {
                say!("Warning: the stop may take long: {}.", chain(&err));
                Ok(false)
            }
            step => step.map(|()| true),
        }
    }

    async fn rounds(&self, standbys: &[Chosen<'_>]) -> CtlResult<()> {
        let mut rounds = Rounds::default();
        while !rounds.slowest.suffice {
            let (primary, standbys) = self.round(standbys).await?;
            rounds.note(primary, &standbys);
        }
        Ok(())
    }

    /// Runs a checkpoint on the primary and these standbys at once, and returns their durations.
    async fn round(&self, standbys: &[Chosen<'_>]) -> CtlResult<(Duration, Vec<Duration>)> {
        let Site { session, cluster } = self.site;
        let Some(leader) = cluster.leader_member() else {
            return Ok(Default::default());
        };
        let all = async {
            tokio::join!(
                self.checkpoint(leader),
                join_all(standbys.iter().map(|one| self.checkpoint(*one)))
            )
        };
        let progress = Progress::start(format!("checkpoint on {}", leader.0));
        let (primary, standbys) = progress.during(session, &[], all).await;
        // A standby's failure only makes its own shutdown longer.
        let standbys = standbys.into_iter().map(Result::unwrap_or_default);
        Ok((primary?, standbys.collect()))
    }

    async fn checkpoint(&self, (name, record): Chosen<'_>) -> CtlResult<Duration> {
        let (session, began) = (self.site.session, Instant::now());
        let request = session.demand(name, record, Method::POST, "garden/checkpoint", None);
        match request.await?.status {
            status if status.is_success() => Ok(began.elapsed()),
            status => says(
                format!(
                    "{name} has not run the checkpoint (status {})",
                    status.as_u16()
                ),
                "check the log of its agent, and that it has the version of this program",
            ),
        }
    }
}

/// Decides when the checkpoints of several members suffice.
#[derive(Default)]
struct Rounds {
    /// The durations of the slowest member, during which all members collect dirty buffers.
    slowest: Checkpoints,
    /// The longest duration of each standby.
    longest: Vec<Duration>,
}

impl Rounds {
    fn note(&mut self, primary: Duration, standbys: &[Duration]) {
        self.longest.resize(standbys.len(), Duration::ZERO);
        for (took, longest) in standbys.iter().zip(&mut self.longest) {
            // This standby has only now replayed a checkpoint, so a long round is no stagnation. Each
            // such exception doubles the threshold, so the rounds end.
            if *took > *longest * 2 {
                self.slowest = Checkpoints::default();
            }
            *longest = (*longest).max(*took);
        }
        self.slowest
            .note(standbys.iter().copied().fold(primary, Duration::max));
    }
}

/// Waits for as long as the archive's backlog on the primary shrinks.
///
/// # Errors
/// When the backlog has not shrunk for `limit`.
pub async fn await_archiver(site: Site<'_>, limit: Duration) -> CtlResult<()> {
    let report = async || Ok(site.leader("garden/archiver").await?.1);
    until_archived(report, limit, |text| say!("{text}")).await
}

/// The same before a restart of the leader, which needs no etcd and may be the remedy for a stalled archiver. So this
/// only warns, and delays the restart by [`RESTART_LIMIT`] at worst. Scripts read the standard output of `restart`.
pub async fn await_archiver_of(session: &Session, leader: &MemberRecord) {
    let endpoint = Some("garden/archiver");
    let report = async || {
        let request = session.request(leader, Method::GET, endpoint, None, QUESTION_LIMIT);
        // The restart itself reports an agent that does not respond.
        let response = request.await.ok();
        Ok(response
            .and_then(|response| response.json().ok())
            .unwrap_or_default())
    };
    if let Err(err) = until_archived(report, RESTART_LIMIT, console::note).await {
        console::note(&format!("the restart may take long: {}", chain(&err)));
    }
}

async fn until_archived(
    report: impl AsyncFn() -> Check<Value>,
    limit: Duration,
    print: fn(&str),
) -> CtlResult<()> {
    let mut fewest = u64::MAX;
    // A busy primary often has one file in progress.
    while fewest > 1 {
        let has_shrunk = async || {
            // An older agent does not report the number.
            match number(&report().await?, "/awaited_files").unwrap_or(0) {
                files if files < fewest => Ok(files),
                files => Err(format!("{files} WAL files wait")),
            }
        };
        let files = wait::until(limit, has_shrunk).await.or_else(|why| {
            says(
                format!("the archive does not catch up: {why}"),
                "check archive_command, or wait for less load",
            )
        })?;
        if std::mem::replace(&mut fewest, files) == u64::MAX && files > 1 {
            print(&format!("Waiting until {files} WAL files are archived."));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of rounds that run, if the primary and a standby take these seconds.
    fn rounds(durations: &[(f64, f64)]) -> Option<usize> {
        let mut rounds = Rounds::default();
        let last = durations.iter().position(|&(primary, standby)| {
            rounds.note(
                Duration::from_secs_f64(primary),
                &[Duration::from_secs_f64(standby)],
            );
            rounds.slowest.suffice
        });
        Some(last? + 1)
    }

    #[test]
    fn a_standby_that_writes_its_buffers_later_does_not_end_the_rounds() {
        let one_round_later = [(27., 7.), (7., 26.), (7., 7.), (2., 2.), (0.4, 0.4)];
        assert_eq!(rounds(&one_round_later), Some(5));
        let two_rounds_later = [(27., 0.1), (7., 0.1), (2., 27.), (7., 7.), (0.4, 0.4)];
        assert_eq!(rounds(&two_rounds_later), Some(5));
    }

    #[test]
    fn the_rounds_end_when_clients_are_faster_than_a_disk() {
        assert_eq!(rounds(&[(27., 27.); 9]), Some(2));
        assert_eq!(rounds(&[(7., 27.); 9]), Some(2));
        assert_eq!(rounds(&[(27., 0.1); 9]), Some(2));
    }
}
