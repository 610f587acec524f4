//! The HAProxy and PgBouncer that `gardenctl` sets up, with `follow-members`.

mod host;
mod limits;
mod passwords;

use anyhow::{Context, Result, ensure};
use chaos_tests::operate::NOTICED;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::template::SCOPE;
use chaos_tests::{Builder, Cluster, Member, cluster_test, wait};
use garden_ctl::proxy::{self, Server};
use host::{Host, SILENT_PORT, SilentSession};
use nix::sys::signal::Signal;
use serde_json::json;

/// A cluster with quorum commits, its leader, and a standby that can take over.
async fn cluster() -> Result<(Cluster, usize, usize)> {
    let login = json!({"username": proxy::POOLER_USER, "password": "a \"console\""});
    let builder = Builder::from_environment()?.quick().etcds(1);
    let builder = builder.configure(|settings| {
        settings.synchronous_mode = json!("quorum");
        settings.local = json!({"garden": {"pooler_authentication": login}});
    });
    let cluster = builder.start().await?;
    let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
    let next = *settled.synchronous.first().context("a standby")?;
    Ok((cluster, settled.leader, next))
}

/// The address from which a host's checks come.
const SOURCE: &str = "127.0.0.9";

/// A configuration whose only server is this member, after an owner's edit that sets [`SOURCE`].
fn only(member: &Member, port: u16) -> Result<String> {
    let server = Server::with_ports(&member.name, "127.0.0.1", port, member.rest_port);
    let server = server.map_err(anyhow::Error::msg)?;
    let sourced = format!("source {SOURCE}\n    option httpchk OPTIONS");
    let file = proxy::haproxy_cfg(&[server], Some(SCOPE), None);
    Ok(file.replace("option httpchk OPTIONS", &sourced))
}

async fn switchover(cluster: &Cluster, to: &Member) -> Result<String> {
    let args = ["switchover", "--force", "--candidate", &to.name];
    Ok(cluster.ctl(&args).await?.1)
}

/// Stops a standby, and waits until its key is gone.
async fn stop(cluster: &Cluster, member: &Member) -> Result<()> {
    member.stop_agent()?;
    let key = format!("members/{}", member.name);
    wait::until("the key expires", SETTLE_LIMIT, || async {
        let value = cluster.key(&key).await.map_err(|err| err.to_string())?;
        value.map_or(Ok(()), Err)
    })
    .await
}

#[test]
fn a_switchover_to_a_member_that_an_haproxy_lacks_is_refused_and_its_own_file_stays() {
    cluster_test("haproxy_lacks", async {
        let (cluster, leader, next) = cluster().await?;
        let (leader, next) = (cluster.member(leader)?, cluster.member(next)?);
        let by_hand = only(leader, leader.postgres_port)?.replace("# follow-members:", "#");
        let host = Host::new(&cluster, &by_hand)?;
        let before = host.read("haproxy.cfg");
        let _running = (host.start_haproxy()?, host.start_follower()?);
        host.writes_to(leader).await?;
        let finding = format!(
            "if {} led, writes through the HAProxy on {SOURCE}",
            next.name
        );
        let printed = switchover(&cluster, next).await?;
        ensure!(printed.contains(&format!("Error: {finding}")), "{printed}");
        let (status, printed) = cluster.ctl(&["doctor"]).await?;
        let line = printed.lines().find(|line| line.contains(&finding));
        ensure!(!status.success() && line.is_some(), "{printed}");
        println!("{}", line.unwrap_or_default());
        host.writes_to(leader).await?;
        host.shows("follow.log", "gardenctl has not written it")
            .await?;
        ensure!(host.read("haproxy.cfg") == before);
        Ok(())
    });
}

#[test]
fn haproxy_follows_the_members_without_a_reload_and_only_forget_removes_one() {
    cluster_test("haproxy_follows", async {
        let (cluster, old, next) = cluster().await?;
        let (old, next) = (cluster.member(old)?, cluster.member(next)?);
        let host = Host::new(&cluster, &only(old, SILENT_PORT)?)?;
        let mut haproxy = host.start_haproxy()?;
        let session = SilentSession::open().await?;
        let mut follower = host.start_follower()?;
        host.has_servers(3).await?;
        host.writes_to(old).await?;
        ensure!(session.is_open(), "a change of the list closed a session");

        follower.signal(Signal::SIGKILL)?;
        switchover(&cluster, next).await?;
        host.writes_to(next).await?;
        session.closes().await?;

        // The new follower has completed a round when it has noticed that HAProxy is down.
        stop(&cluster, old).await?;
        haproxy.signal(Signal::SIGTERM)?;
        haproxy.wait(NOTICED).context("HAProxy ends")?;
        let _follower = host.start_follower()?;
        host.shows("follow.log", "HAProxy does not respond").await?;
        let _haproxy = host.start_haproxy()?;
        host.has_servers(3).await?;
        host.writes_to(next).await?;

        cluster.ctl_ok(&["forget", &old.name, "--force"]).await?;
        host.has_servers(2).await?;
        let file = host.read("haproxy.cfg");
        ensure!(!file.contains(&old.name) && file.contains(SOURCE), "{file}");
        old.start()?;
        host.has_servers(3).await?;
        println!("{}", host.read("follow.log"));
        ensure!(!host.read("follow.log").contains("Reloaded"));
        Ok(())
    });
}

