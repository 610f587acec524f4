//! The quiet lease: the leader writes almost nothing to etcd, and rewrites its lock (`/record`) when a member
//! challenges it to prove that it is alive.

use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Fault, Writer, checker, cluster_test, store, wait};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// How long the cluster stays idle.
const IDLE: Duration = Duration::from_secs(20);

/// Far more revisions than an idle cluster writes during `IDLE`. It writes the lease record only when a renewal is due,
/// or when a busy member has not responded in time. Continuous renewal would write 40.
const REVISIONS_MAX: i64 = 24;

/// The limit for the leader's checks of its lock in etcd during `IDLE`, with room for a busy machine. Without the other
/// members' confirmations of its heartbeats, the leader would need 32.
const CHECKS_MAX: f64 = 10.0;

/// How many transactions etcd has committed that wrote nothing.
async fn checks(cluster: &Cluster) -> Result<f64> {
    let committed = store::metric(cluster, "etcd_server_proposals_committed_total").await?;
    Ok(committed - f64::from(i32::try_from(revision(cluster).await?)?))
}

async fn revision(cluster: &Cluster) -> Result<i64> {
    store::revision(cluster).await
}

async fn record(cluster: &Cluster) -> Result<Value> {
    let entry = store::get(cluster, "record").await?;
    let entry = entry.context("there is a record")?;
    Ok(serde_json::from_str(&entry.value)?)
}

#[test]
fn an_idle_cluster_writes_little_to_etcd_and_a_challenged_leader_continues() {
    cluster_test("quiet_lease", async {
        let cluster = Builder::from_environment()?
            .configure(|settings| settings.synchronous_mode = json!(false))
            .start()
            .await?;
        let before = cluster
            .steady(Duration::from_secs(10), BOOTSTRAP_LIMIT)
            .await?;
        let (from, checks_before) = (revision(&cluster).await?, checks(&cluster).await?);
        tokio::time::sleep(IDLE).await;
        let written = revision(&cluster).await? - from;
        let checked = checks(&cluster).await? - checks_before;
        println!("{written} revisions and {checked} checks in {IDLE:?}");
        ensure!(checked <= CHECKS_MAX, "{checked} checks in {IDLE:?}");
        ensure!(written <= REVISIONS_MAX, "{written} revisions in {IDLE:?}");

        // The leader's agent is frozen for less than the lease. The others ask it, through etcd, to prove that it is
        // alive.
        let stands = record(&cluster).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        Fault::StopAgent(before.leader).inject(&cluster)?;
        let doubted = wait_for_challenger(&cluster).await;
        Fault::ContinueAgent(before.leader).inject(&cluster)?;
        doubted?;
        let after = cluster
            .steady(Duration::from_secs(10), SETTLE_LIMIT)
            .await?;
        ensure!(
            after.leader == before.leader && after.timeline == before.timeline,
            "{before:?} became {after:?}"
        );
        let answered = record(&cluster).await?;
        ensure!(answered["seq"] != stands["seq"], "{answered}");
        ensure!(answered["epoch"] == stands["epoch"], "{answered}");
        ensure!(answered.get("challenger").is_none(), "{answered}");

        // A dead leader cannot prove that it is alive, so another member takes over.
        Fault::LoseNode(after.leader).inject(&cluster)?;
        let lost = Instant::now();
        writer.wait_ack_after(lost, SETTLE_LIMIT).await?;
        println!("writes again after {:?}", lost.elapsed());
        let ledger = writer.stop().await;
        Fault::ReturnNode(after.leader).inject(&cluster)?;
        let last = cluster.settle(SETTLE_LIMIT).await?;
        ensure!(last.leader != after.leader, "another member leads");
        let verdict = checker::check(&cluster, last.leader, &[ledger]).await?;
        println!("{verdict}");
        Ok(())
    });
}

async fn wait_for_challenger(cluster: &Cluster) -> Result<()> {
    let limit = Instant::now() + Duration::from_secs(5);
    while Instant::now() < limit {
        if record(cluster).await?.get("challenger").is_some() {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    anyhow::bail!("nobody has challenged a leader that says nothing")
}

/// A cluster whose members have different REST passwords looks healthy until etcd fails. The passwords change by
/// reloads, while the heartbeats' connections are open.
#[test]
fn a_member_that_rejects_the_leaders_requests_is_reported_before_etcd_fails() {
    cluster_test("refused_leader", async {
        let builder = Builder::from_environment()?.quick();
        let builder = builder.configure(|settings| settings.rest_password = false);
        let cluster = builder.start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let leader = cluster.member(before.leader)?;
        let standby = cluster.member(*before.replicas.last().context("a standby")?)?;
        let finding = format!("the REST API of {} refuses the leader", standby.name);
        let login = |password| json!({"authentication": {"username": "a", "password": password}});
        for (member, change, refuses) in [
            (standby, json!({"restapi": login("first")}), true),
            (leader, json!({"ctl": login("first")}), false),
            (leader, json!({"ctl": login("second")}), true),
            (standby, json!({"restapi": login("second")}), false),
        ] {
            let line = match refuses {
                true => "refuses the leader's requests: the server answers 401",
                false => "accepts the leader's requests again",
            };
            let (from, line) = (leader.log_bytes(), format!("{} {line}", standby.name));
            // The log suppresses a warning that is repeated within a second.
            tokio::time::sleep(Duration::from_secs(1)).await;
            member.edit(&change)?;
            member.signal_agent(Signal::SIGHUP)?;
            wait::until(&line, SETTLE_LIMIT, || async {
                let log = leader.log_since(from);
                log.contains(&line).then_some(()).ok_or(log)
            })
            .await?;
            let (_, told) = cluster.ctl(&["doctor"]).await?;
            ensure!(told.contains(&finding) == refuses, "{told}");
        }
        let after = cluster.settle(SETTLE_LIMIT).await?;
        ensure!(after.timeline == before.timeline, "{before:?}, {after:?}");
        Ok(())
    });
}
