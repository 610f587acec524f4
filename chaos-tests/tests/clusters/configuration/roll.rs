//! `gardenctl roll`, and `gardenctl restart` of several members.

use anyhow::{Context, Result, ensure};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::workload::Writer;
use chaos_tests::{Builder, Cluster, Member, checker, cluster_test, wait};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::process::{Child, Command, Stdio};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

const ROLL: [&str; 4] = ["roll", "--force", "--drain", "0"];

async fn set(cluster: &Cluster, parameters: Value) -> Result<()> {
    cluster
        .patch(json!({"postgresql": {"parameters": parameters}}))
        .await
}

fn postmasters(cluster: &Cluster) -> Vec<Option<i32>> {
    cluster.members().iter().map(Member::postmaster).collect()
}

async fn all_show(cluster: &Cluster, name: &str, wanted: &str) -> Result<()> {
    for member in cluster.members() {
        let value = member.sql(&format!("SHOW {name}")).await?;
        ensure!(value == wanted, "{name} of {} is {value}", member.name);
    }
    Ok(())
}

/// Runs a command that must exit with 1 and print `reason`.
async fn fails(cluster: &Cluster, args: &[&str], reason: &str) -> Result<String> {
    let (status, text) = cluster.ctl(args).await?;
    println!("{text}");
    ensure!(
        status.code() == Some(1) && text.contains(reason),
        "{args:?}: {status}\n{text}"
    );
    Ok(text)
}

/// A `gardenctl roll` process that is killed when this value is dropped.
struct Background(Child);

