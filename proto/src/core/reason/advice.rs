//! What to do next when a rule reports a problem. The log, `gardenctl list`, `explain` and the reference page of the rules
//! use these texts. Healthy and transient states have no advice.
//!
//! Whether to resume or to fail over depends on the whole cluster, so these texts leave that to `gardenctl explain`.

use super::Cause;

/// What to do about a rule, unless a [`Cause`] is known. `{scope}` and `{member}` stand for the cluster and the member.
pub const ABOUT_RULES: &[(&str, &str)] = &[
    (
        "wait-guardian",
        "See the lines with `guardian:` in the log of this agent. If the problem persists, restart the agent",
    ),
    (
        "data-unreadable",
        "Correct the mount, the owner or the permissions. The agent then continues automatically",
    ),
    (
        "release-no-data",
        "Mount the disk again. If the data is lost, leave the directory empty, and it is cloned from the new leader",
    ),
    (
        "foreign-system",
        "If this is a new member, move away the directory that the package's initdb has made. \
         After pg_upgrade, run `gardenctl adopt-upgrade` on the last leader and give the standbys empty data directories. \
         Otherwise correct `scope` or `postgresql.data_dir` in the file of this member",
    ),
    (
        "wait-etcd",
        "Start etcd, or correct section `etcd3` in the file of this member",
    ),
    (
        "etcd-split",
        "Join the etcd servers into one cluster (`--initial-cluster`), or correct `etcd3.hosts` and restart the agent",
    ),
    (
        "lives-in-v2",
        "Run `migrate-node` on each node that still runs Patroni, or leave the cluster to Patroni",
    ),
    (
        "stop-record",
        "Make sure that no PostgreSQL of the cluster is a primary, then delete the key `record` of the cluster with \
         `etcdctl del`",
    ),
    (
        "wait-bootstrap",
        "If this persists, start a member that has the data. To create a new cluster, give a member without the tag nofailover \
         the section `bootstrap`, in its file or in PATRONI_CONFIGURATION, and restart its agent",
    ),
    (
        "wait-leader",
        "Start a member that has the data of the cluster",
    ),
    (
        "wait-source",
        "Start the last leader. `gardenctl explain` ends with the next step",
    ),
    (
        "bootstrap-failed",
        "Correct the error shown in the log of this agent. Then restart the agent",
    ),
    (
        "wait-recopy",
        "Start a member that has the data of the cluster",
    ),
    (
        "left-alone",
        "To give up this directory, back up any data that you need, and run `gardenctl reinit {scope} {member}`, which clones the member again",
    ),
    (
        "wait-copy",
        "See the log of this member for why cloning fails. If the cluster has a leader, `gardenctl reinit --force {scope} {member}` tries again at once",
    ),
    (
        "wait-start",
        "See the log of PostgreSQL on this member, and correct the error that it reports",
    ),
    (
        "release-start",
        "See the log of PostgreSQL on this member, and correct the error that it reports",
    ),
    (
        "start-too-slow",
        "See the log of PostgreSQL on this member. If recoveries take that long here, raise primary_start_timeout",
    ),
    (
        "paused-down",
        "Run `gardenctl restart {scope} {member}` before the pause ends, unless another member has replaced this one as the leader. `gardenctl explain` ends with the next step",
    ),
    (
        "promotion-stuck",
        "Check that the WAL archive is reachable: a stalled promotion usually waits for restore_command",
    ),
    (
        "release-pre-promote",
        "Correct the script postgresql.pre_promote",
    ),
    (
        "release-watchdog",
        "Repair watchdog.device, or set watchdog.mode to automatic, then run `gardenctl reload {scope} {member}`",
    ),
    ("older-data", Cause::LacksCommits.advice()),
    (
        "release-pause",
        "`gardenctl explain` ends with the next step",
    ),
    (
        "paused-leading",
        "`gardenctl explain` ends with the next step",
    ),
    (
        "paused-following",
        "`gardenctl explain` ends with the next step",
    ),
    ("paused-free", "`gardenctl explain` ends with the next step"),
    (
        "race-unattended",
        "Start the agent of that member. `gardenctl explain` ends with the next step",
    ),
    (
        "race-await-voter",
        "If this lasts, `gardenctl explain` shows why that standby stays connected",
    ),
    (
        "race-fetch-wal",
        "If this lasts, check PostgreSQL's log on this member: the other standby may no longer have the WAL. If that standby has recovery_min_apply_delay, remove the delay",
    ),
    (
        "handover-refused",
        "`gardenctl explain` shows for each member whether it could take over, and why not",
    ),
    (
        "step-aside",
        "Repair the disk or the machine of this member. The member then rejoins as a standby",
    ),
    (
        "handover-back",
        "Find out why the candidate receives WAL late, then request the switchover again",
    ),
    (
        "lease-spent",
        "If the log says that this agent was stalled, reduce the load on the machine or raise garden.patience. Otherwise make etcd reachable again",
    ),
    (
        "failsafe",
        "Make etcd reachable again. No action is needed on PostgreSQL",
    ),
    (
        "leading-blind",
        "Make etcd reachable again. If etcd is healthy, this machine or its agent has stalled. No action is needed on PostgreSQL",
    ),
    (
        "following-blind",
        "Make etcd reachable again. No action is needed on PostgreSQL",
    ),
    (
        "wait-login",
        "If no pg_hba rule admits this login, add one on the leader. Otherwise correct \
         postgresql.authentication.replication in the file of this member. Then run `gardenctl reload {scope}`",
    ),
    (
        "diverged",
        "Back up any data that only this member has. Then run `gardenctl reinit {scope} {member}`, which replaces its data with a new clone. \
         If `postgresql.use_pg_rewind` is off, setting it to true may be enough",
    ),
];

