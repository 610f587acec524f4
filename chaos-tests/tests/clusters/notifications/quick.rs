//! The faults that each run checks.

use super::receiver::{Mood, SECRET};
use super::{Watched, builder};
use anyhow::{Context, Result, ensure};
use chaos_tests::ports::address;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST, SETTLE_LIMIT};
use chaos_tests::{Cluster, Member, cluster_test, wait};
use nix::sys::signal::Signal;
use serde_json::json;

#[test]
fn a_lost_leader_that_was_the_speaker_is_told_once() {
    cluster_test("notify_leader", async {
        let watched = Watched::start().await?;
        let first = watched.cluster.member(0)?;
        if watched.leader_and_standby().await?.0.name != first.name {
            watched
                .cluster
                .ctl_ok(&["switchover", "--candidate", &first.name, "--force"])
                .await?;
            watched.cluster.steady(REST, SETTLE_LIMIT).await?;
        }
        first.lose()?;
        let line = watched.hears("FAILOVER").await?;
        ensure!(line.contains(&first.name), "{line}");
        watched.hears("WARN standbys").await?;
        first.start()?;
        watched.hears_end("standbys").await?;
        ensure!(
            watched.count("FAILOVER") == 1,
            "{:#?}",
            watched.receiver.texts()
        );
        Ok(())
    });
}

#[test]
fn a_stopped_haproxy_is_told_and_stops_the_heartbeat() {
    cluster_test("notify_haproxy", async {
        let watched = Watched::start().await?;
        let (leader, _) = watched.leader_and_standby().await?;
        // Its first ANALYZE, a minute after the start, would look like a write of the checks.
        leader.sql("ALTER SYSTEM SET autovacuum = off").await?;
        leader.sql("SELECT pg_reload_conf()").await?;
        watched.cluster.haproxy().signal(Signal::SIGSTOP)?;
        let line = watched.hears("FAIL client path").await?;
        ensure!(
            line.contains(&address(watched.cluster.ports().writes)),
            "{line}"
        );
        watched.is_still().await?;
        // A transaction that writes takes an identifier.
        let next = "SELECT pg_snapshot_xmax(pg_current_snapshot())";
        let before = leader.sql(next).await?;
        watched.cluster.haproxy().signal(Signal::SIGCONT)?;
        watched.hears_end("client path").await?;
        ensure!(leader.sql(next).await? == before, "the checks write");
        let head = watched.receiver.inbox().head.clone();
        for header in [
            "content-type: application/json",
            "x-message: {{.message}}",
            "authorization: basic b3duzxi6cebzcw==",
            "host: 127.0.0.1:",
        ] {
            ensure!(head.contains(header), "{head}");
        }
        Ok(())
    });
}

#[test]
fn a_failing_receiver_is_a_finding_and_gets_the_message_later() {
    cluster_test("notify_receiver", async {
        let watched = Watched::start().await?;
        let cluster = &watched.cluster;
        watched.receiver.inbox().mood = Mood::Refuses;
        let (status, said) = cluster.ctl(&["notify-test"]).await?;
        ensure!(
            !status.success()
                && said
                    .matches("webhook has failed: the server has answered 500")
                    .count()
                    == 3,
            "{said}"
        );
        let (status, said) = cluster
            .ctl(&["doctor", "--strict", "--format", "json"])
            .await?;
        ensure!(
            !status.success() && said.contains("webhook has failed on") && !said.contains(SECRET),
            "{said}"
        );

        // The switchover would time out if a decision waited for the receiver.
        watched.receiver.inbox().mood = Mood::Hangs;
        let refused = watched.receiver.inbox().refused;
        wait::until("a message hangs", watched.limit(), || async {
            (watched.receiver.inbox().refused > refused)
                .then_some(())
                .ok_or(String::new())
        })
        .await?;
        let (_, standby) = watched.leader_and_standby().await?;
        cluster
            .ctl_ok(&["switchover", "--candidate", &standby.name, "--force"])
            .await?;
        watched.receiver.inbox().mood = Mood::Accepts;
        watched.hears("WARN notifications").await?;
        watched.hears_end("notifications").await
    });
}

