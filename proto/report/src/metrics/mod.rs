//! `GET /metrics` in Prometheus' text format: the series of Patroni with their
//! names, types and labels, then our own under `garden_agent_`.

mod alerting;
mod backups;
pub mod doctor;
pub mod targets;

pub use backups::backups;

use crate::rest::Published;
use crate::rest::stamp::Stamp;
use crate::rest::status::{
    cluster_unlocked, pending_restart, replication_state, sample, shown_role, shown_state,
    sync_duty,
};
use proto::core::judge::{failsafe, tenure};
use proto::core::seen::SqlSample;
use proto::dcs::{PgRole, PgState, ReplicationState, Trouble};
use proto::time::MonoTime;
use std::fmt::Display;

/// The state names in the help text of `patroni_postgres_state`, indexed by the metric's value.
const STATE_NAMES: [&str; 15] = [
    "initdb",
    "initdb_failed",
    "custom_bootstrap",
    "custom_bootstrap_failed",
    "creating_replica",
    "running",
    "starting",
    "bootstrap_starting",
    "start_failed",
    "restarting",
    "restart_failed",
    "stopping",
    "stopped",
    "stop_failed",
    "crashed",
];

struct Page {
    text: String,
    labels: String,
}

impl Page {
    fn new(published: &Published) -> Self {
        let settings = &published.settings;
        let (scope, name) = (escape(&settings.scope), escape(settings.me.as_str()));
        Self {
            text: String::with_capacity(8192),
            labels: format!("{{scope=\"{scope}\",name=\"{name}\"}}"),
        }
    }

    fn head(&mut self, kind: &str, name: &str, help: &str, comment: &str) {
        self.text.push_str(&format!(
            "# HELP {name} {help}\n{comment}# TYPE {name} {kind}\n"
        ));
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.head("gauge", name, help, "");
        self.text
            .push_str(&format!("{name}{} {value}\n", self.labels));
    }

    fn flag(&mut self, name: &str, help: &str, value: bool) {
        self.gauge(name, help, u8::from(value));
    }

    /// A gauge of 1 with one more label, which names the state.
    fn state(&mut self, name: &str, help: &str, (label, value): (&str, &str)) {
        self.states(name, help, label, [value]);
    }

    /// As [`Self::state`], for any number of states that hold at once.
    fn states<'v>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = &'v str>,
    ) {
        self.head("gauge", name, help, "");
        let labels = self.labels.trim_end_matches('}');
        for value in values.into_iter().map(escape) {
            self.text
                .push_str(&format!("{name}{labels},{label}=\"{value}\"}} 1\n"));
        }
    }

    fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.head("counter", name, help, "");
        self.text
            .push_str(&format!("{name}{} {value}\n", self.labels));
    }
}

/// The response to `GET /metrics`. `failsafe_member`: this member is listed in the last `/failsafe`
/// that was seen. `lost_commits`: the commits that this member has discarded and that may have been
/// acknowledged.
pub fn page(
    published: &Published,
    failsafe_member: bool,
    lost_commits: u64,
    now: MonoTime,
) -> String {
    let mut page = Page::new(published);
    server_part(&mut page, published);
    wal_part(&mut page, published);
    cluster_part(&mut page, published, failsafe_member);
    page.gauge(
        "garden_lost_commits",
        "Commits that may have been acknowledged, in this member's records of diverged WAL.",
        lost_commits,
    );
    own_part(&mut page, published, now);
    page.text
}

/// The series of a member whose REST API has a certificate that is valid `until` this many seconds since 1970.
pub fn certificate(published: &Published, until: u64) -> String {
    let mut page = Page::new(published);
    page.gauge(
        "patroni_restapi_certificate_expiry",
        "When the certificate of the REST API expires, in seconds since 1970. Only with TLS.",
        until,
    );
    page.text
}

