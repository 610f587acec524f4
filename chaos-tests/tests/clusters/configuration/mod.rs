//! Files of the configuration that are changed while the agents run, and the ways in which agents are started.

mod logins;
mod roll;

use anyhow::{Context, ensure};
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Builder, cluster_test, wait};
use serde_json::json;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

/// Otherwise the error would be noticed only when the agent fails to start after a reboot.
#[test]
fn an_invalid_configuration_file_is_reported_until_it_is_corrected() {
    cluster_test("broken_file", async {
        let builder = Builder::from_environment()?.quick().etcds(1).members(1);
        let cluster = builder.start().await?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        let config = &cluster.member(0)?.config;
        let good = std::fs::read_to_string(config).context("read the file")?;
        // gardenctl reads the same file, so this is an error that only the agent rejects.
        let bad = good.replace("  data_dir:", "  data_directory:");
        ensure!(bad != good, "{good}");
        for (text, told) in [(&bad, true), (&good, false)] {
            std::fs::write(config, text)?;
            cluster.ctl_ok(&["reload", "garden", "--force"]).await?;
            for tool in ["list", "explain", "doctor"] {
                wait::until("the tools to know", Duration::from_secs(10), || async {
                    let (_, said) = cluster
                        .ctl(&[tool])
                        .await
                        .map_err(|err| format!("{err:#}"))?;
                    let tells = said.contains("its configuration was not reloaded, and");
                    if tells == told { Ok(()) } else { Err(said) }
                })
                .await?;
            }
        }
        Ok(())
    });
}

#[test]
fn a_password_from_a_file_is_changed_by_a_reload_and_outlasts_an_empty_file() {
    cluster_test("password_file", async {
        let builder = Builder::from_environment()?.quick().etcds(1).members(2);
        let cluster = builder.prepare()?;
        let file = cluster.dir().join("password");
        std::fs::write(&file, "first\n")?;
        cluster.start_etcd().await?;
        for member in cluster.members() {
            let login = json!({"password": "", "password_file": file});
            member.edit(&json!({"postgresql": {"authentication": {"replication": login}}}))?;
            member.start()?;
        }
        let settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let (leader, standby) = (
            cluster.member(settled.leader)?,
            cluster.member(1 - settled.leader)?,
        );
        leader
            .sql("ALTER ROLE replicator PASSWORD 'second'")
            .await?;
        for (content, logged) in [
            ("second\n", "has changed and was reloaded"),
            ("", "password is empty"),
        ] {
            std::fs::write(&file, content)?;
            cluster.ctl_ok(&["reload", "garden", "--force"]).await?;
            standby.logs(logged).await?;
        }
        // A clone needs a new login.
        cluster
            .ctl_ok(&["reinit", "garden", &standby.name, "--force", "--wait"])
            .await?;
        standby.streams_from(leader.postgres_port).await
    });
}

#[test]
fn a_reload_says_that_bootstrap_dcs_is_read_only_once() {
    cluster_test("changed_bootstrap", async {
        let builder = Builder::from_environment()?.quick().etcds(1).members(1);
        let cluster = builder.start().await?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        let member = cluster.member(0)?;
        let change =
            json!({"bootstrap": {"dcs": {"postgresql": {"parameters": {"max_connections": 300}}}}});
        member.reconfigure(&change).await?;
        member.logs("bootstrap.dcs has no effect").await.map(drop)
    });
}

/// Configuration management may start the agent with an empty `PATH`, and reload it at once. Here the signal comes while
/// the agent asks PostgreSQL for its version, which is one of the first things that it does.
#[test]
fn a_start_with_an_empty_path_and_an_early_reload_runs_scripts_and_logs_their_output() {
    cluster_test("careless_start", async {
        let script = json!({"bootstrap": {"post_bootstrap": "/bin/sh -c 'expr 4700 + 11'"}});
        let builder = Builder::from_environment()?.quick().etcds(1).members(1);
        let cluster = builder.node(0, script).prepare()?;
        let member = cluster.member(0)?;
        let (wrapper, sent) = (
            member.config.with_file_name("postgres"),
            member.config.with_file_name("sent"),
        );
        let text = format!(
            "#!/bin/sh\nif [ \"$1\" = --version ] && [ ! -e {0} ]; then echo $PPID >{0}; kill -HUP $PPID; fi\n\
             exec {1}/postgres \"$@\"\n",
            sent.display(),
            cluster.binaries().postgres.display()
        );
        std::fs::write(&wrapper, text)?;
        std::fs::set_permissions(&wrapper, PermissionsExt::from_mode(0o755))?;
        member.edit(&json!({"postgresql": {"bin_name": {"postgres": wrapper}}}))?;
        cluster.start_etcd().await?;
        member.start_with([("PATH".to_owned(), String::new())].into())?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        let signalled: i32 = std::fs::read_to_string(sent)?.trim().parse()?;
        ensure!(member.agent() == Some(signalled), "the agent got it");
        // PostgreSQL finds programs, too, as it must for `archive_command`.
        member
            .sql("COPY (SELECT 1) TO PROGRAM 'cat >/dev/null'")
            .await?;
        member.stop_agent()?;
        let log = member.log_since(0);
        ensure!(log.contains("sh: 4711"), "{log}");
        Ok(())
    });
}
