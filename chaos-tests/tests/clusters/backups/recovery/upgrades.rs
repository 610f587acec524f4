//! `garden-agent recover` chooses the major version that the cluster had at the target.

use super::{ROWS, archive, order};
use anyhow::{Context, Result, ensure};
use chaos_tests::backups::{await_backups, new_directory};
use chaos_tests::procedures::{Layout, shell, upgradable_between, whole};
use chaos_tests::template::SCOPE;
use chaos_tests::{Builder, Cluster, cluster_test};
use serde_json::json;

/// Recovers a snapshot of the repository with the programs of `version`, and returns the output or the error.
fn recover(cluster: &Cluster, version: u32, options: &str) -> Result<String> {
    let (agent, dir) = (cluster.binaries().agent.display(), cluster.dir().display());
    let command = format!(
        "rm -rf copy; TMPDIR=$PWD \
         {agent} recover patroni.yml --bin-dir {dir}/pg{version} --from $PWD/snapshot --into copy --query \"{ROWS}\" {options} || true"
    );
    shell(cluster.member(0)?, &command)
}

fn gives(cluster: &Cluster, version: u32, options: &str, rows: &str) -> Result<()> {
    let printed = recover(cluster, version, options)?;
    ensure!(
        printed.lines().any(|line| line == rows),
        "{options} should give {rows}: {printed}"
    );
    Ok(())
}

/// Makes the snapshot, with only the oldest backups.
fn snapshot(cluster: &Cluster, backups: usize) -> Result<()> {
    let (member, dir) = (cluster.member(0)?, cluster.dir().display());
    // A backup that is running removes files meanwhile.
    let copy = format!("until rm -rf snapshot && cp -a {dir}/repository snapshot; do :; done");
    shell(member, &copy)?;
    let path = member
        .dir
        .join(format!("snapshot/backup/{SCOPE}/backup.info"));
    let text = std::fs::read_to_string(&path)?;
    let labels = text.lines().filter(|line| line.starts_with("20"));
    let lost: Vec<&str> = labels.skip(backups).collect();
    let kept: Vec<&str> = text.lines().filter(|line| !lost.contains(line)).collect();
    // pgBackRest's checksum is that of the other sections as JSON.
    let (mut sections, mut rest) = (Vec::new(), Vec::new());
    let mut name = "";
    for line in kept
        .into_iter()
        .filter(|line| !line.starts_with("backrest-checksum"))
    {
        match line.split_once('=') {
            Some((key, value)) => sections.push((name, format!("\"{key}\":{value}"))),
            None => name = line.trim_matches(['[', ']']),
        }
        rest.push(line);
    }
    let json = sections.chunk_by(|a, b| a.0 == b.0).map(|lines| {
        let pairs = Vec::from_iter(lines.iter().map(|line| line.1.as_str()));
        format!("\"{}\":{{{}}}", lines[0].0, pairs.join(","))
    });
    let json = format!("{{{}}}", Vec::from_iter(json).join(","));
    std::fs::write(member.dir.join("info.json"), json)?;
    let sum = shell(member, "sha1sum info.json | cut -c-40")?;
    let text = format!(
        "{}\nbackrest-checksum=\"{}\"\n",
        rest.join("\n"),
        sum.trim()
    );
    Ok(std::fs::write(path, text)?)
}

/// Two orders, so that a commit follows the returned time, which lies between them.
async fn orders(cluster: &Cluster, first: u32) -> Result<String> {
    let leader = whole(cluster).await?;
    let time = order(leader, first).await?;
    order(leader, first + 1).await?;
    archive(leader).await?;
    Ok(format!("--to '{time}'"))
}

/// Debian 12's pgBackRest knows no version after 15.
#[test]
fn each_time_is_recovered_with_its_version_around_an_upgrade_and_the_way_back() {
    cluster_test("recover_upgrade", async {
        let builder = Builder::from_environment()?.quick().etcds(1).members(2);
        let builder = builder.configure(|settings| {
            settings.synchronous_mode = json!("quorum");
            settings.local = json!({"postgresql": {"parameters": {"archive_mode": "on"}}});
        });
        let cluster = upgradable_between(14, 15, builder, Layout::Packaged).await?;
        let backup = json!({"repository": new_directory(&cluster, "repository")?, "verify": "off"});
        cluster.patch(json!({"garden": {"backup": backup}})).await?;
        await_backups(&cluster, 1).await?;
        let leader = whole(&cluster).await?;
        leader.sql("CREATE TABLE orders (n int)").await?;
        let old = orders(&cluster, 1).await?;
        cluster
            .ctl_ok(&["upgrade", "--to", "15", "--force", "--wait-for-standby"])
            .await?;
        await_backups(&cluster, 2).await?;
        let new = orders(&cluster, 3).await?;

        snapshot(&cluster, 2)?;
        gives(&cluster, 14, &old, "1")?;
        gives(&cluster, 15, &new, "1,2,3")?;
        snapshot(&cluster, 1)?;
        for options in ["", &new] {
            let printed = recover(&cluster, 14, options)?;
            let way = printed.split_once("garden-agent recover ");
            let way = way.and_then(|(_, rest)| rest.split_once(" --into"));
            gives(&cluster, 14, way.context(printed.clone())?.0, "1,2")?;
        }

        cluster.ctl_ok(&["upgrade", "--back", "--force"]).await?;
        shell(leader, "sleep 1")?;
        let back = orders(&cluster, 5).await?;
        snapshot(&cluster, 2)?;
        gives(&cluster, 14, &back, "1,2,5")?;
        gives(&cluster, 15, &new, "1,2,3")?;
        gives(&cluster, 14, &old, "1")
    });
}
