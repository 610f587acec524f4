//! The page on logical replication, with a real subscription. The settings and statements are taken from the page.

use super::{COPIED, are_proved, is_everywhere};
use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{self, BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::template::{SUPERUSER, SUPERUSER_PASSWORD};
use chaos_tests::{Builder, Cluster, Member, Settled, Writer, cluster_test, ports, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::time::Duration;

const PAGE: &str = include_str!("../../../../docs/how-to/logical-replication.md");
const SLOT: &str = "shop";
const TABLE: &str = "CREATE TABLE orders (id serial PRIMARY KEY, note text)";
const CONTENT: &str =
    "SELECT count(*) || ' ' || md5(string_agg(id || note, ',' ORDER BY id)) FROM orders";

/// The block of the page that contains this text, without its first line.
fn block(with: &str) -> Result<&'static str> {
    let mut blocks = PAGE.split("```").skip(1).step_by(2);
    let block = blocks.find(|block| block.contains(with));
    let text = block.and_then(|block| block.split_once('\n'));
    Ok(text.with_context(|| format!("no block with {with}"))?.1)
}

fn settings(with: &str) -> Result<Value> {
    Ok(serde_norway::from_str(block(with)?)?)
}

/// A cluster that publishes `orders`, and a server with an empty table of that name.
struct Sites {
    cluster: Cluster,
    other: Cluster,
    settled: Settled,
}

impl Sites {
    async fn start(members: u16) -> Result<Self> {
        let small = || anyhow::Ok(Builder::from_environment()?.quick().etcds(1));
        let logical = settings("wal_level")?;
        let cluster = small()?.members(members).configure(|settings| {
            settings.dynamic = logical;
            settings.synchronous_mode = if members > 1 {
                json!("quorum")
            } else {
                json!(false)
            };
        });
        let cluster = cluster.start().await?;
        let other = small()?.members(1).configure(|settings| {
            settings.synchronous_mode = json!(false);
            let parameters = json!({"wal_retrieve_retry_interval": "500ms"});
            settings.dynamic = json!({"postgresql": {"parameters": parameters}});
        });
        let other = other.start().await?;
        other.settle(BOOTSTRAP_LIMIT).await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let sites = Self {
            cluster,
            other,
            settled,
        };
        sites.subscriber()?.sql(TABLE).await?;
        sites.leader()?.sql(TABLE).await?;
        sites.write("before the subscription").await?;
        sites.leader()?.sql(block("CREATE PUBLICATION")?).await?;
        Ok(sites)
    }

    fn leader(&self) -> Result<&Member> {
        self.cluster.member(self.settled.leader)
    }

    fn subscriber(&self) -> Result<&Member> {
        self.other.member(0)
    }

    async fn subscribe(&self, statement: &str) -> Result<()> {
        let port = self.cluster.ports().writes;
        let here = format!(
            "host={} port={port} dbname=postgres user={SUPERUSER} password={SUPERUSER_PASSWORD}",
            ports::host(port)
        );
        let there = statement.split('\'').nth(1).context("a connection")?;
        let statement = statement.replace(there, &here);
        self.subscriber()?.sql(&statement).await.map(drop)
    }

    async fn write(&self, note: &str) -> Result<()> {
        let sql = format!("INSERT INTO orders (note) SELECT '{note}' FROM generate_series(1, 100)");
        self.leader()?.sql(&sql).await.map(drop)
    }

    /// Writes rows, and waits until the subscriber has exactly the rows of the leader.
    async fn arrives(&self, note: &str) -> Result<()> {
        self.write(note).await?;
        let content = self.leader()?.sql(CONTENT).await?;
        let same = self.subscriber()?.sql_until(CONTENT, &content).await;
        same.context(note.to_owned())
    }

    /// Stops the subscription, and waits until its slot is unused.
    async fn disconnect(&self) -> Result<()> {
        self.subscriber()?
            .sql("ALTER SUBSCRIPTION shop DISABLE")
            .await?;
        let active = format!("SELECT active FROM pg_replication_slots WHERE slot_name = '{SLOT}'");
        self.leader()?.sql_until(&active, "f").await
    }

    async fn reconnect(&self) -> Result<()> {
        self.subscriber()?
            .sql("ALTER SUBSCRIPTION shop ENABLE")
            .await
            .map(drop)
    }

    /// Waits until `doctor` no longer names the slot. PostgreSQL completes a standby's copy of a slot only after the
    /// original has advanced.
    async fn protected(&self) -> Result<()> {
        wait::until("the slot on all standbys", COPIED, || async {
            let look = async {
                self.arrives("while the slot is copied").await?;
                self.leader()?.sql("CHECKPOINT").await?;
                let (_, said) = self.cluster.ctl(&["doctor"]).await?;
                ensure!(!said.contains(SLOT), "{said}");
                Ok(())
            };
            look.await.map_err(|error| format!("{error:#}"))
        })
        .await
    }

    async fn switchover(&mut self, writer: &Writer) -> Result<()> {
        self.protected().await?;
        self.settled = self.cluster.steady(steps::REST, SETTLE_LIMIT).await?;
        self.write("just before a switchover").await?;
        let handed = steps::switchover(&self.cluster, writer, &self.settled, None);
        self.settled = handed.await?.settled;
        self.arrives("after a switchover").await?;
        self.protected().await?;
        self.settled = self.cluster.steady(steps::REST, SETTLE_LIMIT).await?;
        Ok(())
    }

    async fn failover(&mut self, writer: &Writer) -> Result<()> {
        let lost = steps::lose_leader(&self.cluster, writer, &self.settled);
        self.settled = lost.await?.settled;
        Ok(())
    }
}

/// Runs the section of the page for the version of PostgreSQL under test.
#[test]
fn a_subscription_loses_no_change_in_a_switchover_and_a_failover() {
    cluster_test("subscription", async {
        let mut sites = Sites::start(3).await?;
        let writer = Writer::through_haproxy(&sites.cluster).await?;
        let version: u32 = sites
            .leader()?
            .sql("SHOW server_version_num")
            .await?
            .parse()?;
        match version >= 170_000 {
            true => with_a_failover_slot(&mut sites, &writer).await?,
            false => with_a_copied_slot(&mut sites, &writer).await?,
        }
        writer.stop().await;
        Ok(())
    });
}

async fn with_a_copied_slot(sites: &mut Sites, writer: &Writer) -> Result<()> {
    sites.subscribe(block("PUBLICATION shop;")?).await?;
    is_everywhere(&sites.cluster, SLOT).await?;
    sites.arrives("at rest").await?;
    are_proved(&sites.cluster).await?;
    sites.switchover(writer).await?;
    // The subscriber is behind, so these rows can only come from the next leader's copy of the slot.
    sites.disconnect().await?;
    sites.write("just before a failover").await?;
    sites.failover(writer).await?;
    sites.reconnect().await?;
    sites.arrives("after a failover").await
}

async fn with_a_failover_slot(sites: &mut Sites, writer: &Writer) -> Result<()> {
    sites
        .cluster
        .patch(settings("manage_synchronized_standby_slots")?)
        .await?;
    sites.subscribe(block("failover = true")?).await?;
    sites.switchover(writer).await?;
    let listed =
        "SELECT cardinality(string_to_array(current_setting('synchronized_standby_slots'), ','))";
    sites.leader()?.sql_until(listed, "2").await?;

    // Only the subscriber can still receive WAL. It must not get these rows, which the failover loses.
    let physical = "SELECT string_agg(active_pid::text, ' ') FROM pg_replication_slots WHERE slot_type = 'physical'";
    for pid in sites.leader()?.sql(physical).await?.split(' ') {
        kill(Pid::from_raw(pid.parse()?), Signal::SIGSTOP)?;
    }
    let doomed = "SET synchronous_commit = local; INSERT INTO orders VALUES (-1, 'doomed')";
    sites.leader()?.sql(doomed).await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    sites.failover(writer).await?;
    // The lost leader leaves the list, so the subscription continues with one standby.
    sites.arrives("after a failover").await?;
    let doomed = sites
        .subscriber()?
        .sql("SELECT count(*) FROM orders WHERE id < 0")
        .await?;
    ensure!(doomed == "0", "the row of the lost leader has survived");
    Ok(())
}

/// The subscription's slot is in neither `slots` nor `ignore_slots`. The slot for the initial table synchronization is
/// inactive while the table is copied.
#[test]
fn an_undeclared_subscription_finishes_its_copy_and_survives_a_disconnect() {
    cluster_test("undeclared_subscription", async {
        let sites = Sites::start(1).await?;
        let slow = "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS \
            'BEGIN PERFORM pg_catalog.pg_sleep(4); RETURN NEW; END'; \
            CREATE TRIGGER slow BEFORE INSERT ON orders FOR EACH ROW WHEN (NEW.id = 1) EXECUTE FUNCTION slow(); \
            ALTER TABLE orders ENABLE ALWAYS TRIGGER slow";
        sites.subscriber()?.sql(slow).await?;
        sites
            .subscribe("CREATE SUBSCRIPTION shop CONNECTION 'here' PUBLICATION shop")
            .await?;
        let copying = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        sites.subscriber()?.sql_until(copying, "1").await?;
        sites.arrives("during the copy").await?;
        let only_its_slot = |status: &Value| {
            let slots = status["garden_logical_slots"].as_object();
            slots.is_some_and(|slots| slots.keys().eq([SLOT]))
        };
        sites
            .cluster
            .key_until("status", "the slot", only_its_slot)
            .await?;

        sites.disconnect().await?;
        sites.write("while it is away").await?;
        tokio::time::sleep(Duration::from_secs(4)).await;
        sites.reconnect().await?;
        sites.arrives("after its return").await
    });
}

/// If its source loses power, the slot synchronization worker waits for ever. The test simulates that by suspending the
/// worker's backend on the source.
#[test]
#[ignore = "needs PostgreSQL 17 or later"]
fn from_version_17_a_hanging_slot_synchronization_worker_is_ended_when_the_source_changes() {
    cluster_test("slot_sync_worker", async {
        let builder = Builder::from_environment()?.quick().etcds(1);
        let builder = builder.configure(|all| all.synchronous_mode = json!(false));
        let logical = settings("wal_level")?;
        let cluster = builder
            .configure(|all| all.dynamic = logical)
            .start()
            .await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let leader = cluster.member(settled.leader)?;
        let version: u32 = leader.sql("SHOW server_version_num").await?.parse()?;
        ensure!(version >= 170_000, "this test needs PostgreSQL 17");
        let on = json!({"hot_standby_feedback": "on", "sync_replication_slots": "on"});
        cluster.patch(crate::verdicts::parameters(on)).await?;
        // A worker logs in with `primary_conninfo`, and so under its member's name.
        let workers = "FROM pg_stat_activity WHERE backend_type = 'client backend' AND application_name LIKE 'node_'";
        leader
            .sql_until(&format!("SELECT count(*) {workers}"), "2")
            .await?;
        let pids = format!("SELECT string_agg(pid::text, ' ') {workers}");
        for pid in leader.sql(&pids).await?.split(' ') {
            kill(Pid::from_raw(pid.parse()?), Signal::SIGSTOP)?;
        }
        let standby = cluster.member(*settled.replicas.first().context("a standby")?)?;
        let source = cluster.member(*settled.replicas.last().context("a standby")?)?;
        let worker = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'slotsync worker'";
        let waits = format!("{worker} AND wait_event ILIKE 'LibpqWalreceiverReceive'");
        let pid = standby.sql(worker).await?;
        standby.sql_until(&waits, &pid).await?;
        standby
            .reconfigure(&json!({"tags": {"replicatefrom": source.name}}))
            .await?;
        standby
            .sql_until(&format!("{worker} AND pid = {pid}"), "")
            .await
    });
}
