//! The floor: this program drives PostgreSQL itself, knows of each fault at once, and never commits without a standby.

use super::load::{Database, execute};
use super::{Figures, note};
use crate::member::Member;
use crate::steps::{REST, SETTLE_LIMIT};
use crate::template::SCOPE;
use crate::workload::Writer;
use anyhow::{Result, bail};
use std::io::Write;
use std::time::{Duration, Instant};

/// Ends the agents, and leaves the cluster without its last primary.
pub async fn measure(database: &Database<'_>, rounds: usize, figures: &mut Figures) -> Result<()> {
    let cluster = database.cluster;
    let [a, b, c] = cluster.members() else {
        bail!("the benchmark needs three members")
    };
    let mut order = [a, b, c];
    order.rotate_left(cluster.steady(REST, SETTLE_LIMIT).await?.leader);
    cluster.ctl_ok(&["pause", SCOPE, "--wait"]).await?;
    for member in order {
        member.stop_agent()?;
        let settings = "synchronous_standby_names = 'ANY 1 (*)'\nprimary_slot_name = ''\nwal_keep_size = 2GB\n\
            wal_retrieve_retry_interval = 100ms\nrecovery_target_timeline = latest\nmax_slot_wal_keep_size = 2GB";
        configure(member, settings)?;
        execute(member, "SELECT pg_reload_conf()").await?;
    }
    let writer = Writer::on_all_members(2, cluster);
    for round in 0..=rounds {
        let [old, new, other] = order;
        let load = database.make_busy(old).await?;
        let (from, planned) = (Instant::now(), round < rounds);
        if planned {
            checkpoints(old).await?;
        }
        cluster.pg_ctl(
            old,
            &["stop", "-m", if planned { "fast" } else { "immediate" }],
        )?;
        let (new, other) = match received(new).await? >= received(other).await? {
            true => (new, other),
            false => (other, new),
        };
        follow(other, new)?;
        execute(other, "SELECT pg_reload_conf()").await?;
        execute(new, "SELECT pg_promote()").await?;
        let name = if planned {
            "switchover by hand"
        } else {
            "crash, failover by hand"
        };
        note(figures, name, &writer, &load, from).await?;
        if planned {
            follow(old, new)?;
            std::fs::write(old.data_dir().join("standby.signal"), "")?;
            cluster.pg_ctl(old, &["start", "-l", "/dev/null"])?;
        }
        order = [new, other, old];
    }
    database.throttle(false)
}

async fn checkpoints(primary: &Member) -> Result<()> {
    for _ in 0..8 {
        let began = Instant::now();
        execute(primary, "CHECKPOINT").await?;
        if began.elapsed() < Duration::from_millis(400) {
            break;
        }
    }
    Ok(())
}

async fn received(standby: &Member) -> Result<u64> {
    Ok(standby
        .sql("SELECT pg_last_wal_receive_lsn() - '0/0'")
        .await?
        .parse()?)
}

fn follow(standby: &Member, primary: &Member) -> Result<()> {
    let port = primary.postgres_port;
    configure(
        standby,
        &format!(
            "primary_conninfo = 'host=127.0.0.1 port={port} user=replicator password=replicator-secret'"
        ),
    )
}

fn configure(member: &Member, lines: &str) -> Result<()> {
    let mut file = std::fs::File::options()
        .append(true)
        .open(member.data_dir().join("postgresql.auto.conf"))?;
    Ok(writeln!(file, "{lines}")?)
}
