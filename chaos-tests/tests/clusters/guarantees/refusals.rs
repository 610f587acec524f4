//! Scripts, servers and firewalls that keep refusing.

use super::{quorum, synchronous};
use crate::networked::{Fixture, pg_hba, scene};
use anyhow::{Result, ensure};
use chaos_tests::netns::{Cut, SUBNET};
use chaos_tests::{Fault, Member, session, steps, wait};
use serde_json::{Value, json};

async fn refuse_promotions(member: &Member) -> Result<()> {
    let script = json!({ "postgresql": { "pre_promote": "/bin/false" } });
    member.reconfigure(&script).await?;
    member.logs("was reloaded").await
}

/// Changes `pg_hba` in every member's file, and reloads the agents.
async fn set_access(scene: &Fixture, rules: Value) -> Result<()> {
    let change = json!({ "postgresql": { "pg_hba": rules } });
    for member in scene.cluster.members() {
        member.reconfigure(&change).await?;
    }
    Ok(())
}

async fn lock_out(scene: &Fixture) -> Result<()> {
    set_access(scene, json!([format!("host shop shop {SUBNET} md5")])).await?;
    scene.member(0)?.logs("no pg_hba.conf entry").await
}

async fn a_full_standby_is_promoted(scene: Fixture) -> Result<()> {
    let standby = scene.member(1)?;
    let mut sessions = Vec::new();
    while let Ok(session) = session::client(standby.postgres_port).await {
        sessions.push(session);
    }
    scene.member(0)?.lose()?;
    scene.writes_on(&[1]).await
}

#[test]
fn a_full_voter_is_promoted() {
    scene(2, quorum(), a_full_standby_is_promoted);
}

#[test]
fn an_asynchronous_standby_with_all_wal_replaces_one_that_refuses() {
    scene(3, synchronous(), async |scene| {
        refuse_promotions(scene.member(scene.synchronous()?)?).await?;
        scene.member(0)?.stop_agent()?;
        scene.continues_without_loss().await
    });
}

#[test]
fn the_old_leader_returns_if_the_candidate_is_shut_down_during_its_script() {
    scene(2, synchronous(), async |scene| {
        let candidate = scene.member(1)?;
        let script = json!({ "postgresql": { "pre_promote": "/bin/sleep 600" } });
        candidate.reconfigure(&script).await?;
        candidate.logs("was reloaded").await?;
        scene.member(0)?.stop_agent()?;
        candidate.logs("promote: pre_promote").await?;
        candidate.stop_agent()?;
        scene.member(0)?.start()?;
        scene.continues_without_loss().await
    });
}

#[test]
fn corrected_rules_reach_the_running_servers_of_restarted_agents() {
    scene(2, synchronous(), async |scene| {
        lock_out(&scene).await?;
        for index in [0, 1] {
            Fault::KillAgent(index).inject(&scene.cluster)?;
            scene.member(index)?.start()?;
            scene.member(index)?.logs("refuses our login").await?;
        }
        set_access(&scene, pg_hba()).await?;
        scene.recovers_without_loss().await
    });
}

#[test]
fn rules_that_were_closed_by_hand_stay_until_a_reload() {
    scene(1, json!({}), async |scene| {
        let member = scene.member(0)?;
        let client = session::client(member.postgres_port).await?;
        let (file, closed) = (
            member.data_dir().join("pg_hba.conf"),
            "host all all all reject\n",
        );
        std::fs::write(&file, closed)?;
        client.batch_execute("SELECT pg_reload_conf()").await?;
        wait::until("logins to be refused", steps::SETTLE_LIMIT, || async {
            let login = session::client(member.postgres_port).await;
            login.err().ok_or_else(|| String::from("they are accepted"))
        })
        .await?;
        let end_sessions = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                            WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
        client.batch_execute(end_sessions).await?;
        member.logs("refuses our login").await?;
        ensure!(std::fs::read_to_string(&file)? == closed);
        set_access(&scene, pg_hba()).await?;
        scene.writes_on(&[0]).await
    });
}

#[test]
fn a_primary_behind_a_rejecting_firewall_stops_before_its_lease_ends() {
    // With this `ttl`, the grown lease outlasts the takeover by far.
    let dynamic = json!({ "synchronous_mode": true, "ttl": 30 });
    scene(3, dynamic, async |scene| {
        let standby = scene.synchronous()?;
        scene.member(3 - standby)?.lose()?;
        scene.has_long_lease().await?;
        scene.network.cut(0, Cut::ClusterRefused)?;
        scene.member(0)?.logs("refuse connections").await?;
        scene.member(0)?.check_until("/primary", 503).await?;
        scene.writes_on(&[standby]).await
    });
}

#[test]
fn a_switchover_does_not_stop_a_leader_that_would_not_start() {
    scene(2, synchronous(), async |scene| {
        let mut rules = pg_hba();
        rules[0] = json!("host shop shop 127.0.0.9 md5");
        set_access(&scene, rules).await?;
        scene.member(0)?.logs("was not reloaded").await?;
        let (status, printed) = scene.cluster.ctl(&["switchover", "--force"]).await?;
        ensure!(
            !status.success() && printed.contains("would not start again"),
            "{printed}"
        );
        scene.writes_on(&[0]).await?;
        scene
            .cluster
            .ctl_ok(&["switchover", "--force", "--now"])
            .await?;
        scene.writes_on(&[1]).await
    });
}

#[test]
fn a_reload_names_the_keys_that_need_a_restart() {
    scene(1, json!({}), async |scene| {
        let member = scene.member(0)?;
        let unused = chaos_tests::ports::address(scene.etcd()?.client_port + 1);
        let (_, printed) = scene
            .cluster
            .ctl(&["explain", "--cluster", "other"])
            .await?;
        ensure!(!printed.contains("restore a backup"), "{printed}");
        member
            .reconfigure(&json!({ "etcd3": { "hosts": [unused] } }))
            .await?;
        member
            .logs("only when the agent is restarted: etcd3.hosts")
            .await
    });
}

mod quick {
    use super::*;

    #[test]
    fn the_old_leader_returns_if_the_candidate_of_a_switchover_refuses() {
        scene(2, synchronous(), async |scene| {
            refuse_promotions(scene.member(1)?).await?;
            scene.cluster.ctl(&["switchover", "--force"]).await?;
            scene
                .member(1)?
                .logs("the pre_promote script failed")
                .await?;
            scene.recovers_without_loss().await
        });
    }

    #[test]
    fn a_full_synchronous_standby_is_promoted() {
        scene(2, synchronous(), a_full_standby_is_promoted);
    }

    #[test]
    fn commits_do_not_wait_for_the_restartpoint_of_the_new_primary() {
        scene(2, synchronous(), async |scene| {
            scene.suspend_checkpointer(1).await?;
            scene.member(0)?.lose()?;
            scene.continues_without_loss().await
        });
    }

    #[test]
    fn corrected_rules_reach_members_without_a_leader() {
        scene(2, json!({}), async |scene| {
            lock_out(&scene).await?;
            let members = scene.cluster.members();
            members.iter().rev().try_for_each(Member::stop_agent)?;
            for member in members {
                member.start()?;
                member.logs("refuses our login").await?;
            }
            set_access(&scene, pg_hba()).await?;
            scene.recovers_without_loss().await
        });
    }
}