/// The state that the page shows, and the whole page.
async fn page(member: &Member) -> Result<(String, String)> {
    let page = member.ask("GET", "/garden/ui", None).await?.body;
    let (before, _) = page.split_once(r#"" id="verdict""#).context("no verdict")?;
    Ok((
        before.rsplit('"').next().unwrap_or_default().to_owned(),
        page,
    ))
}

async fn all_pages_are_ok(cluster: &Cluster) -> Result<()> {
    for member in cluster.members() {
        wait::until("the page is ok", SETTLE_LIMIT, || async {
            let (state, page) = page(member).await.map_err(|err| err.to_string())?;
            (state == "ok")
                .then_some(())
                .ok_or_else(|| page.split_once("<main>").unwrap_or_default().1.to_owned())
        })
        .await?;
    }
    Ok(())
}

/// Runs `doctor` until it prints `text`. From then on, no member's page is "ok". Returns whether `doctor` fails, and the
/// page once it has the finding.
async fn after_doctor(cluster: &Cluster, text: &str, shown: &str) -> Result<(bool, String)> {
    let fails = wait::until(text, SETTLE_LIMIT, || async {
        let (status, said) = cluster
            .ctl(&["doctor", "--format", "json"])
            .await
            .map_err(|err| err.to_string())?;
        said.contains(text).then_some(!status.success()).ok_or(said)
    });
    let (fails, mut last) = (fails.await?, String::new());
    for member in cluster.members() {
        let until = std::time::Instant::now() + SETTLE_LIMIT;
        loop {
            let (state, html) = page(member).await?;
            ensure!(state != "ok", "{} is ok, although {text}", member.name);
            ensure!(std::time::Instant::now() < until, "no {shown} in {html}");
            if html.contains(shown) {
                last = html;
                break;
            }
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        }
    }
    Ok((fails, last))
}

#[test]
fn the_page_is_never_ok_while_doctor_fails() {
    cluster_test("notify_page", async {
        let cluster = builder()?.without_backups().prepare()?;
        for member in cluster.members() {
            member.edit(&json!({"garden": {"proxies": address(cluster.ports().writes)}}))?;
        }
        cluster.start_etcd().await?;
        cluster.members().iter().try_for_each(Member::start)?;
        let settled = cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
        let leader = cluster.member(settled.leader)?;
        all_pages_are_ok(&cluster).await?;

        cluster.haproxy().signal(Signal::SIGSTOP)?;
        let (fails, html) = after_doctor(
            &cluster,
            "does not reach the primary",
            "<code>client path</code> fails",
        )
        .await?;
        ensure!(fails && !html.contains("does not reach"), "{html}");
        cluster.haproxy().signal(Signal::SIGCONT)?;
        all_pages_are_ok(&cluster).await?;

        // The agents reuse the result of this check.
        const RIGHT: &str = "EXECUTE ON FUNCTION pg_stat_file(text, boolean)";
        leader
            .sql(&format!("REVOKE {RIGHT} FROM rewind_user"))
            .await?;
        ensure!(
            after_doctor(&cluster, "pg_stat_file", "<code>prerequisites</code> fails")
                .await?
                .0
        );
        leader.sql(&format!("GRANT {RIGHT} TO rewind_user")).await?;
        all_pages_are_ok(&cluster).await?;

        let rules = [
            "local all all trust",
            "host all,replication all 127.0.0.1/32 scram-sha-256",
            "host all all 10.0.0.0/8 trust",
        ];
        for member in cluster.members() {
            member
                .reconfigure(&json!({"postgresql": {"pg_hba": rules}}))
                .await?;
        }
        let (_, html) = after_doctor(
            &cluster,
            "a trust rule lets clients",
            "findings about security: 1",
        )
        .await?;
        let metrics = leader.ask("GET", "/metrics", None).await?.body;
        ensure!(
            ![html, metrics]
                .iter()
                .any(|text| text.contains("access to") || text.contains("trust rule"))
        );
        Ok(())
    });
}
