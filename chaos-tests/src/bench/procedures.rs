//! What `gardenctl upgrade` and `gardenctl restore` add to the time of the programs that they run.

use super::Figures;
use crate::pgbench::{Noticed, Pgbench};
use crate::pgbouncer::{self, PgBouncer};
use crate::procedures::{self, Layout, whole};
use crate::{Builder, Cluster};
use anyhow::{Context, Result};
use std::time::Instant;

/// The number that follows `mark` in a command's output.
pub(super) fn number_after(printed: &str, mark: &str) -> Result<f64> {
    let word = printed
        .split_once(mark)
        .and_then(|(_, rest)| rest.split(' ').next());
    word.and_then(|word| word.parse().ok())
        .with_context(|| format!("no {mark:?} in {printed}"))
}

pub(super) async fn clients(cluster: &Cluster) -> Result<(PgBouncer, Pgbench)> {
    let bouncer = PgBouncer::start(cluster, 0).await?;
    pgbouncer::register(cluster, &[&bouncer]).await?;
    let clients = Pgbench::new(cluster, bouncer.port).await?;
    Ok((bouncer, clients))
}

pub(super) fn note(figures: &mut Figures, what: &str, noticed: &Noticed) {
    figures.note(&format!("{what}: pause, s"), noticed.pause.as_secs_f64());
    figures.note(
        &format!("{what}: client errors"),
        noticed.errors.len() as f64,
    );
}

/// Each round upgrades twice: without and with the wait for a standby.
pub(super) async fn upgrade(builder: Builder, rounds: usize, figures: &mut Figures) -> Result<()> {
    let cluster = procedures::upgradable(builder, Layout::Packaged).await?;
    let (_bouncer, clients) = clients(&cluster).await?;
    for choice in ["--write-without-standby", "--wait-for-standby"].repeat(rounds) {
        whole(&cluster).await?;
        let (printed, noticed) = clients
            .during(cluster.ctl_ok(&["upgrade", "--to", "18", "--force", choice]))
            .await?;
        let what = format!("upgrade {choice}");
        note(figures, &what, &noticed);
        figures.note(
            &format!("{what}: pause beyond pg_upgrade, s"),
            noticed.pause.as_secs_f64() - number_after(&printed, "pg_upgrade took ")?,
        );
        procedures::amcheck(&cluster).await?;
        cluster.ctl_ok(&["upgrade", "--back", "--force"]).await?;
        cluster.ctl_ok(&["upgrade", "--finish", "--force"]).await?;
    }
    Ok(())
}

pub(super) async fn restore(builder: Builder, rounds: usize, figures: &mut Figures) -> Result<()> {
    let cluster = procedures::restorable(builder).await?;
    let (_bouncer, clients) = clients(&cluster).await?;
    whole(&cluster)
        .await?
        .sql("CREATE TABLE orders AS SELECT generate_series(1, 100000)")
        .await?;
    for _ in 0..rounds {
        let leader = whole(&cluster).await?;
        let restore = async {
            let time = leader.sql("SELECT now()").await?;
            leader.sql("DROP TABLE orders").await?;
            let (began, command) = (Instant::now(), ["restore", "--to", &time, "--force"]);
            let is_back = async {
                leader
                    .sql_until(
                        "SELECT count(*) FROM orders WHERE NOT pg_is_in_recovery()",
                        "100000",
                    )
                    .await?;
                Ok(began.elapsed())
            };
            let (printed, back) = tokio::try_join!(cluster.ctl_ok(&command), is_back)?;
            let own = number_after(&printed, "recovery took ")?;
            Ok([
                own,
                back.as_secs_f64() - own,
                began.elapsed().as_secs_f64() - own,
            ])
        };
        let ([own, back, all], noticed) = clients.during(restore).await?;
        note(figures, "restore", &noticed);
        figures.note("restore: pgBackRest and recovery, s", own);
        figures.note("restore: beyond that until the table is back, s", back);
        figures.note("restore: beyond that until all standbys stream, s", all);
        cluster.ctl_ok(&["restore", "--finish", "--force"]).await?;
    }
    Ok(())
}
