//! Situations in which an operator may find a cluster. Each is written once, and created with Patroni and with
//! garden-agent.

use super::stage::{Stage, seconds};
use crate::binaries::Binaries;
use crate::cluster::Settled;
use anyhow::Result;
use std::fmt;
use std::pin::Pin;
use std::time::{Duration, Instant};

/// The steps of a situation. The cluster is healthy before them, and is repaired afterwards.
pub type Course = for<'a> fn(
    &'a Stage,
    &'a Settled,
    &'a mut Seen,
) -> Pin<Box<dyn Future<Output = Result<()>> + 'a>>;

/// One situation.
pub struct Situation {
    /// What has happened, as an operator would say it.
    pub name: &'static str,
    /// Why garden-agent intentionally behaves differently; empty if it does not.
    pub differs: &'static str,
    /// Whether the situation is part of every run. The others need `GARDEN_LONG`.
    pub always: bool,
    /// The steps.
    pub course: Course,
}

impl fmt::Debug for Situation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// What an operator sees with one program.
#[derive(Debug, Default)]
pub struct Seen {
    lines: Vec<(String, String)>,
    broken: Vec<String>,
}

impl Seen {
    /// Notes one observation.
    pub fn tell(&mut self, what: &str, found: impl fmt::Display) {
        self.lines.push((what.to_owned(), found.to_string()));
    }

    /// Records a failure unless the condition holds. Only for conditions without which the cluster is clearly broken.
    pub fn demand(&mut self, holds: bool, otherwise: impl fmt::Display) {
        if !holds {
            self.broken.push(otherwise.to_string());
        }
    }

    fn value(&self, what: &str) -> &str {
        let mut lines = self.lines.iter();
        lines
            .find(|(name, _)| name == what)
            .map_or("", |(_, found)| found)
    }
}

/// Creates these situations one after the other, on a cluster of one program. A cluster that does not recover from one
/// is replaced.
///
/// # Errors
/// When no cluster starts.
pub async fn play(binaries: &Binaries, chosen: &[&Situation]) -> Result<Vec<Seen>> {
    let mut stage: Option<Stage> = None;
    let mut all = Vec::new();
    for situation in chosen {
        let now = match stage.take() {
            Some(stage) => stage,
            None => Stage::start(binaries.clone()).await?,
        };
        let before = now.rest().await?;
        println!("{}: {before:?}", situation.name);
        let (mut seen, from) = (Seen::default(), Instant::now());
        if let Err(error) = (situation.course)(&now, &before, &mut seen).await {
            seen.demand(false, format!("{error:#}"));
        }
        finish(&now, from, &mut seen).await?;
        let healed = now.heal().await;
        match healed.and(now.rest().await) {
            Ok(_) => stage = Some(now),
            Err(error) => seen.demand(false, format!("the cluster does not recover: {error:#}")),
        }
        println!("  {seen:?}");
        all.push(seen);
    }
    Ok(all)
}

/// Records the observations that all situations share.
async fn finish(stage: &Stage, from: Instant, seen: &mut Seen) -> Result<()> {
    let gap = stage.writer.ledger().gap(from, Instant::now());
    if gap > Duration::from_secs(1) {
        seen.tell("no writes for", seconds(gap));
    }
    if let Some(request) = stage.request_left().await? {
        seen.tell("left in /failover", &request);
        seen.demand(
            false,
            format!("the request is still there, and may be carried out any time: {request}"),
        );
    }
    Ok(())
}

/// Prints the observations of both programs for each situation. Returns the problems of garden-agent.
pub fn print(chosen: &[&Situation], theirs: &[Seen], ours: &[Seen]) -> Vec<String> {
    let mut broken = Vec::new();
    let none = Seen::default();
    println!("\n{:<46} {:<58} garden-agent", "", "Patroni");
    for (index, situation) in chosen.iter().enumerate() {
        let theirs = theirs.get(index).unwrap_or(&none);
        let ours = ours.get(index).unwrap_or(&none);
        println!("\n{}", situation.name);
        let mut names: Vec<&str> = Vec::new();
        for (name, _) in ours.lines.iter().chain(&theirs.lines) {
            if !names.contains(&name.as_str()) {
                names.push(name);
            }
        }
        for name in names {
            let values = (theirs.value(name), ours.value(name));
            println!("  {name:<44} {:<58} {}", values.0, values.1);
        }
        if !situation.differs.is_empty() {
            println!("  differs: {}", situation.differs);
        }
        for (program, seen) in [("Patroni", theirs), ("garden-agent", ours)] {
            for one in &seen.broken {
                println!("  {program} BROKEN: {one}");
            }
        }
        let names = ours.broken.iter();
        broken.extend(names.map(|one| format!("{}: {one}", situation.name)));
    }
    broken
}
