//! Uses the released `patronictl` with a cluster of garden-agent, and checks its output and what the cluster does.

mod leadership;

use anyhow::{Context, Result, ensure};
use chaos_tests::session::{self, STATEMENT_LIMIT};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::template::SCOPE;
use chaos_tests::{
    Builder, Cluster, Member, Settled, Writer, binaries, checker, cluster_test, http, wait,
};
use serde_json::Value;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Time limit for a change to reach all members, which takes a few cycles of two seconds.
const NOTICED: Duration = Duration::from_secs(20);
const REST_LIMIT: Duration = Duration::from_secs(2);

/// `patronictl` and a cluster.
struct Tool<'a> {
    cluster: &'a Cluster,
    program: PathBuf,
}

impl Tool<'_> {
    /// Runs `patronictl` and returns its output. A non-zero status is an error.
    async fn run(&self, args: &[&str]) -> Result<String> {
        let from = Instant::now();
        let (status, output) = self.cluster.control(&self.program, args).await?;
        let words = args.join(" ");
        println!(
            "patronictl {words}  ({:.1} s)\n{output}",
            from.elapsed().as_secs_f64()
        );
        ensure!(
            status.success(),
            "patronictl {words} ended with {status}:\n{output}"
        );
        Ok(output)
    }

    /// Runs `patronictl`. The output must contain this text.
    async fn says(&self, args: &[&str], wanted: &str) -> Result<String> {
        let output = self.run(args).await?;
        let words = args.join(" ");
        ensure!(
            output.contains(wanted),
            "patronictl {words} says {wanted:?}, not:\n{output}"
        );
        Ok(output)
    }

    /// The members in the output of `list -f json`.
    async fn table(&self) -> Result<Vec<Value>> {
        let output = self.run(&["list", "-f", "json"]).await?;
        let line = output
            .lines()
            .find(|line| line.starts_with('['))
            .context("no JSON")?;
        Ok(serde_json::from_str(line)?)
    }
}

fn name(index: usize) -> String {
    format!("node{}", index + 1)
}

fn cell<'a>(row: &'a Value, column: &str) -> &'a str {
    row.get(column).and_then(Value::as_str).unwrap_or_default()
}

/// Reads a document from a member's REST API.
async fn document(member: &Member, path: &str) -> Result<Value> {
    http::get(member.rest_port, path, REST_LIMIT).await?.json()
}

/// Runs a query and returns its only value.
async fn asked(member: &Member, sql: &str) -> Result<String> {
    let client = session::client(member.postgres_port).await?;
    let row = tokio::time::timeout(STATEMENT_LIMIT, client.query_one(sql, &[])).await;
    Ok(row.context("no answer to SQL")??.get(0))
}

/// Waits until a query has this result on every member.
async fn everywhere(cluster: &Cluster, sql: &str, wanted: &str) -> Result<()> {
    wait::until(sql, NOTICED, || async {
        for member in cluster.members() {
            let value = asked(member, sql)
                .await
                .map_err(|error| format!("{error:#}"))?;
            if value != wanted {
                return Err(format!("{} has {value}, not {wanted}", member.name));
            }
        }
        Ok(())
    })
    .await
}

/// Waits until a document of a member satisfies the condition.
async fn shown(
    member: &Member,
    path: &str,
    what: &str,
    fits: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let what = format!("{} of {}: {what}", path, member.name);
    wait::until(&what, NOTICED, || async {
        let found = document(member, path)
            .await
            .map_err(|error| format!("{error:#}"))?;
        if fits(&found) {
            Ok(found)
        } else {
            Err(found.to_string())
        }
    })
    .await
}

