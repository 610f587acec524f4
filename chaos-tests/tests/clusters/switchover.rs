//! Planned changes of leadership.

use anyhow::{Result, ensure};
use chaos_tests::patroni_parity::stage::said;
use chaos_tests::steps::{self, BOOTSTRAP_LIMIT};
use chaos_tests::{Builder, Fault, Writer, checker, cluster_test, wait};
use serde_json::json;

#[test]
fn planned_switchover_with_and_without_candidate() {
    cluster_test("planned_switchover", async {
        let cluster = Builder::from_environment()?.start().await?;
        let mut settled = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let writer = Writer::through_haproxy(&cluster).await?;
        for named in [true, false] {
            let candidate = settled.synchronous.first().copied().filter(|_| named);
            let old = settled.leader;
            let measured = steps::switchover(&cluster, &writer, &settled, candidate).await?;
            println!(
                "switchover, candidate {candidate:?}: write gap {:?}",
                measured.gap
            );
            ensure!(
                measured.settled.timeline > settled.timeline,
                "the new leader was promoted"
            );
            ensure!(
                measured.settled.replicas.contains(&old),
                "the old leader follows it"
            );
            ensure!(
                !rewound(&cluster.member(old)?.log_since(0)),
                "a clean hand-over diverges nobody"
            );
            cluster.routed(&measured.settled).await?;
            settled = measured.settled;
        }
        let ledger = writer.stop().await;
        let verdict = checker::check(&cluster, settled.leader, &[ledger]).await?;
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}

/// The candidate gets no vote, so its WAL must end exactly at the position that the stopped leader has recorded.
#[test]
fn a_named_candidate_takes_over_while_the_agent_of_the_other_voter_is_frozen() {
    cluster_test("switchover_without_a_vote", async {
        let builder = Builder::from_environment()?;
        let builder = builder.configure(|settings| settings.synchronous_mode = json!("quorum"));
        let cluster = builder.start().await?;
        let before = cluster.steady(steps::REST, BOOTSTRAP_LIMIT).await?;
        for standby in &before.replicas {
            cluster
                .member(*standby)?
                .check_until("/quorum", 200)
                .await?;
        }
        let writer = Writer::through_haproxy(&cluster).await?;
        let (candidate, voter) = (before.replicas[0], before.replicas[1]);
        Fault::StopAgent(voter).inject(&cluster)?;
        let name = &cluster.member(candidate)?.name;
        cluster
            .ctl_ok(&["switchover", "garden", "--candidate", name, "--force"])
            .await?;
        Fault::ContinueAgent(voter).inject(&cluster)?;
        let after = cluster.settle(steps::SETTLE_LIMIT).await?;
        ensure!(after.leader == candidate, "{after:?}");
        let verdict = checker::check(&cluster, after.leader, &[writer.stop().await]).await?;
        ensure!(verdict.clean(), "{verdict}");
        Ok(())
    });
}

fn rewound(log: &str) -> bool {
    log.contains("running pg_rewind")
}

#[test]
fn switchover_to_a_member_that_is_not_there_is_refused_and_changes_nothing() {
    cluster_test("switchover_refused", async {
        let cluster = Builder::from_environment()?.quick().start().await?;
        let before = cluster.settle(BOOTSTRAP_LIMIT).await?;
        let args = ["switchover", "garden", "--candidate", "nobody", "--force"];
        let (status, output) = cluster.ctl(&args).await?;
        ensure!(!status.success(), "it is refused, not: {output}");
        // The log shows each request and its sender, even if the request is refused.
        let leader = cluster.member(before.leader)?;
        let body = json!({"leader": leader.name, "candidate": "nobody"});
        let answer = leader.ask("POST", "/switchover", Some(&body)).await?;
        ensure!(answer.status == 412, "{}", answer.body);
        let line = format!(
            "received switchover request with leader={} candidate=nobody",
            leader.name
        );
        wait::until(&line, steps::SETTLE_LIMIT, || async {
            let log = leader.log_since(0);
            log.contains(&line).then_some(()).ok_or(log)
        })
        .await?;
        let after = cluster.look().await.map_err(anyhow::Error::msg)?;
        ensure!(
            after.leader == before.leader && after.timeline == before.timeline,
            "{after:?}"
        );
        same_postmasters_answer(&cluster).await
    });
}

async fn same_postmasters_answer(cluster: &chaos_tests::Cluster) -> Result<()> {
    for member in cluster.members() {
        ensure!(
            member.postmaster().is_some(),
            "PostgreSQL of {} runs",
            member.name
        );
        ensure!(
            member.check("/health").await == Some(200),
            "{} is healthy",
            member.name
        );
    }
    Ok(())
}

/// A justified warning before the first standby has joined, and after the last one was stopped.
const ALONE: &str = "there is no synchronous standby";

/// Only `./deploy/test --long` runs these.
mod long {
    use super::*;

    /// People have alerts on warnings. This is a long test only because an overloaded machine is a reason to warn.
    #[test]
    fn planned_work_leaves_no_warning_in_the_log() {
        cluster_test("no_warnings", async {
            let cluster = Builder::from_environment()?
                .quick()
                .etcds(1)
                .start()
                .await?;
            let mut now = cluster.settle(BOOTSTRAP_LIMIT).await?;
            let first = cluster.member(now.leader)?.name.as_str();
            let members = cluster.members();
            let marks: Vec<usize> = members.iter().map(|member| member.log_bytes()).collect();
            for command in [
                &["switchover", "--force"][..],
                &["reinit", "garden", first, "--force", "--wait"],
                &["edit-config", "--pg", "work_mem=8MB", "--force"],
                &["reload", "garden", "--force"],
                // One at a time: two standbys that restart in the same moment leave the primary without a standby.
                &["restart", "garden", "node1", "--force"],
                &["restart", "garden", "node2", "--force"],
                &["restart", "garden", "node3", "--force"],
                &["pause", "--wait"],
                &["resume", "--wait"],
            ] {
                let output = cluster.ctl_ok(command).await?;
                ensure!(!output.to_lowercase().contains("failed"), "{output}");
                now = cluster.settle(steps::SETTLE_LIMIT).await?;
            }
            for (member, mark) in members.iter().zip(marks) {
                let log = said(member, mark).join("\n");
                ensure!(!log.contains(ALONE), "{}:\n{log}", member.name);
            }
            for index in now.replicas.iter().chain([&now.leader]) {
                cluster.member(*index)?.stop_agent()?;
            }
            let lines = members.iter().flat_map(|member| said(member, 0));
            let lines = lines.filter(|line| !line.contains(ALONE));
            let (quiet, loud): (Vec<_>, Vec<_>) = lines.partition(|line| line.contains(" INFO: "));
            ensure!(!quiet.is_empty() && loud.is_empty(), "{}", loud.join("\n"));
            Ok(())
        });
    }
}
