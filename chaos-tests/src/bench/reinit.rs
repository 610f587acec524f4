//! The time of `reinit` with and without a limit on the leader's link, and the leader's commit latency meanwhile.

use super::Figures;
use super::commits::Times;
use crate::steps::{REST, SETTLE_LIMIT};
use crate::template::SCOPE;
use crate::{Cluster, Member, process, session};
use anyhow::{Context, Result, ensure};
use std::process::Command;
use std::time::{Duration, Instant};
use tokio_postgres::Client;

const BYTES: u64 = 740_000_000;

/// Each kind of data, with a query for some dozen MB of it. pgbench's tables would compress far better than real ones.
const DATA: [(&str, &str); 2] = [
    (
        "ordinary",
        "SELECT n, md5(random()::text)::uuid AS id, now() + n * interval '1.37 s' AS at, \
         (random() * 1e5)::numeric(10, 2) AS price, 'user' || (random() * 1e6)::int || '@example.org' AS mail, \
         'order of item ' || n % 977 || ' was shipped to the warehouse' AS note FROM generate_series(1, 200000) n",
    ),
    (
        "random",
        "SELECT (SELECT string_agg(sha512(float8send(random() + n + i)), '') FROM generate_series(1, 15) i) AS bytes \
         FROM generate_series(1, 30000) n",
    ),
];

/// The pause between two commits.
const PAUSE: Duration = Duration::from_millis(10);

pub(super) async fn measure(
    cluster: &Cluster,
    rounds: usize,
    shrink: u64,
    figures: &mut Figures,
) -> Result<()> {
    let leader = cluster.member(cluster.steady(REST, SETTLE_LIMIT).await?.leader)?;
    let standby = cluster.members().iter().find(|it| it.name != leader.name);
    let standby = standby.context("no standby")?;
    let client = session::client(leader.postgres_port).await?;
    client.batch_execute("CREATE TABLE commits ()").await?;
    let rest = async {
        tokio::time::sleep(REST).await;
        Ok(())
    };
    timed(&client, "rest", rest, figures).await?;
    for (data, rows) in DATA {
        fill(&client, rows, BYTES / shrink).await?;
        for _ in 0..rounds {
            for (link, is_limited) in [("1 Gbit/s", true), ("no limit", false)] {
                cluster.steady(REST, SETTLE_LIMIT).await?;
                client.batch_execute("CHECKPOINT").await?;
                if is_limited {
                    limit(leader.postgres_port)?;
                }
                let what = format!("reinit, {data} data, {link}");
                let took = timed(&client, &what, reinit(cluster, standby), figures).await?;
                figures.note(&format!("{what}, s"), took.as_secs_f64());
                if is_limited {
                    tc("qdisc del dev lo root")?;
                }
            }
        }
    }
    Ok(())
}

async fn fill(client: &Client, rows: &str, bytes: u64) -> Result<()> {
    let create = format!(
        "DROP TABLE IF EXISTS data; CREATE TABLE data WITH (autovacuum_enabled = off) AS {rows}"
    );
    client.batch_execute(&create).await?;
    let is_small = format!("SELECT pg_table_size('data') < {bytes}");
    let insert = format!("INSERT INTO data {rows}");
    while client.query_one(&is_small, &[]).await?.get::<_, bool>(0) {
        client.batch_execute(&insert).await?;
    }
    Ok(())
}

/// Returns when the standby streams again.
async fn reinit(cluster: &Cluster, standby: &Member) -> Result<()> {
    let words = ["reinit", SCOPE, &standby.name, "--force", "--wait"];
    let said = cluster.ctl_ok(&words).await?;
    // `patronictl` exits with 0 after a refusal.
    ensure!(!said.contains("Failed: "), "{said}");
    let status = "SELECT status FROM pg_stat_wal_receiver";
    standby.sql_until(status, "streaming").await
}

/// Returns how long `event` takes, and notes the latency of the commits meanwhile.
async fn timed(
    client: &Client,
    what: &str,
    event: impl Future<Output = Result<()>>,
    figures: &mut Figures,
) -> Result<Duration> {
    let (began, mut values) = (Instant::now(), Vec::new());
    tokio::select! {
        done = event => done?,
        failed = commit(client, &mut values) => failed?,
    }
    let (took, times) = (began.elapsed(), Times { mode: "", values });
    for (name, part) in [("median", 0.5), ("99 %", 0.99), ("longest", 1.0)] {
        let millis = times.part(part).context("no commit")?;
        figures.note(&format!("commit during {what}, {name}, ms"), millis);
    }
    Ok(took)
}

/// Returns only after an error.
async fn commit(client: &Client, millis: &mut Vec<f64>) -> Result<()> {
    loop {
        let began = Instant::now();
        client
            .batch_execute("INSERT INTO commits DEFAULT VALUES")
            .await?;
        millis.push(began.elapsed().as_secs_f64() * 1e3);
        tokio::time::sleep(PAUSE).await;
    }
}

/// Limits all that the server on `port` sends, to standbys and to clients. The benchmark has its own network namespace.
fn limit(port: u16) -> Result<()> {
    tc("qdisc add dev lo root handle 1: htb")?;
    tc(
        "class add dev lo parent 1: classid 1:1 htb rate 1gbit burst 256k cburst 256k quantum 65536",
    )?;
    tc(&format!(
        "filter add dev lo parent 1: protocol ip u32 match ip sport {port} 0xffff flowid 1:1"
    ))
}

fn tc(line: &str) -> Result<()> {
    let mut command = Command::new("tc");
    command.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    command.args(line.split(' '));
    process::tool(command, "").map(drop)
}
