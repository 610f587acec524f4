//! Replaces Patroni with garden-agent in a running cluster under load, node by node, and goes back again. Both use the
//! documented script. The tests carry out its `systemctl` commands.

use anyhow::{Context, Result, ensure};
use chaos_tests::mixed::{Lives, Released, Tool, held};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::store::Way;
use chaos_tests::systemd::Systemd;
use chaos_tests::{Cluster, Settled, Writer, checker, cluster_test};
use serde_json::json;
use std::time::{Duration, Instant};

/// Time limit for the leader to change the kind of lock. It does that after the key of the last Patroni
/// member has expired,
/// which takes 20 s.
const SWITCHED: Duration = Duration::from_secs(60);

/// Migrates all nodes, the standbys first and the leader last, as the page says. PostgreSQL is not restarted on the
/// standbys, and once on the leader, by its switchover.
async fn roll(
    cluster: &Cluster,
    systemd: &Systemd,
    writer: &Writer,
    before: &Settled,
    back: &[&str],
) -> Result<Settled> {
    let order = before.replicas.iter().chain([&before.leader]);
    for node in order.copied().collect::<Vec<_>>() {
        let name = cluster.member(node)?.name.clone();
        // The leader may have chosen another synchronous standby while an agent was down.
        let now = cluster.settle(SETTLE_LIMIT).await?;
        let candidate = *now.synchronous.first().context("a synchronous standby")?;
        let candidate = cluster.member(candidate)?.name.clone();
        let (lives, from) = (Lives::count(cluster), Instant::now());
        let mut words = back.to_vec();
        words.extend(["--candidate", &candidate]);
        systemd.migrate(cluster, node, &words).await?;
        let took = from.elapsed();
        let settled = cluster.settle(SETTLE_LIMIT).await?;
        let ack = writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
        println!(
            "{name}{}: {:.1} s, write gap {:.2} s, PostgreSQL restarts: {}",
            if node == before.leader {
                " (leader)"
            } else {
                ""
            },
            took.as_secs_f64(),
            writer.ledger().gap(from, ack.at).as_secs_f64(),
            lives.describe()
        );
        for member in cluster.members() {
            let allowed = usize::from(node == before.leader && member.name == name);
            let restarts = lives.restarts(&member.name);
            ensure!(
                restarts <= allowed,
                "{} was restarted {restarts} times",
                member.name
            );
        }
        let handed = node == before.leader;
        ensure!((settled.leader != before.leader) == handed, "{settled:?}");
    }
    cluster.settle(SETTLE_LIMIT).await
}

