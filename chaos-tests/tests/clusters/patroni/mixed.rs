//! Clusters in which some members run the released Patroni and others garden-agent. The leader changes between the two
//! in every way, both control tools work, and no acknowledged row is lost.

use anyhow::{Context, Result, ensure};
use chaos_tests::mixed::{Lives, Released, Tool, end_agent, held};
use chaos_tests::session::{self, STATEMENT_LIMIT};
use chaos_tests::steps::{self, BOOTSTRAP_LIMIT, REST, SETTLE_LIMIT};
use chaos_tests::store::{self, Way};
use chaos_tests::template::SCOPE;
use chaos_tests::{Cluster, Settled, Software, Writer, checker, cluster_test, wait};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Time limit for a change to reach all members, which takes a few cycles of two seconds.
const NOTICED: Duration = Duration::from_secs(60);
/// Time limit for the leader to change the kind of lock. It does that after the key of a stopped member has
/// expired, which
/// takes 20 s.
const SWITCHED: Duration = Duration::from_secs(60);

async fn asked(cluster: &Cluster, member: usize, sql: &str) -> Result<String> {
    let client = session::client(cluster.member(member)?.postgres_port).await?;
    let row = tokio::time::timeout(STATEMENT_LIMIT, client.query_one(sql, &[])).await;
    Ok(row.context("no answer to SQL")??.get(0))
}

async fn everywhere(cluster: &Cluster, sql: &str, wanted: &str) -> Result<()> {
    wait::until(sql, NOTICED, || async {
        for index in 0..cluster.members().len() {
            let value = asked(cluster, index, sql)
                .await
                .map_err(|e| format!("{e:#}"))?;
            if value != wanted {
                return Err(format!("node{} has {value}, not {wanted}", index + 1));
            }
        }
        Ok(())
    })
    .await
}

/// Checks that no row is missing, doubled or different, and prints their number.
async fn nothing_lost(cluster: &Cluster, writer: Writer, leader: usize, what: &str) -> Result<()> {
    let ledger = writer.stop().await;
    let verdict = checker::check(cluster, leader, &[ledger]).await?;
    println!("{what}: {verdict}");
    ensure!(verdict.clean(), "{what}: {verdict}");
    Ok(())
}

/// Kills all processes of the leader's node and starts it again. Returns the cluster with its new leader.
async fn lose_and_return(cluster: &Cluster, writer: &Writer) -> Result<Settled> {
    let before = cluster.steady(REST, SETTLE_LIMIT).await?;
    let lost = cluster.member(before.leader)?;
    let measured = steps::lose_leader(cluster, writer, &before).await?;
    let new = cluster.member(measured.settled.leader)?;
    println!(
        "loss of {} ({:?}) -> {} ({:?}): write gap {:.2} s",
        lost.name,
        lost.software(),
        new.name,
        new.software(),
        measured.gap.as_secs_f64()
    );
    let (back, how) = steps::return_node(cluster, writer, before.leader).await?;
    println!("{}: {}", lost.name, how.describe());
    Ok(back.settled)
}

/// Names and roles in the table of a control tool.
async fn roles(released: &Released, cluster: &Cluster, tool: Tool) -> Result<BTreeSet<String>> {
    let output = released.ctl(cluster, tool, &["list", "-f", "json"]).await?;
    let line = output.lines().find(|line| line.starts_with('['));
    let rows: Vec<Value> = serde_json::from_str(line.context("no JSON")?)?;
    let cell = |row: &Value, name: &str| row.get(name).and_then(Value::as_str).map(str::to_owned);
    let rows = rows.iter().map(|row| {
        let cells = ["Member", "Role", "State"].map(|name| cell(row, name).unwrap_or_default());
        cells.join(" ")
    });
    Ok(rows.collect())
}

