//! A copy beside a cluster that goes on with its work.

use super::{builder, copy, copy_dir, digest, has_no_copy, in_copy, refused};
use anyhow::{Context, Result, ensure};
use chaos_tests::backups::{LIMIT, backed_up, files, repository};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::{Cluster, Member, cluster_test, disks, http, process, wait};
use nix::sys::signal::Signal;

async fn standby(cluster: &Cluster) -> Result<&Member> {
    let leader = whole(cluster).await?;
    let mut members = cluster.members().iter();
    members
        .find(|member| member.name != leader.name)
        .context("no standby")
}

fn postmaster(member: &Member) -> Result<i32> {
    let text = std::fs::read_to_string(copy_dir(member).join("data/postmaster.pid"))?;
    Ok(text.lines().next().context("no pid")?.parse()?)
}

async fn disappears(cluster: &Cluster, pid: i32) -> Result<()> {
    wait::until("the removal of the copy", LIMIT, || async {
        let is_gone = has_no_copy(cluster) && !process::alive(pid);
        is_gone.then_some(()).ok_or("it is there".to_owned())
    })
    .await
}

#[test]
fn an_open_copy_replaces_nothing_and_blocks_nothing() {
    cluster_test("copy_beside", async {
        let cluster = backed_up(builder(2)?).await?;
        let (leader, other) = (whole(&cluster).await?, standby(&cluster).await?);
        leader
            .sql("CREATE TABLE orders AS SELECT generate_series(1, 500) n")
            .await?;
        let (then, time) = (
            leader.sql(&digest("orders")).await?,
            leader.sql("SELECT now()").await?,
        );
        leader.sql("DELETE FROM orders WHERE n > 9").await?;
        let now = leader.sql(&digest("orders")).await?;
        refused(&cluster, &["--to", "2001-01-01 00:00Z"], "has no copy").await?;
        ensure!(has_no_copy(&cluster));

        let printed = copy(&cluster, &["--to", &time, "--force"]).await?;
        ensure!(
            printed.contains("--copy --remove") && copy_dir(other).exists(),
            "{printed}"
        );
        ensure!(leader.sql(&digest("orders")).await? == now);
        let write = "SET default_transaction_read_only = off; CREATE TABLE copy_only (); SELECT pg_switch_wal(); CHECKPOINT";
        in_copy(&cluster, &printed, write)?;
        let is_history = |path: &std::path::PathBuf| path.ends_with("00000002.history");
        ensure!(!files(&repository(&cluster)).iter().any(is_history));
        refused(&cluster, &["--to", "latest"], "has a copy already").await?;
        let findings = cluster.ctl(&["doctor"]).await?.1;
        ensure!(findings.contains("keeps a restored copy"), "{findings}");
        let anonymous = "GET /garden/copy/dump?id=1 HTTP/1.0\r\n\r\n";
        ensure!(
            http::exchange(other.rest_port, anonymous, LIMIT)
                .await?
                .status
                == 401
        );

        let scope = chaos_tests::template::SCOPE;
        cluster
            .ctl_ok(&["reinit", scope, &other.name, "--force", "--wait"])
            .await?;
        whole(&cluster).await?;
        cluster
            .ctl_ok(&["switchover", "--candidate", &other.name, "--force"])
            .await?;
        whole(&cluster).await?;
        ensure!(in_copy(&cluster, &copy(&cluster, &[]).await?, &digest("orders"))? == then);

        let pid = postmaster(other)?;
        cluster
            .ctl_ok(&["restore", "--to", "latest", "--force"])
            .await?;
        ensure!(whole(&cluster).await?.sql(&digest("orders")).await? == now);
        disappears(&cluster, pid).await
    });
}

#[test]
fn a_copy_with_other_options_is_not_taken_for_the_requested_one() {
    cluster_test("copy_options", async {
        let cluster = backed_up(builder(1)?).await?;
        let leader = whole(&cluster).await?;
        shell(leader, "sleep 1")?;
        let time = leader.sql("SELECT now()").await?;
        for option in ["--timeline=1", "--accept-short"] {
            copy(&cluster, &["--to", &time, option]).await?;
            refused(&cluster, &["--to", &time], "has a copy already").await?;
            copy(&cluster, &["--to", &time, option]).await?;
            copy(&cluster, &["--remove"]).await?;
        }
        Ok(())
    });
}

#[test]
fn a_copy_ends_on_request_and_with_its_agent() {
    cluster_test("copy_removed", async {
        let cluster = backed_up(builder(2)?).await?;
        let member = standby(&cluster).await?;
        copy(&cluster, &["--to", "latest"]).await?;
        let pid = postmaster(member)?;
        copy(&cluster, &["--remove"]).await?;
        ensure!(has_no_copy(&cluster) && !process::alive(pid));

        copy(&cluster, &["--to", "latest"]).await?;
        let pid = postmaster(member)?;
        member.signal_agent(Signal::SIGKILL)?;
        ensure!(member.wait_agent(LIMIT) && copy_dir(member).exists());
        member.start()?;
        disappears(&cluster, pid).await?;

        let member = standby(&cluster).await?;
        copy(&cluster, &["--to", "latest"]).await?;
        let pid = postmaster(member)?;
        let (agent, config) = (cluster.binaries().agent.display(), member.config.display());
        ensure!(shell(member, &format!("{agent} {config}")).is_err());
        ensure!(process::alive(pid), "a second agent has removed the copy");
        member.stop_agent()?;
        wait::until("the end of the copy's server", LIMIT, || async {
            let has_ended = !process::alive(pid);
            has_ended.then_some(()).ok_or("it runs".to_owned())
        })
        .await
    });
}

/// The reserve of this disk is 256 MB.
#[test]
fn a_copy_gives_way_when_the_disk_gets_crowded() {
    disks::enter().expect("a mount namespace");
    cluster_test("copy_crowded", async {
        let cluster = backed_up(builder(1)?.disks(true)).await?;
        let member = whole(&cluster).await?;
        copy(&cluster, &["--to", "latest"]).await?;
        let pid = postmaster(member)?;
        disks::fill(&member.disk().context("no disk")?, 200 << 20)?;
        disappears(&cluster, pid).await?;
        let status = member.document("/garden/copy").await?.to_string();
        ensure!(!status.contains("open"), "{status}");
        member.sql("CREATE TABLE orders (n int)").await?;
        Ok(())
    });
}
