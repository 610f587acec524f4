//! People and scripts search the log for some of Patroni's sentences. Running agents must write them word for word.

use anyhow::{Context, ensure};
use chaos_tests::steps::{self, BOOTSTRAP_LIMIT, REST};
use chaos_tests::{Builder, Fault, cluster_test, wait};
use serde_json::json;

#[test]
fn strict_mode_warns_when_the_last_standby_is_gone() {
    cluster_test("strict_warning", async {
        let dynamic = json!({ "synchronous_mode_strict": true });
        let builder = Builder::from_environment()?.quick().members(2).etcds(1);
        let builder = builder.configure(|settings| settings.dynamic = dynamic);
        let cluster = builder.start().await?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        for (mode, state) in [("on", "sync"), ("quorum", "quorum")] {
            cluster.patch(json!({ "synchronous_mode": mode })).await?;
            let settled = cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
            let leader = cluster.member(settled.leader)?;
            let standby = cluster.member(1 - settled.leader)?;
            leader
                .sql_until("SELECT sync_state FROM pg_stat_replication", state)
                .await?;
            let from = leader.log_bytes();
            standby.stop_agent()?;
            wait::until("the warning", BOOTSTRAP_LIMIT, || async {
                let log = leader.log_since(from);
                match log.matches("No active replication connections").count() {
                    1 => Ok(()),
                    _ => Err(log),
                }
            })
            .await?;
            standby.start()?;
        }
        Ok(())
    });
}

#[test]
fn agents_log_the_sentences_that_scripts_search_for() {
    cluster_test("log_phrases", async {
        let dynamic = json!({ "synchronous_mode_strict": true, "failsafe_mode": false });
        let builder = Builder::from_environment()?.quick().members(2).etcds(1);
        let builder = builder.configure(|settings| settings.dynamic = dynamic);
        let cluster = builder.start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let old = cluster.member(before.leader)?;
        let new = cluster.member(*before.replicas.first().context("a standby")?)?;
        let name = &old.name;
        new.logs(&format!("Lock owner: {name}; I am {}", new.name))
            .await?;
        old.logs(&format!(
            "no action. I am ({name}), the leader with the lock"
        ))
        .await?;
        old.logs("No active replication connections from Patroni members and synchronous_mode_strict is requested").await?;

        Fault::LoseNode(before.leader).inject(&cluster)?;
        new.logs("promoted self to leader").await?;

        old.edit(&json!({ "name": new.name }))?;
        old.start()?;
        old.logs(&format!(
            "Can't start; there is already a node named '{}' running",
            new.name
        ))
        .await?;

        Fault::FreezeEtcd.inject(&cluster)?;
        new.logs("Error communicating with DCS").await?;
        new.logs("demoted self because DCS is not accessible and I was a leader")
            .await
    });
}

#[test]
fn agents_log_the_texts_of_patroni_5_and_progress_on_request() {
    cluster_test("log_progress", async {
        let local = json!({"postgresql": {"basebackup": ["progress"], "rewind": ["progress"]}});
        let builder = Builder::from_environment()?.quick().etcds(1);
        let builder = builder.configure(|settings| settings.local = local);
        let cluster = builder.start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let old = cluster.member(before.leader)?;
        let standby = cluster.member(*before.replicas.first().context("a standby")?)?;
        standby.logs("pg_basebackup done").await?;
        let cloned = standby.log_since(0);
        ensure!(cloned.contains("kB (100%), 1/1 tablespace"), "{cloned}");
        old.logs("INFO: Assigning synchronous_standby_names to ")
            .await?;

        let request = json!({"leader": old.name, "site": "nowhere"});
        old.ask("POST", "/switchover", Some(&request)).await?;
        old.logs("candidate=None site=nowhere scheduled_at=None")
            .await?;

        steps::diverge(&cluster, before.leader).await?;
        Fault::LoseNode(before.leader).inject(&cluster)?;
        wait::until("a new leader", BOOTSTRAP_LIMIT, || async {
            let logs = cluster.members().iter().map(|member| member.log_since(0));
            let mut promoted = logs.filter(|log| log.contains("promoted self to leader"));
            promoted.next().map(drop).ok_or("no promotion".to_owned())
        })
        .await?;
        old.start()?;
        old.logs("pg_rewind: pg_rewind: servers diverged").await?;
        old.logs("kB (100%) copied").await
    });
}
