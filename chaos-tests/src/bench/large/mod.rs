//! Write gaps of a large, busy database: 2 GB of data, 1 GB of dirty buffers, and disks with 125 MB/s and 3,000 IOPS.

mod by_hand;
mod load;
pub(super) mod procedures;

use self::load::{Database, Load};
use super::Figures;
use crate::builder::Builder;
use crate::cluster::{Cluster, Settled};
use crate::member::Member;
use crate::steps::{self, REST, SETTLE_LIMIT};
use crate::template::SCOPE;
use crate::wait;
use crate::workload::Writer;
use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use std::time::Instant;

#[derive(Clone, Copy)]
enum Event {
    Switchover,
    AgentStop,
    Restart,
    KilledBackend,
}

const EVENTS: [(Event, &str); 4] = [
    (Event::Switchover, "switchover"),
    (Event::AgentStop, "stop of the leader's agent"),
    (Event::Restart, "restart of the leader"),
    (Event::KilledBackend, "backend killed"),
];

pub(super) fn configure(builder: Builder, shrink: u64) -> Builder {
    builder.disks(true).slow_disks(true).configure(|settings| {
        settings.local = json!({"postgresql": {"parameters": {
            "shared_buffers": format!("{}MB", load::BUFFERS_MB / shrink),
            "max_wal_size": "4GB",
            "checkpoint_timeout": "30min",
            "autovacuum": "off",
        }}});
    })
}

pub(super) async fn measure(
    cluster: &Cluster,
    rounds: usize,
    shrink: u64,
    figures: &mut Figures,
) -> Result<()> {
    let database = Database { cluster, shrink };
    let settled = cluster.settle(SETTLE_LIMIT).await?;
    cluster.routed(&settled).await?;
    database.create(cluster.member(settled.leader)?).await?;
    let writer = Writer::through_haproxy(cluster).await?;
    for _ in 0..rounds {
        for event in EVENTS {
            once(&database, &writer, event, figures).await?;
        }
    }
    writer.stop().await;
    match cluster.binaries().is_patroni() {
        true => Ok(()),
        false => by_hand::measure(&database, rounds, figures).await,
    }
}

async fn once(
    database: &Database<'_>,
    writer: &Writer,
    (event, name): (Event, &str),
    figures: &mut Figures,
) -> Result<()> {
    let cluster = database.cluster;
    let before = cluster.steady(REST, SETTLE_LIMIT).await?;
    let load = database.make_busy(cluster.member(before.leader)?).await?;
    let from = Instant::now();
    happen(database, writer, &before, event).await?;
    note(figures, name, writer, &load, from).await
}

async fn happen(
    database: &Database<'_>,
    writer: &Writer,
    before: &Settled,
    event: Event,
) -> Result<()> {
    let (cluster, from) = (database.cluster, Instant::now());
    let leader = cluster.member(before.leader)?;
    match event {
        Event::Switchover => drop(steps::switchover(cluster, writer, before, None).await?),
        Event::Restart => drop(
            cluster
                .ctl_ok(&["restart", SCOPE, &leader.name, "--force"])
                .await?,
        ),
        Event::AgentStop => {
            leader.signal_agent(Signal::SIGTERM)?;
            wait::until("another primary", SETTLE_LIMIT, || async {
                let replaced =
                    leader.agent().is_none() && writer.acked_by_other(leader.postgres_port, from);
                replaced.then_some(()).ok_or_else(String::new)
            })
            .await?;
            super::start_as_a_unit(leader)?;
        }
        Event::KilledBackend => {
            kill_backend(leader).await?;
            writer.wait_ack_after(from + REST, SETTLE_LIMIT).await?;
            // The rewind is not measured.
            database.throttle(false)?;
        }
    }
    Ok(())
}

async fn kill_backend(member: &Member) -> Result<()> {
    let client = crate::session::client(member.postgres_port).await?;
    let pid = client
        .query_one("SELECT pg_backend_pid()", &[])
        .await?
        .try_get(0)?;
    Ok(kill(Pid::from_raw(pid), Signal::SIGKILL)?)
}

/// Notes the longest pause since `from`, and how long and how fast the clients worked before it.
async fn note(
    figures: &mut Figures,
    name: &str,
    writer: &Writer,
    load: &Load,
    from: Instant,
) -> Result<()> {
    writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
    let acks = writer.acks_around(from);
    let gaps = acks.iter().zip(acks.iter().skip(1));
    let (pause, began) = gaps
        .map(|(one, next)| (next.at - one.at, one.at))
        .max()
        .context("no commits")?;
    figures.note(&format!("large, {name}: pause, s"), pause.as_secs_f64());
    if began > from + REST {
        figures.note(
            &format!("large, {name}: preparation, s"),
            (began - from).as_secs_f64(),
        );
        figures.note(
            &format!("large, {name}: load served meanwhile, %"),
            load.served(from, began),
        );
    }
    Ok(())
}