impl Background {
    fn start(cluster: &Cluster, drain: &str) -> Result<Self> {
        let mut command = Command::new(&cluster.binaries().ctl);
        command.arg("-c").arg(&cluster.member(0)?.config);
        command.args(["roll", "--force", "--drain", drain]);
        command.env("HOME", cluster.dir()).stdin(Stdio::null());
        Ok(Self(command.spawn().context("start gardenctl")?))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Starts `gardenctl` with piped standard streams, so that the test can interact with a rolling restart.
fn piped(cluster: &Cluster, args: &[&str]) -> Result<tokio::process::Child> {
    let mut command = tokio::process::Command::new(&cluster.binaries().ctl);
    command.arg("-c").arg(&cluster.member(0)?.config);
    command.args(["roll", "--force"]).args(args);
    command.env("HOME", cluster.dir()).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command.spawn().context("start gardenctl")
}

#[test]
fn a_standby_that_is_promoted_during_its_drain_is_not_restarted() {
    cluster_test("roll_promoted", async {
        let builder = Builder::from_environment()?.quick().etcds(1).members(2);
        let cluster = builder.start().await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let standby = cluster.member(*settled.replicas.first().context("a standby")?)?;
        let before = standby.postmaster();
        let roll = piped(&cluster, &["--member", &standby.name, "--drain", "15"])?;
        standby.check_until("/replica", 503).await?;
        let switchover = ["switchover", "--force", "--candidate", &standby.name];
        cluster.ctl_ok(&switchover).await?;
        let output = roll.wait_with_output().await?;
        ensure!(output.status.code() == Some(1), "{output:?}");
        ensure!(standby.postmaster() == before, "the primary was restarted");
        Ok(())
    });
}

#[test]
fn a_restart_command_replaces_the_named_members_as_standbys() {
    cluster_test("roll_command", async {
        let builder = Builder::from_environment()?.quick().etcds(1);
        let cluster = builder.start().await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let leader = cluster.member(settled.leader)?;
        let standby = cluster.member(settled.replicas[0])?;
        let other = cluster.member(settled.replicas[1])?;
        let before = postmasters(&cluster);
        fails(
            &cluster,
            &["roll", "--member", "nobody"],
            "nobody is not a member",
        )
        .await?;
        let failing = ["--member", &standby.name, "--restart-command", "exit 7"];
        fails(
            &cluster,
            &[&ROLL[..], &failing[..]].concat(),
            "exit status: 7",
        )
        .await?;
        ensure!(postmasters(&cluster) == before, "a member was restarted");

        set(&cluster, json!({"max_files_per_process": 900})).await?;
        let command = r#"echo "replace $1" && read -r status && exit "$status""#;
        let members = ["--member", &leader.name, "--member", &standby.name];
        let options = ["--drain", "0", "--restart-command", command];
        let mut roll = piped(&cluster, &[members, options].concat())?;
        let mut input = roll.stdin.take().context("stdin")?;
        let mut lines = BufReader::new(roll.stdout.take().context("stdout")?).lines();
        let mut expected = [standby, leader].into_iter();
        while let Some(line) = lines.next_line().await? {
            println!("{line}");
            let Some(name) = line.strip_prefix("replace ") else {
                continue;
            };
            let member = expected.next().context("one command too many")?;
            ensure!(member.name == name, "{line}");
            ensure!(member.check("/primary").await == Some(503), "{name} leads");
            member.signal_agent(Signal::SIGTERM)?;
            ensure!(member.wait_agent(SETTLE_LIMIT), "{name} does not stop");
            // The command ends while the agent is still absent.
            input.write_all(b"0\n").await?;
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            member.start()?;
        }
        ensure!(roll.wait().await?.success() && expected.next().is_none());
        ensure!(leader.sql("SHOW max_files_per_process").await? == "900");
        ensure!(other.postmaster() == before[settled.replicas[1]]);
        Ok(())
    });
}

#[test]
fn a_roll_that_is_killed_continues_when_it_is_run_again() {
    cluster_test("roll_killed", async {
        let builder = Builder::from_environment()?.quick().etcds(1);
        let builder = builder.configure(|settings| settings.synchronous_mode = json!("quorum"));
        let cluster = builder.start().await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        let before = postmasters(&cluster);
        set(&cluster, json!({"max_connections": 60})).await?;
        // The rolling restart begins right after the change, so it has to wait until the members have seen it.
        let plan = cluster.ctl_ok(&["roll", "--dry-run"]).await?;
        ensure!(
            plan.matches("max_connections 50->60").count() == 3,
            "{plan}"
        );
        let index = *settled.replicas.first().context("a standby")?;
        let first = cluster.member(index)?;

        let roll = Background::start(&cluster, "600")?;
        first.check_until("/replica", 503).await?;
        drop(roll);
        first.check_until("/replica", 200).await?;
        ensure!(postmasters(&cluster) == before, "a member was restarted");

        let roll = Background::start(&cluster, "2")?;
        first.sql_until("SHOW max_connections", "60").await?;
        drop(roll);
        let restarted = first.postmaster();
        println!("{}", cluster.ctl_ok(&ROLL).await?);
        ensure!(first.postmaster() == restarted, "it was restarted twice");
        all_show(&cluster, "max_connections", "60").await?;
        let after = cluster.settle(SETTLE_LIMIT).await?;
        ensure!(
            after.timeline == settled.timeline + 1,
            "one switchover: {after:?}"
        );
        let verdict = checker::check(&cluster, after.leader, &[writer.stop().await]).await?;
        ensure!(verdict.clean(), "{verdict}");
        ensure!(cluster.ctl_ok(&ROLL).await?.contains("Nothing to do"));
        Ok(())
    });
}

#[test]
fn a_roll_lowers_one_parameter_and_raises_another_in_strict_mode() {
    cluster_test("roll_lowered", async {
        let builder = Builder::from_environment()?.quick().etcds(1).members(2);
        let strict = json!({"synchronous_mode_strict": true});
        let cluster = builder
            .configure(|settings| settings.dynamic = strict)
            .start()
            .await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        set(
            &cluster,
            json!({"max_connections": 40, "max_wal_senders": 12}),
        )
        .await?;
        let text = cluster.ctl_ok(&ROLL).await?;
        println!("{text}");
        ensure!(text.contains("commits wait"), "{text}");
        all_show(&cluster, "max_connections", "40").await?;
        all_show(&cluster, "max_wal_senders", "12").await?;
        ensure!(cluster.settle(SETTLE_LIMIT).await?.leader == settled.leader);
        // `restart --pending` also waits until the members have seen a change.
        set(&cluster, json!({"max_connections": 45})).await?;
        cluster
            .ctl_ok(&["restart", "garden", "--pending", "--force"])
            .await?;
        all_show(&cluster, "max_connections", "45").await
    });
}

#[test]
fn a_typing_error_is_not_rolled_out_as_the_default() {
    cluster_test("roll_invalid", async {
        let builder = Builder::from_environment()?.quick().etcds(1).members(1);
        let cluster = builder.start().await?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        let before = postmasters(&cluster);
        let edit = [
            "edit-config",
            "-p",
            "max_connections=6O",
            "--force",
            "--allow-invalid",
        ];
        let (_, text) = cluster.ctl(&edit).await?;
        ensure!(text.contains("must be a whole number"), "{text}");
        let text = cluster.ctl_ok(&ROLL).await?;
        ensure!(text.contains("max_connections is not valid"), "{text}");
        let misspelt = json!({"max_connections": 50, "max_conections": 60});
        set(&cluster, misspelt).await?;
        let (status, text) = cluster.ctl(&ROLL).await?;
        ensure!(
            status.success() && text.contains("max_conections"),
            "{text}"
        );
        ensure!(postmasters(&cluster) == before, "a member was stopped");
        Ok(())
    });
}

#[test]
fn settings_that_cannot_start_never_reach_the_primary() {
    cluster_test("roll_refused", async {
        let cluster = Builder::from_environment()?
            .quick()
            .etcds(1)
            .start()
            .await?;
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let before = postmasters(&cluster);
        set(
            &cluster,
            json!({"shared_preload_libraries": "pg_stat_statements,not_installed"}),
        )
        .await?;
        fails(&cluster, &ROLL, "not_installed").await?;
        fails(&cluster, &["doctor"], "would not start again").await?;
        let restart = ["restart", "garden", "--pending", "--force"];
        let text = fails(&cluster, &restart, "not_installed").await?;
        ensure!(text.matches("Failed: restart").count() == 1, "{text}");
        set(&cluster, json!({"shared_preload_libraries": null})).await?;

        // The members' own files set this parameter.
        for (size, starts) in [("640GB", false), ("64MB", true)] {
            for member in cluster.members() {
                let from = member.log_bytes();
                let change = json!({"postgresql": {"parameters": {"shared_buffers": size}}});
                member.reconfigure(&change).await?;
                wait::until("the reload", SETTLE_LIMIT, || async {
                    let log = member.log_since(from);
                    log.contains("has changed and was reloaded")
                        .then_some(())
                        .ok_or(log)
                })
                .await?;
            }
            if !starts {
                fails(&cluster, &ROLL, "MB of shared memory").await?;
                fails(&cluster, &restart, "MB of shared memory").await?;
            }
        }
        ensure!(postmasters(&cluster) == before, "a member was stopped");

        // With a passphrase command, this error is detected only when PostgreSQL really starts.
        set(
            &cluster,
            json!({"max_connections": 60, "ssl": "on", "ssl_passphrase_command": "true"}),
        )
        .await?;
        fails(&cluster, &ROLL, "could not load server certificate").await?;
        let now = postmasters(&cluster);
        let stopped = now
            .iter()
            .zip(&before)
            .filter(|(now, before)| now != before);
        ensure!(stopped.count() == 1 && now[settled.leader] == before[settled.leader]);
        set(&cluster, json!({"ssl": null})).await?;
        ensure!(cluster.settle(SETTLE_LIMIT).await?.leader == settled.leader);
        Ok(())
    });
}

#[test]
fn a_single_member_is_restarted_in_place_but_not_in_a_pause() {
    cluster_test("roll_single", async {
        let builder = Builder::from_environment()?.quick().etcds(1).members(1);
        let cluster = builder.start().await?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        let before = postmasters(&cluster);
        let all = ["roll", "--all", "--force"];
        cluster.ctl_ok(&["pause", "--wait"]).await?;
        fails(&cluster, &all, "paused").await?;
        cluster.ctl_ok(&["resume", "--wait"]).await?;
        ensure!(postmasters(&cluster) == before);
        let text = cluster.ctl_ok(&all).await?;
        ensure!(
            text.contains("in place") && postmasters(&cluster) != before,
            "{text}"
        );
        Ok(())
    });
}

#[test]
fn the_dsn_with_all_hosts_reaches_the_role_that_was_asked_for() {
    cluster_test("dsn_all_hosts", async {
        let builder = Builder::from_environment()?.quick().etcds(1).members(2);
        let cluster = builder.start().await?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        for (role, in_recovery) in [("primary", "f"), ("replica", "t")] {
            let dsn = cluster
                .ctl_ok(&["dsn", "--all-hosts", "--role", role])
                .await?;
            ensure!(dsn.contains("host=127.0.0.1,127.0.0.1 "), "{dsn}");
            let password = chaos_tests::template::SUPERUSER_PASSWORD;
            let dsn = format!("{} user=postgres password={password}", dsn.trim());
            let args = [&dsn, "-Atc", "SELECT pg_is_in_recovery()"].map(Into::into);
            let (_, text) = cluster.postgres_program("psql", &args)?;
            ensure!(text.trim() == in_recovery, "{dsn}: {text}");
        }
        Ok(())
    });
}