/// Escapes a label value, so that a quotation mark in a name cannot break the metrics format.
fn escape(text: &str) -> String {
    text.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

fn version_number(version: &str) -> String {
    let part = |p: &str| {
        p.parse::<u32>()
            .map_or_else(|_| "00".into(), |n| format!("{n:02}"))
    };
    version.split('.').map(part).collect()
}

fn epoch(text: Option<&str>) -> String {
    let stamp = text.and_then(Stamp::parse);
    stamp
        .and_then(|s| s.epoch_text())
        .unwrap_or_else(|| "0".into())
}

fn server_part(page: &mut Page, published: &Published) {
    let version = version_number(&published.settings.version);
    page.gauge(
        "patroni_version",
        "The version of Patroni that this agent is compatible with, as a number with two digits for each part.",
        version,
    );
    let running = shown_state(published) == PgState::Running.as_str();
    page.flag(
        "patroni_postgres_running",
        "1 while PostgreSQL runs and responds to the agent.",
        running,
    );
    let started = sample(published).map(|s| s.postmaster_start_time.as_str());
    page.gauge(
        "patroni_postmaster_start_time",
        "When the postmaster started, in seconds since 1970.",
        epoch(started),
    );
}

fn wal_part(page: &mut Page, published: &Published) {
    let sample = sample(published);
    let role = shown_role(published);
    let duty = sync_duty(published);
    let primary = sample.filter(|s| !s.in_recovery);
    page.flag(
        "patroni_primary",
        "1 if PostgreSQL runs as a primary.",
        role == PgRole::Primary,
    );
    page.counter(
        "patroni_xlog_location",
        "End of the flushed WAL of a primary, in bytes.",
        primary.map_or(0, |s| s.flush_lsn.0),
    );
    page.flag(
        "patroni_standby_leader",
        "1 if this member leads a standby cluster.",
        role == PgRole::StandbyLeader,
    );
    page.flag(
        "patroni_replica",
        "1 if PostgreSQL runs as a replica.",
        role == PgRole::Replica,
    );
    page.flag(
        "patroni_sync_standby",
        "1 if this member is a synchronous standby.",
        duty == Some("sync_standby"),
    );
    page.flag(
        "patroni_quorum_standby",
        "1 if this member counts in quorum commits.",
        duty == Some("quorum_standby"),
    );
    standby_part(page, sample);
}

fn standby_part(page: &mut Page, sample: Option<&SqlSample>) {
    let standby = sample.filter(|s| s.in_recovery);
    page.counter(
        "patroni_xlog_received_location",
        "End of the WAL that a standby has received, in bytes.",
        standby.map_or(0, |s| s.receive_lsn.some().unwrap_or(s.replay_lsn).0),
    );
    page.counter(
        "patroni_xlog_replayed_location",
        "End of the WAL that a standby has replayed, in bytes.",
        standby.map_or(0, |s| s.replay_lsn.0),
    );
    page.gauge(
        "patroni_xlog_replayed_timestamp",
        "Time of the last replayed transaction, in seconds since 1970.",
        epoch(sample.and_then(|s| s.replayed_timestamp.as_deref())),
    );
    page.flag(
        "patroni_xlog_paused",
        "1 while replay is paused.",
        standby.is_some_and(|s| s.replay_paused),
    );
    if let Some(sample) = sample {
        let state = replication_state(sample);
        page.flag(
            "patroni_postgres_streaming",
            "1 while this standby streams WAL from another server.",
            state == Some(ReplicationState::Streaming),
        );
        page.flag(
            "patroni_postgres_in_archive_recovery",
            "1 while this standby has a restore_command and does not stream.",
            state == Some(ReplicationState::InArchiveRecovery),
        );
    }
}

/// Whether failsafe mode is enabled. The default is computed from the cached etcd keys, which
/// expire during an etcd outage. So the mode also counts as enabled whenever it is active.
fn failsafe_enabled(published: &Published) -> bool {
    let view = published.view.as_deref();
    published.failsafe_active || failsafe::is_on(&published.settings.cluster, view)
}

fn cluster_part(page: &mut Page, published: &Published, failsafe_member: bool) {
    let settings = &published.settings;
    let sample = sample(published);
    page.gauge(
        "patroni_postgres_server_version",
        "Version of the server as a number.",
        sample.map_or(0, |s| s.server_version),
    );
    page.flag(
        "patroni_cluster_unlocked",
        "1 while the leader key is missing, or this member has no copy of the keys in etcd.",
        cluster_unlocked(published),
    );
    page.flag(
        "patroni_failsafe_mode_is_active",
        "1 while this member cannot reach etcd, and either leads by failsafe mode or has agreed that the leader does.",
        published.failsafe_active,
    );
    page.flag(
        "patroni_failsafe_mode_enabled",
        "1 if failsafe mode is switched on.",
        failsafe_enabled(published),
    );
    page.flag(
        "patroni_failsafe_member",
        "1 if this member must agree before a primary continues without etcd.",
        failsafe_member,
    );
    page.gauge(
        "patroni_postgres_timeline",
        "Timeline of the server.",
        sample.and_then(|s| s.timeline).map_or(0, |t| t.0),
    );
    page.gauge(
        "patroni_dcs_last_seen",
        "When this member's copy of the keys in etcd was last confirmed as current, in seconds since 1970.",
        published.dcs_last_seen.0.div_euclid(1000),
    );
    page.flag(
        "patroni_pending_restart",
        "1 if a changed parameter needs a restart of PostgreSQL.",
        !pending_restart(published).is_empty(),
    );
    page.flag(
        "patroni_is_paused",
        "1 in maintenance mode.",
        published.paused,
    );
    let known = shown_state(published) == published.state.as_str();
    let number = if known { published.state as i64 } else { -1 };
    let values: Vec<String> = STATE_NAMES
        .iter()
        .enumerate()
        .map(|(i, name)| format!("{i}={name}"))
        .collect();
    page.head(
        "gauge",
        "patroni_postgres_state",
        "State of PostgreSQL as a number, -1 when it runs but does not respond.",
        &format!("# Values: {}\n", values.join(", ")),
    );
    let labels = page.labels.clone();
    page.text
        .push_str(&format!("patroni_postgres_state{labels} {number}\n"));
    page.gauge(
        "patroni_failover_priority",
        "Priority in an election; 0 is never promoted.",
        settings.tags.failover_priority(),
    );
}

fn own_part(page: &mut Page, published: &Published, now: MonoTime) {
    let left = published
        .leader_until
        .map_or(0.0, |until| now.until(until).as_secs_f64());
    page.gauge(
        "garden_agent_lease_remaining_seconds",
        "Seconds until the lease of this leader ends; 0 if it is not the leader, or is stopping PostgreSQL.",
        left,
    );
    page.flag(
        "garden_agent_writable",
        "1 while PostgreSQL takes writes: it is not in recovery and not being stopped.",
        published.writable,
    );
    page.flag(
        "garden_agent_held_back",
        "1 while this leader fails the checks for the primary because recovered WAL has not reached the standbys, its WAL is being advanced for logical slots, or its data is unusable or outdated.",
        published.unready.is_some(),
    );
    page.flag(
        "garden_agent_job_running",
        "1 while this member runs a job, such as a start, a stop, a promotion, a clone or a rewind.",
        published.job.is_some(),
    );
    page.flag(
        "garden_agent_watchdog_failed",
        "1 if a watchdog is required and does not work.",
        published.watchdog_failed,
    );
    page.flag(
        "garden_agent_guardian_unfit",
        "1 if the guardian has failed its self-test, so that this member cannot take over.",
        published.guardian_unfit,
    );
    page.gauge(
        "garden_agent_cycle_seconds",
        "Duration of the last cycle of the agent's loop.",
        published.cycle_micros as f64 / 1e6,
    );
    page.gauge(
        "garden_agent_published_age_seconds",
        "Age of the status from which the REST API answers.",
        now.since(published.at).as_secs_f64(),
    );
    let record = published.view.as_ref().and_then(|v| v.record.as_ref());
    page.gauge(
        "garden_agent_epoch",
        "Number of the current leadership, from the lease record; 0 if this member sees no such record.",
        record.map_or(0, |entry| entry.record.epoch.0),
    );
    page.flag(
        "garden_agent_record_lease",
        "1 while the lease record is the leader lock, 0 while only the leader key counts, as with Patroni.",
        published
            .view
            .as_ref()
            .is_some_and(|v| tenure::is_native(v)),
    );
    health_part(page, published);
    diagnosis_part(page, published, now);
}

fn diagnosis_part(page: &mut Page, published: &Published, now: MonoTime) {
    if let Some(ready) = crate::overview::local::failover_ready(published, now) {
        page.flag(
            "garden_failover_ready",
            "1 if a member would take over if this leader were lost, 0 if none would; absent on standbys and while that is unknown. A full etcd and missing watchdogs are not considered; gardenctl doctor reports them.",
            ready,
        );
    }
    alerting::part(page, published);
    if !published.rule.is_empty() {
        page.state(
            "garden_agent_rule",
            "1 for the rule by which this member last decided.",
            ("rule", &published.rule),
        );
    }
    if let Some(cause) = published.cause {
        page.state(
            "garden_agent_failure",
            "1 for the cause of the failure that this member reports; absent if there is none, or it is unknown.",
            ("cause", cause.id()),
        );
    }
}

fn health_part(page: &mut Page, published: &Published) {
    page.flag(
        "garden_agent_commits_without_standby",
        "1 while synchronous mode is on and this primary acknowledges commits without a standby; 0 in a cluster of one member.",
        published.commits_alone(),
    );
    page.flag(
        "garden_agent_commits_without_other_site",
        "1 while this primary acknowledges commits that no other site has, although synchronous_cross_site asks for that.",
        published.commits_stay_in_site(),
    );
    page.flag(
        "garden_agent_postgres_stalled",
        "1 while writes to the disk of PostgreSQL hang or fail, or PostgreSQL accepts no new session.",
        published.trouble.is_some_and(Trouble::hangs),
    );
    page.flag(
        "garden_agent_disk_nearly_full",
        "1 while the disk of the data directory or of pg_wal is full or nearly full.",
        published.trouble.is_some_and(|trouble| !trouble.hangs()),
    );
    page.flag(
        "garden_agent_damaged_pages",
        "1 while this member has confirmed damaged pages.",
        published.postgres.damaged,
    );
    page.flag(
        "garden_rewind_awaits_approval",
        "1 while this member waits for approval before it discards commits.",
        published.postgres.awaits_approval,
    );
    page.gauge(
        "garden_agent_longest_stall_seconds",
        "The longest stall of this agent or of its lease since the agent started.",
        published.longest_stall.as_secs_f64(),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rest::fixture::{NOW, leader, replica};

    fn value(page: &str, name: &str) -> Option<String> {
        let line = page
            .lines()
            .find(|line| line.starts_with(&format!("{name}{{")))?;
        line.rsplit_once(' ').map(|(_, value)| value.to_owned())
    }

    #[test]
    fn a_failure_is_labelled_with_its_cause() {
        let mut published = leader();
        assert!(!page(&published, true, 0, NOW).contains("garden_agent_failure"));
        published.cause = Some(proto::core::reason::Cause::DiskFull);
        assert!(page(&published, true, 0, NOW).ends_with(",cause=\"disk-full\"} 1\n"));
    }

    #[test]
    fn all_series_come_in_the_published_order_with_help_and_type() {
        let page = page(&leader(), true, 0, NOW);
        let expected = "patroni_version patroni_postgres_running patroni_postmaster_start_time \
            patroni_primary patroni_xlog_location patroni_standby_leader patroni_replica \
            patroni_sync_standby patroni_quorum_standby patroni_xlog_received_location \
            patroni_xlog_replayed_location patroni_xlog_replayed_timestamp patroni_xlog_paused \
            patroni_postgres_streaming patroni_postgres_in_archive_recovery \
            patroni_postgres_server_version patroni_cluster_unlocked \
            patroni_failsafe_mode_is_active patroni_failsafe_mode_enabled patroni_failsafe_member \
            patroni_postgres_timeline patroni_dcs_last_seen patroni_pending_restart \
            patroni_is_paused patroni_postgres_state patroni_failover_priority";
        let samples: Vec<&str> = page
            .lines()
            .filter(|line| line.starts_with("patroni_"))
            .filter_map(|line| line.split('{').next())
            .collect();
        assert_eq!(samples, expected.split_whitespace().collect::<Vec<_>>());
        for name in samples {
            let kind = if name.ends_with("_location") {
                "counter"
            } else {
                "gauge"
            };
            assert!(page.contains(&format!("# HELP {name} ")), "{name}");
            assert!(page.contains(&format!("# TYPE {name} {kind}\n")), "{name}");
        }
        assert!(page.ends_with('\n'));
        assert!(page.contains("\n# Values: 0=initdb, 1=initdb_failed, "));
    }

    #[test]
    fn metric_values_match_the_published_status() {
        let leading = page(&leader(), true, 0, NOW);
        for (name, expected) in [
            ("patroni_version", "040104"),
            ("patroni_postmaster_start_time", "1784887200.123456"),
            ("patroni_primary", "1"),
            ("patroni_xlog_location", "67395656"),
            ("patroni_xlog_replayed_timestamp", "0"),
            ("patroni_postgres_server_version", "160004"),
            ("patroni_failsafe_member", "1"),
            ("patroni_postgres_timeline", "5"),
            ("patroni_postgres_state", "5"),
            ("patroni_failover_priority", "1"),
            ("garden_agent_lease_remaining_seconds", "20"),
            ("garden_agent_writable", "1"),
        ] {
            assert_eq!(value(&leading, name).as_deref(), Some(expected), "{name}");
        }
        assert!(leading.contains("patroni_primary{scope=\"garden\",name=\"gd-a\"} 1\n"));
        let following = page(&replica(), false, 0, NOW);
        assert_eq!(
            value(&following, "patroni_postgres_streaming").as_deref(),
            Some("1")
        );
        assert_eq!(
            value(&following, "patroni_xlog_replayed_location").as_deref(),
            Some("67419648")
        );
    }

    #[test]
    fn a_server_that_does_not_answer_has_no_replication_series() {
        let mut published = replica();
        published.postgres = std::sync::Arc::default();
        let page = page(&published, false, 0, NOW);
        assert_eq!(value(&page, "patroni_postgres_streaming"), None);
        assert_eq!(
            value(&page, "patroni_postgres_state").as_deref(),
            Some("-1")
        );
        assert_eq!(
            value(&page, "patroni_postmaster_start_time").as_deref(),
            Some("0")
        );
    }
}
