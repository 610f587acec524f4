//! Creates situations that operators find difficult, with the released Patroni and with garden-agent, and prints what
//! an operator sees in one table. Each situation defines what everybody would call broken. Garden-agent must not be
//! broken.
//!
//! Without `GARDEN_LONG`, only a few important and quick situations are tried. `SITUATION='one|other'` selects those
//! whose names contain one of these texts.

mod elections;
mod hiccups;
mod logs;
mod requests;
mod servers;
mod states;

use anyhow::{Context, Result, ensure};
use chaos_tests::patroni_parity::situation::{self, Situation};
use chaos_tests::{Binaries, Settled, cluster, cluster_test};
use std::time::Duration;

/// Time limit for a cluster to get a new leader. Leases are 20 s here.
const LEADERLESS: Duration = Duration::from_secs(40);

#[test]
fn operators_see_the_same_as_with_patroni_or_the_difference_is_explained() {
    let all = [
        elections::SITUATIONS,
        requests::SITUATIONS,
        servers::SITUATIONS,
        states::SITUATIONS,
        hiccups::SITUATIONS,
        logs::SITUATIONS,
    ];
    let chosen: Vec<&Situation> = all
        .into_iter()
        .flatten()
        .filter(|one| wanted(one))
        .collect();
    cluster_test("situations", async {
        let theirs = situation::play(&Binaries::find()?.all_patroni()?, &chosen).await?;
        // Drop the logs of Patroni's clusters, so that only our logs are shown after a failure.
        let _theirs = cluster::last_words();
        let ours = situation::play(&Binaries::find()?, &chosen).await?;
        let broken = situation::print(&chosen, &theirs, &ours);
        ensure!(broken.is_empty(), "{}", broken.join("\n"));
        Ok(())
    });
}

fn wanted(one: &Situation) -> bool {
    match std::env::var("SITUATION") {
        Ok(texts) => texts.split('|').any(|text| one.name.contains(text)),
        Err(_) => one.always || std::env::var_os("GARDEN_LONG").is_some(),
    }
}

/// The two standbys of a cluster at rest.
fn standbys(before: &Settled) -> Result<(usize, usize)> {
    match before.replicas.as_slice() {
        [first, second] => Ok((*first, *second)),
        other => anyhow::bail!("two standbys, not {other:?}"),
    }
}

/// Name of a member.
fn name(index: usize) -> String {
    format!("node{}", index + 1)
}

/// The standby other than `taken`.
fn third(before: &Settled, taken: usize) -> Result<usize> {
    let mut others = before.replicas.iter().filter(|one| **one != taken);
    others.next().copied().context("another standby")
}
