//! Compares what the status page, `gardenctl timeline` and the log say about a fault with what the clients saw.

use super::load::Load;
use super::record::Run;
use crate::cluster::{Cluster, Settled};
use crate::http;
use anyhow::Result;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The agents tolerate a stall for `garden.patience` (4 s), check for one every 2 s, and the page is up to 2 s old.
const NOTICE: Duration = Duration::from_secs(8);

/// How far `timeline` may be from the clients' pause, in seconds.
const TOLERANCE: f64 = 1.0;

/// Reads the status pages of the standbys until it is dropped.
pub(super) struct Verdicts {
    /// When each page was requested, and its title.
    titles: watch::Sender<Vec<(Instant, String)>>,
    _readers: JoinSet<()>,
    log_bytes: Vec<usize>,
}

impl Verdicts {
    pub(super) fn watch(cluster: &Cluster, before: &Settled) -> Result<Self> {
        let (titles, mut readers) = (watch::Sender::<Vec<_>>::default(), JoinSet::new());
        for index in &before.replicas {
            let (port, titles) = (cluster.member(*index)?.rest_port, titles.clone());
            readers.spawn(async move {
                loop {
                    let asked = Instant::now();
                    let page = http::get(port, "/garden/ui", Duration::from_secs(3)).await;
                    let title = page.ok().and_then(|page| {
                        Some(
                            page.body
                                .split_once("<title>")?
                                .1
                                .split('<')
                                .next()?
                                .to_owned(),
                        )
                    });
                    titles.send_modify(|all| all.extend(title.map(|title| (asked, title))));
                    tokio::time::sleep(Duration::from_millis(fastrand::u64(100..500))).await;
                }
            });
        }
        Ok(Self {
            titles,
            _readers: readers,
            log_bytes: cluster
                .members()
                .iter()
                .map(|member| member.log_bytes())
                .collect(),
        })
    }

    /// Adds each wrong statement to `run`. `successor` is the new leader, if there was exactly one change.
    pub(super) async fn judge(
        self,
        cluster: &Cluster,
        load: &Load,
        successor: Option<usize>,
        run: &mut Run,
    ) -> Result<()> {
        let titles = self.titles.borrow().clone();
        let is_planned = ["switchover", "restart"].contains(&run.row.as_str());
        if let Some((_, title)) = titles
            .iter()
            .find(|(_, title)| is_planned && title.starts_with("Critical"))
        {
            run.wrong
                .push(format!("the page said in a planned change: {title}"));
        }
        // The members cannot know that only the clients are cut off.
        let does_harm = |at: Instant| {
            run.row != "cut-clients" && load.was_stalled(at - NOTICE, at + Duration::from_secs(2))
        };
        if titles
            .iter()
            .any(|(at, title)| title.starts_with("Healthy") && does_harm(*at))
        {
            run.wrong.push(String::from(
                "the page was green while no client could write",
            ));
        }
        let Some(successor) = successor else {
            return Ok(());
        };
        let log = cluster
            .member(successor)?
            .log_since(self.log_bytes[successor]);
        if !begins_with_cause(&log) {
            run.wrong.push(String::from(
                "the log does not say why the leader was given up",
            ));
        }
        let output = cluster.ctl_ok(&["timeline", "--all"]).await?;
        let waited = output
            .split_once("Clients waited about ")
            .and_then(|(_, rest)| rest.split(' ').next()?.parse::<f64>().ok());
        println!(
            "    pages read: {}; pause: {:.1} s, by timeline: {waited:?}",
            titles.len(),
            run.gap_ms / 1e3
        );
        // A suspended postmaster stops only new sessions, whose wait `timeline` reports, and the writers keep theirs.
        let excess_max = if run.row.starts_with("postmaster-stop") {
            f64::MAX
        } else {
            TOLERANCE
        };
        if waited
            .is_none_or(|waited| !(-TOLERANCE..=excess_max).contains(&(waited - run.gap_ms / 1e3)))
        {
            println!("{output}");
            run.wrong
                .push(format!("timeline says that clients waited {waited:?} s"));
        }
        Ok(())
    }
}

/// Whether a successor's log says why the leader was given up before it reports the claim.
fn begins_with_cause(log: &str) -> bool {
    let first = |phrases: [&str; 2]| {
        phrases
            .into_iter()
            .filter_map(|phrase| log.find(phrase))
            .min()
    };
    // A restarted agent has known no leader.
    let cause = first(["is given up: ", " is running as "]);
    let claim = first(["trying to acquire the leader lock", "promoted self"]);
    cause.is_some_and(|cause| claim.is_none_or(|claim| cause < claim))
}
