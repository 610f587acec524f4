//! What happens when etcd does not respond.

use anyhow::{Context, Result, ensure};
use chaos_tests::etcd::QUOTA;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST, SETTLE_LIMIT};
use chaos_tests::{
    Builder, Cluster, Fault, Settled, Writer, checker, cluster_test, etcd_api, store,
};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Without failsafe mode, this outage would be too long for a lease of 6 s.
const SHORT_OUTAGE: Duration = Duration::from_secs(6);

fn postmasters(cluster: &Cluster) -> Result<Vec<i32>> {
    let pids = cluster.members().iter().map(|member| member.postmaster());
    pids.collect::<Option<Vec<_>>>()
        .context("every member has a postmaster")
}

async fn primaries(cluster: &Cluster) -> usize {
    let mut count = 0;
    for member in cluster.members() {
        count += usize::from(member.check("/primary").await == Some(200));
    }
    count
}

#[test]
fn one_etcd_of_three_lost_changes_nothing() {
    cluster_test("one_etcd_lost", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let pids = postmasters(&cluster)?;
        for etcd in cluster.etcds() {
            // Stop one after the other, so that etcd's leader and the endpoint in use are among them.
            etcd.stop()?;
            let rest = Duration::from_secs(8);
            let without = cluster.steady(rest, SETTLE_LIMIT).await?;
            ensure!(
                without.leader == before.leader,
                "{} was not needed",
                etcd.name
            );
            etcd.start()?;
            let back = || async {
                if etcd.healthy().await {
                    Ok(())
                } else {
                    Err("not yet".into())
                }
            };
            chaos_tests::wait::until("etcd to be back", SETTLE_LIMIT, back).await?;
        }
        let after = cluster.settle(SETTLE_LIMIT).await?;
        ensure!(
            after.timeline == before.timeline,
            "nobody was promoted: {after:?}"
        );
        ensure!(
            postmasters(&cluster)? == pids,
            "no PostgreSQL was restarted"
        );
        Ok(())
    });
}

/// Stops all etcd servers at once.
fn stop_etcd(cluster: &Cluster) -> Result<()> {
    cluster.etcds().iter().try_for_each(|etcd| etcd.stop())
}

/// Far longer than the lease, and than the session of an agent in etcd (`ttl`, 20 s).
const FAILSAFE_OUTAGE: Duration = Duration::from_secs(45);

/// Longer than the lease, so that the primary stays writable only through failsafe mode.
const IN_FAILSAFE: Duration = Duration::from_secs(12);

