//! Records whether `gardenctl explain` and the leader's metric predict a successful failover, and compares that with
//! what happens when the leader is lost.

use super::record::Session;
use crate::cluster::Cluster;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::fmt::Write as _;
use std::time::Duration;

/// A member that can take over does so within this time: the longest lease, and a promotion.
pub(super) const DECIDED_AFTER: Duration = Duration::from_secs(25);

/// Whether a member will take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Said {
    /// A member will take over.
    Ready,
    /// No member will take over.
    None,
    /// The program does not know.
    Unknown,
}

/// The forecasts before one fault, and the outcome.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Forecast {
    /// The forecast of `gardenctl explain`.
    pub explain: Said,
    /// The forecast in the metric `garden_failover_ready` of the leader.
    pub metric: Said,
    /// Whether a member took over while the fault lasted; `None` if the fault was too short to show that none does.
    pub took_over: Option<bool>,
}

impl Forecast {
    /// Reads both forecasts.
    ///
    /// # Errors
    /// When a program does not respond, or `explain` prints no forecast.
    pub(super) async fn read(cluster: &Cluster, leader: usize) -> Result<Self> {
        let output = cluster.ctl_ok(&["explain"]).await?;
        let explain = explained(&output).with_context(|| format!("no forecast in: {output}"))?;
        let page = cluster.member(leader)?.ask("GET", "/metrics", None).await?;
        let mut lines = page.body.lines();
        let metric = match lines.find(|line| line.starts_with("garden_failover_ready{")) {
            Some(line) if line.ends_with(" 1") => Said::Ready,
            Some(_) => Said::None,
            None => Said::Unknown,
        };
        Ok(Self {
            explain,
            metric,
            took_over: None,
        })
    }

    fn sources(self) -> [(&'static str, Said); 2] {
        [("explain", self.explain), ("metric", self.metric)]
    }

    /// One sentence for each wrong forecast.
    pub(super) fn wrong(self) -> impl Iterator<Item = String> {
        self.sources()
            .into_iter()
            .filter_map(move |(source, said)| {
                let text = match (said, self.took_over?) {
                    (Said::Ready, false) => "\"ready\", but no member took over",
                    (Said::None, true) => "\"none\", but a member took over",
                    _ => return None,
                };
                Some(format!("the forecast ({source}) was {text}"))
            })
    }
}

fn explained(output: &str) -> Option<Said> {
    let line = output.lines().find(|line| line.starts_with("Failover: "))?;
    let phrases = [
        ("no member can take over", Said::None),
        ("it is not known whether", Said::Unknown),
        ("impossible, because", Said::None),
        ("switched off", Said::None),
        ("no other member", Said::None),
        ("etcd has forgotten", Said::None),
        (" within about ", Said::Ready),
    ];
    let line = line.to_lowercase();
    let mut phrases = phrases.into_iter();
    phrases.find_map(|(phrase, said)| line.contains(phrase).then_some(said))
}

/// The counts of forecasts by outcome, as a table; empty if no forecast was recorded.
pub(super) fn table(sessions: &[Session]) -> String {
    let runs = sessions.iter().flat_map(|session| &session.runs);
    let all: Vec<Forecast> = runs.filter_map(|run| run.forecast).collect();
    if all.is_empty() {
        return String::new();
    }
    let mut text = String::from(
        "\n| source | forecast | a member took over | no member did | fault too short |\n|---|---|---|---|---|\n",
    );
    for source in ["explain", "metric"] {
        for said in [Said::Ready, Said::None, Said::Unknown] {
            let count = |outcome: Option<bool>| {
                let alike = all.iter().filter(|one| one.took_over == outcome);
                alike
                    .filter(|one| one.sources().contains(&(source, said)))
                    .count()
            };
            let [yes, no, short] = [Some(true), Some(false), None].map(count);
            let _ = writeln!(text, "| {source} | {said:?} | {yes} | {no} | {short} |");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_forecast_that_the_outcome_contradicts_is_wrong() {
        for (explain, metric, took_over, wrong) in [
            (Said::Ready, Said::Ready, Some(true), 0),
            (Said::Ready, Said::Ready, Some(false), 2),
            (Said::Ready, Said::None, Some(true), 1),
            (Said::None, Said::Unknown, Some(false), 0),
            (Said::Ready, Said::None, None, 0),
        ] {
            let forecast = Forecast {
                explain,
                metric,
                took_over,
            };
            assert_eq!(forecast.wrong().count(), wrong, "{forecast:?}");
        }
    }
}
