//! Messages that operators and alerts look for in the log.

use super::standbys;
use anyhow::Result;
use chaos_tests::patroni_parity::situation::{Seen, Situation};
use chaos_tests::patroni_parity::stage::{Stage, said};
use chaos_tests::{Fault, Settled};
use std::time::Duration;

pub const SITUATIONS: &[Situation] = &[
    Situation {
        name: "nothing happens for 20 s",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(quiet(stage, before, seen)),
    },
    Situation {
        name: "etcd is away for 25 s",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(without_etcd(stage, before, seen)),
    },
];

/// Observes the log of an idle cluster for ten cycles.
async fn quiet(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let (a, _) = standbys(before)?;
    let both = [("leader", before.leader), ("standby", a)];
    let mut marks = Vec::new();
    for (_, index) in both {
        marks.push(stage.member(index)?.log_bytes());
    }
    tokio::time::sleep(Duration::from_secs(20)).await;
    for ((role, index), mark) in both.into_iter().zip(marks) {
        let log = said(stage.member(index)?, mark);
        let signs = log
            .iter()
            .filter(|line| line.contains("no action. I am"))
            .count();
        seen.tell(&format!("signs of life of the {role}"), signs);
        seen.demand(
            signs >= 5,
            format!("the {role}'s log is silent, as if its agent were dead"),
        );
        let all = said(stage.member(index)?, 0);
        let owner = all.iter().any(|line| line.contains("Lock owner: "));
        seen.tell(
            &format!("the {role} names the lock's owner"),
            if owner { "yes" } else { "no" },
        );
    }
    Ok(())
}

const WORDS: &[&str] = &["DCS is not accessible", "etcd is not accessible"];

async fn without_etcd(stage: &Stage, before: &Settled, seen: &mut Seen) -> Result<()> {
    let (a, _) = standbys(before)?;
    let both = [("leader", before.leader), ("standby", a)];
    let mut marks = Vec::new();
    for (_, index) in both {
        marks.push(stage.member(index)?.log_bytes());
    }
    Fault::FreezeEtcd.inject(&stage.cluster)?;
    tokio::time::sleep(Duration::from_secs(25)).await;
    for ((role, index), mark) in both.into_iter().zip(marks) {
        let log = said(stage.member(index)?, mark);
        let told = log
            .iter()
            .find(|line| WORDS.iter().any(|word| line.contains(word)));
        seen.tell(
            &format!("the {role}'s log says"),
            told.map_or("nothing of it", |line| line.get(24..).unwrap_or_default()),
        );
    }
    Fault::ThawEtcd.inject(&stage.cluster)
}