async fn both_tools(released: &Released, cluster: &Cluster) -> Result<()> {
    wait::until("one table from both tools", NOTICED, || async {
        let both = async {
            let theirs = roles(released, cluster, Tool::Patronictl).await?;
            anyhow::Ok((theirs, roles(released, cluster, Tool::Gardenctl).await?))
        };
        match both.await {
            Ok((theirs, ours)) if theirs == ours && ours.len() == cluster.members().len() => Ok(()),
            Ok((theirs, ours)) => Err(format!("{theirs:?} and {ours:?}")),
            Err(error) => Err(format!("{error:#}")),
        }
    })
    .await?;
    let set = |what: &'static str| ["edit-config", SCOPE, "--force", "-s", what];
    let (a, b) = (
        "postgresql.parameters.work_mem=7MB",
        "postgresql.parameters.work_mem=9MB",
    );
    released.ctl(cluster, Tool::Gardenctl, &set(a)).await?;
    everywhere(cluster, "SHOW work_mem", "7MB").await?;
    released.ctl(cluster, Tool::Patronictl, &set(b)).await?;
    everywhere(cluster, "SHOW work_mem", "9MB").await?;
    // With --wait, each tool must see that every member has noticed the change, whichever agent it runs.
    for (pauses, resumes) in [
        (Tool::Gardenctl, Tool::Patronictl),
        (Tool::Patronictl, Tool::Gardenctl),
    ] {
        released
            .ctl(cluster, pauses, &["pause", SCOPE, "--wait"])
            .await?;
        ensure!(store::document(cluster, "config").await?.get("pause") == Some(&json!(true)));
        released
            .ctl(cluster, resumes, &["resume", SCOPE, "--wait"])
            .await?;
    }
    Ok(())
}

/// Every member must have the permanent slots and a slot for each other member, whichever agent leads. Copying the
/// logical slot restarts the standbys, one after the other.
async fn slots(cluster: &Cluster) -> Result<()> {
    let sql = "SELECT coalesce(string_agg(slot_name::text, ',' ORDER BY slot_name), '') \
        FROM pg_replication_slots WHERE slot_type = 'physical'";
    wait::until("slots on every member", SETTLE_LIMIT, || async {
        for (index, member) in cluster.members().iter().enumerate() {
            let found = asked(cluster, index, sql).await.map_err(|e| format!("{e:#}"))?;
            let others = cluster.members().iter().filter(|m| m.name != member.name);
            let mut wanted: Vec<&str> = others.map(|m| m.name.as_str()).collect();
            wanted.insert(0, "archive");
            if found != wanted.join(",") {
                return Err(format!("{} has {found}, not {wanted:?}", member.name));
            }
        }
        let sql = "SELECT count(*)::text FROM pg_replication_slots WHERE slot_name = 'changes' AND plugin = 'test_decoding'";
        for (index, member) in cluster.members().iter().enumerate() {
            match asked(cluster, index, sql).await {
                Ok(one) if one == "1" => {}
                other => return Err(format!("logical slot of {}: {other:?}", member.name)),
            }
        }
        Ok(())
    })
    .await
}

/// The settings that a cluster needs for [`permanent_slots`].
fn room_for_slots() -> Value {
    json!({
        // Both standbys must be synchronous, so that each of them can take over.
        "synchronous_node_count": 2,
        "postgresql": { "parameters": { "wal_level": "logical" } },
    })
}

/// The permanent slots. They are not configured from the beginning, because a standby that is copied later lacks the
/// WAL at the slot's position, and nobody reads from the slot here to advance it.
fn permanent_slots() -> Value {
    json!({
        "slots": {
            "archive": { "type": "physical" },
            "changes": { "type": "logical", "database": "postgres", "plugin": "test_decoding" },
        },
    })
}

#[test]
fn one_patroni_member_beside_two_of_ours() {
    let released = Released::find().expect("the released Patroni");
    cluster_test("mixed_one_patroni", async {
        const PATRONI: usize = 2;
        let builder = released.beside_ours(&[2])?;
        let cluster = builder
            .configure(|settings| settings.dynamic = room_for_slots())
            .start()
            .await?;
        let first = cluster.settle(BOOTSTRAP_LIMIT).await?;
        cluster.patch(permanent_slots()).await?;
        // Copying the slots restarts the standbys, and until then they cannot take over.
        slots(&cluster).await?;
        held(&cluster, Way::Compatible, SWITCHED).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        if first.leader == PATRONI {
            released
                .switchover(&cluster, &writer, Tool::Gardenctl, 0)
                .await?;
        }
        released
            .switchover(&cluster, &writer, Tool::Patronictl, PATRONI)
            .await?;
        slots(&cluster).await?;
        both_tools(&released, &cluster).await?;
        released
            .switchover(&cluster, &writer, Tool::Gardenctl, 1)
            .await?;
        slots(&cluster).await?;
        both_tools(&released, &cluster).await?;
        held(&cluster, Way::Compatible, SWITCHED).await?;
        released
            .switchover(&cluster, &writer, Tool::Patronictl, PATRONI)
            .await?;
        let after = lose_and_return(&cluster, &writer).await?;
        ensure!(after.leader != PATRONI, "one of ours leads");
        native_and_back(&cluster, &writer, PATRONI).await?;
        let last = cluster.settle(SETTLE_LIMIT).await?;
        nothing_lost(
            &cluster,
            writer,
            last.leader,
            "one Patroni member, synchronous",
        )
        .await
    });
}