#[test]
fn a_file_without_sessions_follows_too_and_sessions_from_before_a_reload_end_with_their_primary() {
    cluster_test("haproxy_reloaded", async {
        let (cluster, old, next) = cluster().await?;
        let (old, next) = (cluster.member(old)?, cluster.member(next)?);
        let file = include_str!("haproxy-0.5.0.cfg")
            .replace("node1", &old.name)
            .replace(":5432", &format!(":{SILENT_PORT}"))
            .replace("8008", &old.rest_port.to_string());
        // The follower reloads an HAProxy that has no admin socket yet.
        let host = Host::new(&cluster, &file.replace("stats socket", "#"))?;
        let _haproxy = host.start_haproxy()?;
        let session = SilentSession::open().await?;
        host.write("haproxy.cfg", &file)?;
        let _follower = host.start_follower()?;
        host.has_servers(3).await?;
        host.writes_to(old).await?;
        host.shows("follow.log", "until the primary changes")
            .await?;
        ensure!(session.is_open(), "the reload closed a session");
        switchover(&cluster, next).await?;
        session.closes().await?;
        host.writes_to(next).await?;
        let log = host.read("follow.log");
        println!("{log}");
        ensure!(log.matches("Reloaded").count() == 1);
        Ok(())
    });
}

#[test]
fn a_new_role_gets_no_error_from_pgbouncer_in_a_switchover_and_a_roll() {
    cluster_test("pgbouncer_of_a_host", async {
        let (cluster, leader, next) = cluster().await?;
        let (leader, next) = (cluster.member(leader)?, cluster.member(next)?);
        let certs = host::certificate(&cluster)?;
        let tls = json!({"ssl": "on", "ssl_cert_file": certs.join("server.crt"), "ssl_key_file": certs.join("server.key")});
        let poolers = [proxy::pooler("127.0.0.1")];
        let change = json!({"postgresql": {"parameters": tls}, "garden": {"poolers": poolers}});
        cluster.patch(change).await?;
        for member in cluster.members() {
            member.sql_until("SHOW ssl", "on").await?;
        }
        leader
            .sql("CREATE ROLE shop LOGIN PASSWORD 'shop-secret'")
            .await?;
        leader
            .sql("CREATE DATABASE shop OWNER shop TEMPLATE template0")
            .await?;
        leader
            .sql("REVOKE ALL ON DATABASE shop FROM PUBLIC")
            .await?;
        let host = Host::new(&cluster, &only(leader, leader.postgres_port)?)?;
        let _running = (host.start_haproxy()?, host.start_follower()?);
        let _pooler = host.start_pgbouncer(leader, &certs).await?;
        host.has_servers(3).await?;
        host.writes_to(leader).await?;

        // pgbench stops at the first error. The second run logs in for each transaction.
        host.write("script.sql", "SELECT pg_current_xact_id();")?;
        let program = cluster.binaries().postgres.join("pgbench");
        let line = "-n -f script.sql -c 2 -R 20 -T 600 -P 1 -h 127.0.0.1 -p 6432 -U shop";
        let mut clients = Vec::new();
        for (log, more) in [("kept.log", "shop"), ("new.log", "-C shop")] {
            clients.push((
                log,
                host.spawn(&program, &format!("{line} {more}"), log, false)?,
            ));
            host.shows(log, "progress").await?;
        }
        let printed = switchover(&cluster, next).await?;
        ensure!(printed.contains("Successfully"), "{printed}");
        cluster.settle(SETTLE_LIMIT).await?;
        let rolled = cluster.ctl_ok(&["roll", "--all", "--force"]).await?;
        println!("{printed}{rolled}");
        for (log, mut client) in clients {
            client.signal(Signal::SIGALRM)?;
            let status = client.wait(NOTICED).context("pgbench ends")?;
            let output = host.read(log);
            ensure!(status.success() && !output.contains("error"), "{output}");
        }
        let (_, printed) = cluster.ctl(&["doctor"]).await?;
        ensure!(
            printed.contains("can pause and resume the poolers"),
            "{printed}"
        );
        Ok(())
    });
}