/// What to do about a decision, without a full stop; `None` if no operator has to act.
pub fn advice(rule: &str, cause: Option<Cause>, scope: &str, member: &str) -> Option<String> {
    let of_rule = || {
        let row = ABOUT_RULES.iter().find(|(of, _)| *of == rule);
        row.map(|(_, advice)| *advice)
    };
    let text = cause.map(Cause::advice).or_else(of_rule)?;
    Some(text.replace("{scope}", scope).replace("{member}", member))
}

/// Appends the advice, if any, to a sentence.
pub fn with_advice(sentence: &str, advice: Option<&str>) -> String {
    match advice {
        Some(advice) => format!("{sentence}. {advice}"),
        None => sentence.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Reason;
    use super::*;
    use crate::core::judge::election::Verdict;
    use std::collections::BTreeSet;

    /// Rules that need no operator, unless a cause is reported with them.
    #[rustfmt::skip]
    const NEED_NO_OPERATOR: &[&str] = &[
        "wait-first-look", "job-running", "job-cancel", "wait-orphans", "wait-v2",
        "wait-successor", "bootstrap-race", "bootstrap", "bootstrap-finish",
        "clone", "recopy", "recover-primary", "crash-ask", "crash-failover", "start-for-promotion",
        "start-standby", "start-alone", "starting", "leading", "inherit",
        "arm-first", "promote", "prepare-promotion", "promotion-pending", "releasing",
        "handover-prepare", "handover-stop", "handover-wait", "handover-kill", "lost-lock", "no-lock", "unguarded",
        "restart", "race-ask", "race-claim", "race-candidate", "race-leave",
        "race-backoff", "race-disconnect", "following", "change-upstream", "restart-timeline", "copy-slots", "check-lineage",
        "rewind", "wait-checkpoint", "copy-anew", "auto-reinit", "reinitialize", "standby-leading",
        "shutdown-prepare", "shutdown-stop", "shutdown-release", "shutdown-leave-sync", "shutdown-done", "suspect",
        "wait-promises", "fenced-claim", "leave-to-promised", "withdraw", "race-not-allowed", "race-not-best",
    ];

    #[test]
    fn each_rule_has_advice_or_needs_no_operator() {
        let rules: BTreeSet<&str> = Reason::RULES.iter().map(|(id, _)| *id).collect();
        let advised: BTreeSet<&str> = ABOUT_RULES.iter().map(|(id, _)| *id).collect();
        let fine: BTreeSet<&str> = NEED_NO_OPERATOR.iter().copied().collect();
        let both: Vec<_> = advised.intersection(&fine).collect();
        assert!(both.is_empty(), "{both:?}");
        let told: BTreeSet<&str> = advised.union(&fine).copied().collect();
        let missing: Vec<_> = rules.symmetric_difference(&told).collect();
        assert!(
            missing.is_empty(),
            "no such rule, or not listed: {missing:?}"
        );
    }

    #[test]
    fn the_cause_counts_more_than_the_rule_and_healthy_states_have_no_advice() {
        let ask = |rule, cause| advice(rule, cause, "demo", "n1");
        assert_eq!(ask("following", None), None);
        let told = ask("following", Some(Cause::WrongPassword)).expect("advice");
        assert!(told.ends_with("`gardenctl reload demo`"), "{told}");
        assert!(
            ask("wait-start", Some(Cause::DiskFull)).is_some_and(|told| told.contains("space"))
        );
        assert!(ask("wait-start", None).is_some_and(|told| told.contains("log")));
    }

    #[test]
    fn no_member_advises_to_resume_or_to_fail_over() {
        let of_rules = ABOUT_RULES.iter().map(|(_, text)| *text);
        for text in of_rules.chain(Cause::ALL.iter().map(|cause| cause.advice())) {
            let decides = text.contains("resume") || text.contains("gardenctl failover");
            assert!(!decides, "{text}");
        }
    }

    #[test]
    fn the_name_of_a_member_does_not_choose_the_advice() {
        let peer = "certificates-db".into();
        let verdict = Verdict::PeerIsPrimary { peer };
        assert_eq!(Reason::NotBest { verdict }.cause(), None);
        let verdict = Verdict::NotSynchronous;
        assert_eq!(
            Reason::NotBest { verdict }.cause(),
            Some(Cause::NotSynchronous)
        );
    }
}