#[test]
fn a_patroni_cluster_is_replaced_node_by_node_and_rolled_back() {
    let released = Released::find().expect("the released Patroni");
    cluster_test("migration", async {
        let builder = released.beside_ours(&[0, 1, 2])?;
        let cluster = builder
            .configure(|settings| settings.synchronous_mode = json!(true))
            .start()
            .await?;
        let first = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let systemd = Systemd::new(&cluster)?;
        let writer = Writer::through_haproxy(&cluster).await?;

        // A dry run must change nothing.
        let said = systemd
            .migrate(&cluster, first.leader, &["--dry-run"])
            .await?;
        println!("{said}");
        ensure!(said.contains("would do"), "{said}");
        ensure!(
            cluster.settle(SETTLE_LIMIT).await? == first,
            "a dry run changes nothing"
        );

        a_refused_switchover_ends_the_script(&cluster, &systemd, &first).await?;

        let ours = roll(&cluster, &systemd, &writer, &first, &[]).await?;
        held(&cluster, Way::Native, SWITCHED).await?;
        println!(
            "all members are ours: {} rows acknowledged so far",
            writer.acked()
        );
        released.ctl(&cluster, Tool::Patronictl, &["list"]).await?;

        let theirs = roll(&cluster, &systemd, &writer, &ours, &["--back"]).await?;
        held(&cluster, Way::Compatible, SWITCHED).await?;
        // Patroni must be able to restart a server that our guardian has started.
        let replica = *theirs.replicas.first().context("a standby")?;
        restarted_by_patroni(&released, &cluster, replica).await?;
        let last = cluster.settle(SETTLE_LIMIT).await?;
        let ledger = writer.stop().await;
        let verdict = checker::check(&cluster, last.leader, &[ledger]).await?;
        println!("there and back: {verdict}");
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}

async fn a_refused_switchover_ends_the_script(
    cluster: &Cluster,
    systemd: &Systemd,
    now: &Settled,
) -> Result<()> {
    let mut standbys = now.replicas.iter();
    let unfit = standbys.find(|node| !now.synchronous.contains(node));
    let unfit = cluster.member(*unfit.context("an asynchronous standby")?)?;
    let words = ["--candidate", &unfit.name];
    let ended = systemd.migrate(cluster, now.leader, &words).await;
    let said = format!("{:#}", ended.err().context("the script has ended well")?);
    ensure!(said.contains("the switchover was refused"), "{said}");
    Ok(())
}

/// After the rollback, our guardian stays only until the server that it started has ended. So Patroni can restart
/// PostgreSQL, and the guardian ends.
async fn restarted_by_patroni(released: &Released, cluster: &Cluster, node: usize) -> Result<()> {
    let member = cluster.member(node)?;
    let scope = chaos_tests::template::SCOPE;
    let args = ["restart", scope, &member.name, "--force"];
    released.ctl(cluster, Tool::Patronictl, &args).await?;
    chaos_tests::wait::until("the guardian's end", SWITCHED, || async {
        match member.guardian() {
            None => Ok(()),
            Some(pid) => Err(format!("guardian {pid} still runs")),
        }
    })
    .await?;
    ensure!(member.postmaster().is_some(), "the new server runs");
    Ok(())
}

/// With Patroni's section `etcd`, the cluster is in a store that our agent does not use. It is moved while the cluster
/// is in pause, and no PostgreSQL is restarted, not even the leader's.
#[test]
fn a_cluster_in_etcds_v2_store_is_moved_within_one_pause_and_back() {
    let released = Released::find().expect("the released Patroni");
    cluster_test("migration_v2", async {
        let builder = released.beside_ours(&[0, 1, 2])?;
        let cluster = builder
            .configure(|settings| {
                settings.old_store = true;
                settings.synchronous_mode = json!(true);
            })
            .start()
            .await?;
        let first = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let systemd = Systemd::new(&cluster)?;
        let writer = Writer::through_haproxy(&cluster).await?;
        let lives = Lives::count(&cluster);
        for back in [None, Some("--back")] {
            move_all(&released, &cluster, &systemd, &first, back).await?;
            let now = cluster.settle(SETTLE_LIMIT).await?;
            ensure!(now.leader == first.leader, "{now:?}, not {first:?}");
            writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
            println!(
                "PostgreSQL restarts {}: {}",
                back.unwrap_or("there"),
                lives.describe()
            );
            for member in cluster.members() {
                ensure!(
                    lives.restarts(&member.name) == 0,
                    "{} was restarted",
                    member.name
                );
            }
        }
        let ledger = writer.stop().await;
        let verdict = checker::check(&cluster, first.leader, &[ledger]).await?;
        println!("there and back: {verdict}");
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}

/// Moves all nodes, the standbys first. Before that, the script refuses to move the leader.
async fn move_all(
    released: &Released,
    cluster: &Cluster,
    systemd: &Systemd,
    first: &Settled,
    back: Option<&str>,
) -> Result<()> {
    let patronictl = released.patronictl.display().to_string();
    let mut words = vec!["--patronictl", patronictl.as_str()];
    words.extend(back);
    let refused = systemd.migrate(cluster, first.leader, &words).await;
    let refused = refused.err().context("the leader is the last")?;
    ensure!(
        format!("{refused:#}").contains("it is the last one"),
        "{refused:#}"
    );
    for node in first.replicas.iter().chain([&first.leader]) {
        let begin = Instant::now();
        let said = systemd.migrate(cluster, *node, &words).await?;
        println!(
            "node{}: {:.1} s\n{said}",
            node + 1,
            begin.elapsed().as_secs_f64()
        );
    }
    Ok(())
}
