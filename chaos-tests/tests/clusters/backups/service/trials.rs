//! Where a trial restore runs, and what ends it.

use super::{add_rows, builder, ended, request, trial_dir, until, verify};
use anyhow::{Context, Result, ensure};
use chaos_tests::backups::{self, archive_all, backed_up, state_until};
use chaos_tests::procedures::{restorable, whole};
use chaos_tests::{Cluster, Member, cluster_test, disks, process};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

/// Archives a new segment, and returns its file in the repository.
async fn last_file(cluster: &Cluster, leader: &Member) -> Result<PathBuf> {
    add_rows(leader, 10).await?;
    let name = archive_all(leader).await?;
    let is_it = |path: &PathBuf| path.to_string_lossy().contains(&format!("/{name}-"));
    let file = backups::files(cluster.dir()).into_iter().find(is_it);
    file.context("the archived segment")
}

/// Waits until a trial replays WAL, and returns its member and its postmaster.
async fn replaying<'c>(cluster: &'c Cluster, not: Option<&Member>) -> Result<(&'c Member, i32)> {
    let postmaster = |member: &'c Member| {
        let text = fs::read_to_string(trial_dir(member).join("data/postmaster.pid")).ok()?;
        Some((member, text.lines().next()?.parse().ok()?))
    };
    let find = || {
        let mut all = cluster.members().iter().filter_map(postmaster);
        all.find(|(member, _)| not.is_none_or(|not| not.name != member.name))
    };
    until("a trial's server", || find().is_some()).await?;
    find().context("the trial's server")
}

/// The trials wait at a segment that cannot be read.
#[test]
fn a_trial_moves_on_when_its_member_is_killed_or_promoted_and_leaves_nothing() {
    cluster_test("trial_moves", async {
        let cluster = backed_up(builder(3)?).await?;
        let leader = whole(&cluster).await?;
        let held = last_file(&cluster, leader).await?;
        fs::set_permissions(&held, Permissions::from_mode(0o000))?;
        let id = request(leader, "/backup/verify", json!({})).await?;
        let (first, postmaster) = replaying(&cluster, None).await?;
        ensure!(first.name != leader.name);
        ensure!(request(leader, "/backup/verify", json!({})).await? == id);
        let stat = fs::read_to_string(format!("/proc/{postmaster}/stat"))?;
        let nice = stat.split(' ').nth(18).context("a priority")?;
        ensure!(nice.parse::<i32>()? >= 10, "{stat}");
        let shows = |state: &Value| state["running"]["member"] == *first.name;
        state_until(leader, "the trial", shows).await?;
        let copies = cluster.members().iter().filter(|m| trial_dir(m).exists());
        ensure!(copies.count() == 1);

        first.signal_agent(Signal::SIGKILL)?;
        until("the end of its server", || !process::alive(postmaster)).await?;
        let (second, postmaster) = replaying(&cluster, Some(first)).await?;
        ensure!(second.name != leader.name);
        first.start()?;
        until("the removal of the copy", || !trial_dir(first).exists()).await?;

        whole(&cluster).await?;
        let switchover = ["switchover", "--candidate", &second.name, "--force"];
        cluster.ctl_ok(&switchover).await?;
        let is_gone = || !process::alive(postmaster) && !trial_dir(second).exists();
        until("the end of the new leader's trial", is_gone).await?;
        fs::set_permissions(&held, Permissions::from_mode(0o640))?;
        let trial = ended(second, "last_trial", id).await?["last_trial"].take();
        ensure!(
            trial["error"].is_null() && trial["member"] != *second.name,
            "{trial}"
        );
        ensure!(cluster.members().iter().all(|m| !trial_dir(m).exists()));
        Ok(())
    });
}

#[test]
fn a_trial_runs_only_where_it_fits() {
    disks::enter().expect("a mount namespace");
    cluster_test("trial_without_room", async {
        let cluster = backed_up(builder(2)?.disks(true)).await?;
        let leader = whole(&cluster).await?;
        let standby = cluster.members().iter().find(|m| m.name != leader.name);
        // The reserve is 256 MB, and the backup has more than 20.
        let fill = |member: &Member| disks::fill(&member.disk().context("a disk")?, 266 << 20);
        fill(standby.context("a standby")?)?;
        let proof = verify(leader).await?;
        ensure!(
            proof["error"].is_null() && proof["member"] == *leader.name,
            "{proof}"
        );
        fill(leader)?;
        let trial = verify(leader).await?;
        let error = trial["error"].to_string();
        ensure!(trial["no_room"] == true, "{trial}");
        for member in cluster.members() {
            ensure!(
                error.contains(&member.name) && !trial_dir(member).exists(),
                "{error}"
            );
        }
        let (status, findings) = cluster.ctl(&["backup", "list", "--check"]).await?;
        ensure!(!status.success() && findings.contains("room"), "{findings}");
        ensure!(leader.document("/backup").await?["last_proved"] == proof["at"]);
        Ok(())
    });
}

#[test]
fn the_owners_restore_method_is_tried_and_must_reach_the_end_of_the_archive() {
    cluster_test("trial_of_method", async {
        let cluster = restorable(builder(2)?).await?;
        let leader = whole(&cluster).await?;
        let state = state_until(leader, "a plan", |state| state["next_trial"].is_u64()).await?;
        ensure!(state["restore_method"] == true && state["repository"].is_null());
        last_file(&cluster, leader).await?;
        let trial = verify(leader).await?;
        ensure!(
            trial["error"].is_null() && trial["reached"].is_u64(),
            "{trial}"
        );

        let before = leader.document("/backup").await?["last_proved"].take();
        fs::remove_file(last_file(&cluster, leader).await?)?;
        let trial = verify(leader).await?;
        ensure!(trial["error"].is_string(), "{trial}");
        ensure!(leader.document("/backup").await?["last_proved"] == before);
        Ok(())
    });
}

/// For each file that the trial fetches, the primary archives another.
#[test]
fn a_trial_ends_although_the_primary_writes_faster() {
    cluster_test("trial_chase", async {
        let cluster = restorable(builder(1)?).await?;
        let leader = whole(&cluster).await?;
        let (bin, dir) = (cluster.binaries().postgres.display(), leader.dir.display());
        let (script, port) = (leader.dir.join("get"), leader.postgres_port);
        let text = format!(
            "#!/bin/sh\nask() {{ {bin}/psql -h {dir} -p {port} -U postgres -Atc \"$1\"; }}\n\
             ask \"SELECT pg_create_restore_point('more'), pg_switch_wal()\" >/dev/null\n\
             while ls {dir}/data/pg_wal/archive_status | grep -q ready; do sleep 0.05; done\n\
             exec pgbackrest \"$@\"\n"
        );
        fs::write(&script, text)?;
        fs::set_permissions(&script, Permissions::from_mode(0o755))?;
        let file: Value = serde_norway::from_str(&fs::read_to_string(&leader.config)?)?;
        let method = file["garden"]["restore_method"]
            .as_str()
            .context("a method")?;
        let method = format!("{method} --cmd={}", script.display());
        leader
            .reconfigure(&json!({"garden": {"restore_method": method}}))
            .await?;
        last_file(&cluster, leader).await?;
        let trial = verify(leader).await?;
        ensure!(trial["error"].is_null(), "{trial}");
        Ok(())
    });
}