#[test]
fn released_patronictl_works_on_our_cluster() {
    let program = binaries::patronictl().expect("the released Patroni");
    cluster_test("patronictl", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let tool = Tool {
            cluster: &cluster,
            program,
        };
        let writer = Writer::through_haproxy(&cluster).await?;
        tables(&tool, &settled).await?;
        configuration(&tool).await?;
        restarts(&tool, &settled).await?;
        reload(&tool, &settled).await?;
        maintenance(&tool, &settled).await?;
        let settled = leadership::handovers(&tool, &settled, &writer).await?;
        leadership::schedules(&tool, &settled).await?;
        copies(&tool, &settled).await?;
        let settled = cluster.settle(SETTLE_LIMIT).await?;
        let ledger = writer.stop().await;
        let verdict = checker::check(&cluster, settled.leader, &[ledger]).await?;
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}

/// `list`, `topology`, `version`, `dsn` and `query` show the right state.
async fn tables(tool: &Tool<'_>, settled: &Settled) -> Result<()> {
    let leader = name(settled.leader);
    let list = tool.run(&["list"]).await?;
    let is_leader = |line: &str| line.contains(&leader) && line.contains("| Leader");
    ensure!(
        list.lines().any(is_leader),
        "{leader} is the leader:\n{list}"
    );
    let patroni = document(tool.cluster.member(settled.leader)?, "/patroni").await?;
    let identifier = cell(&patroni, "database_system_identifier");
    ensure!(
        list.contains(&format!("Cluster: {SCOPE} ({identifier})")),
        "the caption:\n{list}"
    );

    let rows = tool.table().await?;
    ensure!(
        rows.len() == tool.cluster.members().len(),
        "every member has a row: {rows:?}"
    );
    for (row, (index, member)) in rows.iter().zip(tool.cluster.members().iter().enumerate()) {
        let (role, state) = match index {
            _ if index == settled.leader => ("Leader", "running"),
            _ if settled.synchronous.contains(&index) => ("Sync Standby", "streaming"),
            _ => ("Replica", "streaming"),
        };
        let host = format!("127.0.0.1:{}", member.postgres_port);
        let found = ["Member", "Host", "Role", "State"].map(|column| cell(row, column));
        ensure!(found == [member.name.as_str(), &host, role, state], "{row}");
        ensure!(
            row.get("TL").and_then(Value::as_u64) == Some(settled.timeline),
            "{row}"
        );
        let lag = row.get("Replay Lag").and_then(Value::as_u64);
        ensure!(lag == (role != "Leader").then_some(0), "{row}");
    }

    let topology = tool.run(&["topology"]).await?;
    let names: Vec<&str> = topology
        .lines()
        .filter(|line| line.starts_with("| "))
        .collect();
    let first = names.get(1).copied().unwrap_or_default();
    ensure!(
        first.starts_with(&format!("| {leader} ")),
        "the leader comes first:\n{topology}"
    );
    let below = names
        .iter()
        .filter(|line| line.starts_with("| + node"))
        .count();
    ensure!(
        below == settled.replicas.len(),
        "and the others below it:\n{topology}"
    );

    versions(tool).await?;
    let port = tool.cluster.member(settled.leader)?.postgres_port;
    tool.says(&["dsn"], &format!("host=127.0.0.1 port={port}"))
        .await?;
    Ok(())
}

async fn versions(tool: &Tool<'_>) -> Result<()> {
    let version = tool.run(&["version", SCOPE]).await?;
    for member in tool.cluster.members() {
        let major = if member.software() == chaos_tests::Software::Own {
            5
        } else {
            4
        };
        let line = format!("{}: Patroni {major}.", member.name);
        let fits = |text: &str| text.starts_with(&line) && text.contains(" PostgreSQL ");
        ensure!(
            version.lines().any(fits),
            "the version of {}:\n{version}",
            member.name
        );
    }
    Ok(())
}

/// PostgreSQL uses the settings that `edit-config` has changed, and `show-config` shows them.
async fn configuration(tool: &Tool<'_>) -> Result<()> {
    let shown = tool.run(&["show-config"]).await?;
    for line in [
        "ttl: 20",
        "loop_wait: 2",
        "synchronous_mode: true",
        "  use_pg_rewind: true",
    ] {
        ensure!(
            shown.lines().any(|found| found == line),
            "{line:?} is shown:\n{shown}"
        );
    }
    let words = [
        "edit-config",
        "--force",
        "-s",
        "retry_timeout=6",
        "-p",
        "work_mem=8MB",
    ];
    tool.says(&words, "Configuration changed").await?;
    let dynamic = tool.cluster.dynamic().await?;
    ensure!(
        dynamic.get("retry_timeout") == Some(&Value::from(6)),
        "{dynamic}"
    );
    everywhere(tool.cluster, "SHOW work_mem", "8MB").await?;
    tool.says(
        &["edit-config", "--force", "-s", "retry_timeout=6"],
        "Not changed",
    )
    .await?;
    tool.says(
        &["edit-config", "--force", "-p", "work_mem=null"],
        "Configuration changed",
    )
    .await?;
    everywhere(tool.cluster, "SHOW work_mem", "4MB").await
}

/// `restart` restarts one member, or all that have a pending restart.
async fn restarts(tool: &Tool<'_>, settled: &Settled) -> Result<()> {
    let standby = *settled.replicas.first().context("a standby")?;
    let member = tool.cluster.member(standby)?;
    let before = member.postmaster();
    let words = ["restart", SCOPE, &member.name, "--force"];
    let done = format!("Success: restart on member {}", member.name);
    tool.says(&words, &done).await?;
    ensure!(
        member.postmaster().is_some() && member.postmaster() != before,
        "a new postmaster"
    );
    let same = tool.cluster.settle(SETTLE_LIMIT).await?;
    ensure!(
        same.leader == settled.leader && same.timeline == settled.timeline,
        "{same:?}"
    );

    tool.run(&["edit-config", "--force", "-p", "max_connections=60"])
        .await?;
    for member in tool.cluster.members() {
        let waits = |found: &Value| found.get("pending_restart") == Some(&Value::Bool(true));
        shown(member, "/patroni", "a restart is pending", waits).await?;
    }
    let reason = "max_connections: 50->60";
    let marked = wait::until("the table to say why", NOTICED, || async {
        let rows = tool.table().await.map_err(|error| format!("{error:#}"))?;
        let says = |row: &Value| cell(row, "Pending restart reason") == reason;
        if rows.iter().all(says) {
            Ok(())
        } else {
            Err(format!("{rows:?}"))
        }
    });
    marked.await?;
    // Restart the standbys first. A standby with a lower `max_connections` than its primary cannot replay, so the agent
    // restarts it anyway.
    for index in [settled.replicas.as_slice(), &[settled.leader]].concat() {
        let member = tool.cluster.member(index)?;
        let done = format!("Success: restart on member {}", member.name);
        tool.says(
            &["restart", SCOPE, &member.name, "--pending", "--force"],
            &done,
        )
        .await?;
    }
    everywhere(tool.cluster, "SHOW max_connections", "60").await?;
    for member in tool.cluster.members() {
        let clear = |found: &Value| found.get("pending_restart").is_none();
        shown(member, "/patroni", "no restart is pending", clear).await?;
    }
    let same = tool.cluster.settle(SETTLE_LIMIT).await?;
    ensure!(
        same.leader == settled.leader,
        "restarting the leader is no failover: {same:?}"
    );
    Ok(())
}

/// `reload` makes a member read its file again.
async fn reload(tool: &Tool<'_>, settled: &Settled) -> Result<()> {
    let member = tool
        .cluster
        .member(*settled.replicas.first().context("a standby")?)?;
    let text = std::fs::read_to_string(&member.config)?;
    ensure!(text.contains("clonefrom: false"), "{text}");
    std::fs::write(
        &member.config,
        text.replace("clonefrom: false", "clonefrom: true"),
    )?;
    let accepted = format!("Reload request received for member {}", member.name);
    tool.says(&["reload", SCOPE, &member.name, "--force"], &accepted)
        .await?;
    let tagged = |found: &Value| found.pointer("/tags/clonefrom") == Some(&Value::Bool(true));
    shown(member, "/patroni", "the tag", tagged).await?;
    wait::until("the tag in the table", NOTICED, || async {
        let rows = tool.table().await.map_err(|error| format!("{error:#}"))?;
        let mut rows = rows.iter().filter(|row| cell(row, "Member") == member.name);
        if rows.any(|row| row.pointer("/Tags/clonefrom") == Some(&Value::Bool(true))) {
            Ok(())
        } else {
            Err("it is not there".to_owned())
        }
    })
    .await
}

/// `pause --wait` and `resume --wait`.
async fn maintenance(tool: &Tool<'_>, settled: &Settled) -> Result<()> {
    tool.says(
        &["pause", "--wait"],
        "Success: cluster management is paused",
    )
    .await?;
    for member in tool.cluster.members() {
        let found = document(member, "/patroni").await?;
        ensure!(
            found.get("pause") == Some(&Value::Bool(true)),
            "{} is paused",
            member.name
        );
    }
    tool.says(&["list"], "Maintenance mode: on").await?;
    let (status, output) = tool.cluster.control(&tool.program, &["pause"]).await?;
    ensure!(
        !status.success() && output.contains("Cluster is already paused"),
        "{output}"
    );
    tool.says(
        &["resume", "--wait"],
        "Success: cluster management is resumed",
    )
    .await?;
    for member in tool.cluster.members() {
        let found = document(member, "/patroni").await?;
        ensure!(
            found.get("pause").is_none(),
            "{} is not paused",
            member.name
        );
    }
    let same = tool.cluster.settle(SETTLE_LIMIT).await?;
    ensure!(
        same.leader == settled.leader && same.timeline == settled.timeline,
        "{same:?}"
    );
    Ok(())
}

/// `reinit --wait` reinitializes a member, and refuses to do that with the leader.
async fn copies(tool: &Tool<'_>, settled: &Settled) -> Result<()> {
    let member = tool
        .cluster
        .member(*settled.replicas.first().context("a standby")?)?;
    // Files at the top of the data directory count as the operator's, and are kept.
    let mark = member.data_dir().join("global/of_the_old_copy");
    std::fs::write(&mark, "")?;
    let words = ["reinit", SCOPE, &member.name, "--force", "--wait"];
    let started = format!("Success: reinitialize for member {}", member.name);
    let output = tool.says(&words, &started).await?;
    let waited = format!("Reinitialize is completed on: {}", member.name);
    ensure!(output.contains(&waited), "it waits:\n{output}");
    ensure!(!mark.exists(), "the copy of {} is a new one", member.name);
    let after = tool.cluster.settle(SETTLE_LIMIT).await?;
    ensure!(
        after.leader == settled.leader && after.timeline == settled.timeline,
        "{after:?}"
    );
    let leader = name(settled.leader);
    let words = ["reinit", SCOPE, &leader, "--force"];
    let (status, output) = tool.cluster.control(&tool.program, &words).await?;
    ensure!(
        !status.success() && output.contains("No replica among provided members"),
        "{output}"
    );
    Ok(())
}