#[test]
fn in_failsafe_mode_the_primary_continues_while_every_member_responds() {
    cluster_test("failsafe", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let all = |found: &Value| found.as_object().is_some_and(|all| all.len() == 3);
        cluster.key_until("failsafe", "every member", all).await?;
        let pids = postmasters(&cluster)?;
        let writer = Writer::through_haproxy(&cluster).await?;
        let from = Instant::now();
        stop_etcd(&cluster)?;
        tokio::time::sleep(IN_FAILSAFE).await;
        let place = idle_slot(&cluster, &before).await?;
        // The restarted agent has never read etcd, but still accepts the leader's `POST /failsafe`.
        let standby = *before.replicas.last().context("a standby")?;
        Fault::KillAgent(standby).inject(&cluster)?;
        cluster.member(standby)?.start()?;
        tokio::time::sleep(FAILSAFE_OUTAGE - IN_FAILSAFE).await;
        let moved = idle_slot(&cluster, &before).await?;
        ensure!(moved > place, "idle slots move along: {place} to {moved}");
        let gap = writer.ledger().gap(from, Instant::now());
        println!("etcd gone for {FAILSAFE_OUTAGE:?} in failsafe mode: write gap {gap:?}");
        writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
        cluster.start_etcd().await?;
        let after = cluster.steady(REST, SETTLE_LIMIT).await?;
        ensure!(after == before, "{after:?} instead of {before:?}");
        ensure!(
            postmasters(&cluster)? == pids,
            "no PostgreSQL was restarted"
        );

        let second = released_after_an_outage(&cluster, &writer, &after).await?;
        one_member_lost(&cluster, &writer, &second).await?;
        let last = cluster.settle(SETTLE_LIMIT).await?;
        let ledger = writer.stop().await;
        let verdict = checker::check(&cluster, last.leader, &[ledger]).await?;
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}

/// Another application has filled etcd. Each server refuses writes then, and serves all other requests.
#[test]
fn a_full_etcd_does_not_stop_the_primary() {
    cluster_test("etcd_full", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let before = cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
        let pids = postmasters(&cluster)?;
        let writer = Writer::through_haproxy(&cluster).await?;
        let servers: Vec<u16> = cluster
            .etcds()
            .iter()
            .map(|etcd| etcd.client_port)
            .collect();
        let (text, from) = (vec![b'x'; 1 << 20], Instant::now());
        let mut refused = None;
        for number in 0..2 * (QUOTA >> 20) {
            let put = etcd_api::put(&servers, &format!("/another/{number}"), &text).await;
            if let Err(why) = put {
                refused = Some(format!("{why:#}"));
                break;
            }
        }
        let refused = refused.context("etcd is never full")?;
        ensure!(refused.contains("space exceeded"), "{refused}");
        tokio::time::sleep(FAILSAFE_OUTAGE).await;
        let gap = writer.ledger().gap(from, Instant::now());
        println!("etcd full for {FAILSAFE_OUTAGE:?}: write gap {gap:?}");
        writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
        let leader = cluster.member(before.leader)?;
        ensure!(leader.check("/primary").await == Some(200), "it leads on");
        ensure!(postmasters(&cluster)? == pids, "nothing was restarted");
        for (command, sentence) in [
            ("doctor", "nobody can take over"),
            ("explain", "impossible, because etcd is full"),
            ("list", "etcd is full, so there is no failover"),
        ] {
            let (_, told) = cluster.ctl(&[command]).await?;
            ensure!(told.contains(sentence), "{told}");
        }
        let ledger = writer.stop().await;
        let verdict = checker::check(&cluster, before.leader, &[ledger]).await?;
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}

/// The position of a standby's slot for the other standby.
async fn idle_slot(cluster: &Cluster, settled: &Settled) -> Result<u64> {
    let (Some(first), Some(second)) = (settled.replicas.first(), settled.replicas.last()) else {
        anyhow::bail!("two standbys, not {settled:?}");
    };
    let sql = format!(
        "SELECT (restart_lsn - '0/0')::bigint FROM pg_replication_slots WHERE slot_name = '{}'",
        cluster.member(*second)?.name
    );
    let found = cluster.member(*first)?.sql(&sql).await?;
    found.parse().with_context(|| format!("{sql}: {found}"))
}

/// When a leader is stopped in an orderly way after an outage, another member must take over at once. The failsafe
/// grants were for the old leader, so no member has to wait until they expire.
async fn released_after_an_outage(
    cluster: &Cluster,
    writer: &Writer,
    before: &Settled,
) -> Result<Settled> {
    let postmaster = cluster.member(before.leader)?.postmaster();
    stop_etcd(cluster)?;
    tokio::time::sleep(IN_FAILSAFE).await;
    // An ordinary restart of a standby, for which no commit waits.
    let idle = |index: &&usize| !before.synchronous.contains(*index);
    let standby = before.replicas.iter().find(idle).context("a standby")?;
    let (standby, restarted) = (cluster.member(*standby)?, Instant::now());
    standby.stop_agent()?;
    standby.start()?;
    tokio::time::sleep(IN_FAILSAFE).await;
    let gap = writer.ledger().gap(restarted, Instant::now());
    println!("a standby restarted in failsafe mode: write gap {gap:?}");
    writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
    cluster.start_etcd().await?;
    let settled = cluster.steady(REST, SETTLE_LIMIT).await?;
    ensure!(settled == *before, "{settled:?} instead of {before:?}");
    let old = cluster.member(before.leader)?;
    ensure!(old.postmaster() == postmaster, "the primary was restarted");
    let logs: Vec<usize> = cluster
        .members()
        .iter()
        .map(|one| one.log_bytes())
        .collect();
    let from = Instant::now();
    old.stop_agent()?;
    let ack = writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
    let gap = writer.ledger().gap(from, ack.at);
    println!("leader stopped in order after an outage in failsafe mode: write gap {gap:?}");
    for (member, since) in cluster.members().iter().zip(logs) {
        let log = member.log_since(since);
        ensure!(
            !log.contains("I promised a primary"),
            "{} waited: {log}",
            member.name
        );
    }
    old.start()?;
    cluster.steady(REST, SETTLE_LIMIT).await
}

/// If a member does not respond, it might have become the leader, so the primary must stop until etcd is back.
async fn one_member_lost(cluster: &Cluster, writer: &Writer, before: &Settled) -> Result<()> {
    stop_etcd(cluster)?;
    tokio::time::sleep(IN_FAILSAFE).await;
    ensure!(primaries(cluster).await == 1, "failsafe mode is active");
    let lost = *before.replicas.first().context("a standby")?;
    let from = Instant::now();
    Fault::LoseNode(lost).inject(cluster)?;
    let nobody = || async {
        match primaries(cluster).await {
            0 => Ok(()),
            count => Err(format!("{count} primaries")),
        }
    };
    chaos_tests::wait::until("the primary to stop", Duration::from_secs(30), nobody).await?;
    println!(
        "a member lost in failsafe mode: no primary after {:?}",
        from.elapsed()
    );
    let quiet = Instant::now();
    tokio::time::sleep(Duration::from_secs(3)).await;
    let late = writer.ledger().acked_between(quiet, Instant::now());
    ensure!(late == 0, "{late} rows were acknowledged without a leader");
    cluster.start_etcd().await?;
    Fault::ReturnNode(lost).inject(cluster)?;
    cluster.settle(SETTLE_LIMIT).await?;
    writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
    Ok(())
}

#[test]
fn a_running_cluster_restores_its_keys_after_etcd_is_wiped() {
    cluster_test("etcd_wiped", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let known = json!({ "maximum_lag_on_failover": 7_654_321 });
        cluster.patch(known.clone()).await?;
        let system = cluster.key("initialize").await?.context("initialised")?;
        let writer = Writer::through_haproxy(&cluster).await?;
        // Wait until the members have read the change, because they will write it back.
        cluster.steady(Duration::from_secs(5), SETTLE_LIMIT).await?;
        let from = Instant::now();
        let keys = store::wipe(&cluster).await?;
        let ack = writer.wait_ack_after(from + REST, SETTLE_LIMIT).await?;
        let after = cluster
            .steady(Duration::from_secs(10), SETTLE_LIMIT)
            .await?;
        println!(
            "{keys} keys wiped: write gap {:?}, timeline {} after {}",
            writer.ledger().gap(from, ack.at),
            after.timeline,
            before.timeline
        );
        ensure!(
            after.leader == before.leader,
            "{after:?} instead of {before:?}"
        );
        // The system identifier is a number that is too large for some JSON parsers.
        let again = |found: &Value| match found {
            Value::Number(number) => number.to_string() == system,
            other => other.as_str() == Some(&system),
        };
        cluster.key_until("initialize", "as it was", again).await?;
        let kept = |found: &Value| {
            found.get("maximum_lag_on_failover") == known.get("maximum_lag_on_failover")
        };
        cluster
            .key_until("config", "as it was changed last", kept)
            .await?;
        cluster
            .key_until("status", "written", |found| found.get("optime").is_some())
            .await?;
        let synchronous = |found: &Value| !found.get("sync_standby").is_none_or(Value::is_null);
        cluster.key_until("sync", "standbys", synchronous).await?;
        let ledger = writer.stop().await;
        let verdict = checker::check(&cluster, after.leader, &[ledger]).await?;
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}

/// etcd has lost its disks, and is started again without data.
#[test]
fn a_running_primary_soon_accepts_writes_after_etcd_is_replaced_by_an_empty_one() {
    cluster_test("etcd_replaced", async {
        let cluster = Builder::from_environment()?
            .quick()
            .configure(|settings| settings.synchronous_mode = json!("quorum"))
            .start()
            .await?;
        let before = cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
        let pids = postmasters(&cluster)?;
        let writer = Writer::through_haproxy(&cluster).await?;
        let from = Instant::now();
        stop_etcd(&cluster)?;
        for etcd in cluster.etcds() {
            etcd.wipe(false)?;
        }
        cluster.start_etcd().await?;
        let after = cluster
            .steady(Duration::from_secs(10), SETTLE_LIMIT)
            .await?;
        let gap = writer.ledger().gap(from, Instant::now());
        println!("etcd replaced by an empty one: write gap {gap:?}");
        ensure!(after.leader == before.leader, "{after:?}");
        ensure!(
            postmasters(&cluster)? == pids,
            "no PostgreSQL was restarted"
        );
        let ledger = writer.stop().await;
        let verdict = checker::check(&cluster, after.leader, &[ledger]).await?;
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}

/// `./deploy/test --full` runs these.
mod quick {
    use super::*;

    #[test]
    fn an_election_in_etcd_changes_nothing() {
        cluster_test("etcd_outage_short", async {
            let cluster = Builder::from_environment()?.start().await?;
            let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
            let pids = postmasters(&cluster)?;
            let writer = Writer::through_haproxy(&cluster).await?;
            let from = Instant::now();
            Fault::FreezeEtcd.inject(&cluster)?;
            tokio::time::sleep(SHORT_OUTAGE).await;
            let view = cluster.haproxy().view().await?;
            Fault::ThawEtcd.inject(&cluster)?;
            let after = cluster
                .steady(Duration::from_secs(12), SETTLE_LIMIT)
                .await?;
            println!(
                "etcd frozen for {SHORT_OUTAGE:?}: write gap {:?}",
                writer.ledger().gap(from, Instant::now())
            );
            ensure!(view.writes.len() == 1, "HAProxy kept the leader: it {view}");
            ensure!(
                after.leader == before.leader && after.timeline == before.timeline,
                "{after:?}"
            );
            ensure!(
                postmasters(&cluster)? == pids,
                "no PostgreSQL was restarted"
            );
            let ledger = writer.stop().await;
            let verdict = checker::check(&cluster, after.leader, &[ledger]).await?;
            ensure!(verdict.clean(), "{verdict}");
            Ok(())
        });
    }

    #[test]
    fn without_failsafe_mode_a_long_outage_stops_writes_and_ends_with_a_leader() {
        cluster_test("etcd_outage_long", async {
            let cluster = Builder::from_environment()?
                .quick()
                .configure(|settings| settings.dynamic = json!({ "failsafe_mode": false }))
                .start()
                .await?;
            cluster.settle(BOOTSTRAP_LIMIT).await?;
            let writer = Writer::through_haproxy(&cluster).await?;
            let from = Instant::now();
            Fault::FreezeEtcd.inject(&cluster)?;
            tokio::time::sleep(Duration::from_secs(26)).await;
            let primaries = primaries(&cluster).await;
            let (before, now) = (Instant::now() - Duration::from_secs(2), Instant::now());
            let late = writer.ledger().acked_between(before, now);
            Fault::ThawEtcd.inject(&cluster)?;
            ensure!(primaries == 0, "without a lease nobody leads");
            ensure!(late == 0, "without a leader nobody acknowledges");
            let after = cluster.settle(SETTLE_LIMIT).await?;
            writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
            let log = cluster.member(after.leader)?.log_since(0);
            ensure!(log.contains("etcd answers again"), "{log}");
            println!(
                "etcd frozen for 26 s: write gap {:?}",
                writer.ledger().gap(from, Instant::now())
            );
            let ledger = writer.stop().await;
            let verdict = checker::check(&cluster, after.leader, &[ledger]).await?;
            ensure!(verdict.clean(), "{verdict}");
            Ok(())
        });
    }
}