/// When the last Patroni member leaves, `/record` becomes the leader lock. When that member rejoins, `/leader` is the
/// lock again. The leader stays the same.
async fn native_and_back(cluster: &Cluster, writer: &Writer, patroni: usize) -> Result<()> {
    let before = cluster.settle(SETTLE_LIMIT).await?;
    let member = cluster.member(patroni)?;
    for (software, way) in [
        (Software::Own, Way::Native),
        (Software::Patroni, Way::Compatible),
    ] {
        let from = Instant::now();
        end_agent(member).await?;
        member.exchange(software)?;
        member.start()?;
        held(cluster, way, SWITCHED).await?;
        println!(
            "{way:?} {:.1} s after the exchange began",
            from.elapsed().as_secs_f64()
        );
        let now = cluster.settle(SETTLE_LIMIT).await?;
        ensure!(
            now.leader == before.leader && now.timeline == before.timeline,
            "the leader stays: {now:?}"
        );
        writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
    }
    Ok(())
}

#[test]
fn two_patroni_members_beside_one_of_ours_with_quorum_commit() {
    let released = Released::find().expect("the released Patroni");
    cluster_test("mixed_two_patroni", async {
        const OURS: usize = 0;
        let builder = released.beside_ours(&[1, 2])?;
        let cluster = builder
            .configure(|settings| settings.synchronous_mode = json!("quorum"))
            .start()
            .await?;
        let first = cluster.settle(BOOTSTRAP_LIMIT).await?;
        held(&cluster, Way::Compatible, SWITCHED).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        if first.leader != OURS {
            released
                .switchover(&cluster, &writer, Tool::Patronictl, OURS)
                .await?;
        }
        released
            .switchover(&cluster, &writer, Tool::Gardenctl, 1)
            .await?;
        released
            .switchover(&cluster, &writer, Tool::Patronictl, OURS)
            .await?;
        let after = lose_and_return(&cluster, &writer).await?;
        ensure!(after.leader != OURS, "a Patroni member leads");
        let again = lose_and_return(&cluster, &writer).await?;
        println!("node{} leads at the end", again.leader + 1);
        nothing_lost(
            &cluster,
            writer,
            again.leader,
            "two Patroni members, quorum",
        )
        .await
    });
}

#[test]
fn switchovers_between_patroni_and_garden_agent_lose_nothing_without_synchronous_mode() {
    let released = Released::find().expect("the released Patroni");
    cluster_test("mixed_asynchronous", async {
        let builder = released.beside_ours(&[2])?;
        let cluster = builder
            .configure(|settings| settings.synchronous_mode = json!(false))
            .start()
            .await?;
        let first = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let lives = Lives::count(&cluster);
        let writer = Writer::through_haproxy(&cluster).await?;
        if first.leader == 2 {
            released
                .switchover(&cluster, &writer, Tool::Patronictl, 0)
                .await?;
        }
        released
            .switchover(&cluster, &writer, Tool::Gardenctl, 2)
            .await?;
        let last = released
            .switchover(&cluster, &writer, Tool::Patronictl, 1)
            .await?;
        crate::events::event(&cluster, "leader", "-> node3").await?;
        println!("{}", cluster.ctl_ok(&["events"]).await?);
        println!("PostgreSQL restarts: {}", lives.describe());
        nothing_lost(
            &cluster,
            writer,
            last.leader,
            "one Patroni member, asynchronous",
        )
        .await
    });
}
