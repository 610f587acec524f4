//! The commands and requests that are timed.
//!
//! `STANDBY` stands for a synchronous standby's name, `LEADER` for the leader's, `NEW` for a number that is new in each
//! list, `LATER` for a time that is far off, and `CONFIG` for a member's configuration file.

/// Features that both programs have, and those of garden-agent alone.
pub(super) struct Features {
    shared: &'static [&'static str],
    own: &'static [&'static str],
}

impl Features {
    pub(super) fn of(&self, is_patroni: bool) -> impl Iterator<Item = &'static str> {
        let own = if is_patroni { &[] } else { self.own };
        own.iter().chain(self.shared).copied()
    }
}

/// Requests to the leader that can be repeated at once. A body follows the path.
pub(super) const REQUESTS: Features = Features {
    shared: &[
        "OPTIONS /primary",
        "GET /primary",
        "GET /leader",
        "GET /read-only",
        "GET /health",
        "GET /liveness",
        "GET /readiness",
        "GET /patroni",
        "GET /cluster",
        "GET /history",
        "GET /config",
        "GET /metrics",
    ],
    own: &[
        "GET /backup",
        "GET /failsafe",
        "GET /garden",
        "GET /garden/archive",
        "GET /garden/archiver",
        "GET /garden/copy",
        "GET /garden/host",
        "GET /garden/journal",
        "GET /garden/logins",
        "GET /garden/lost",
        "GET /garden/notify",
        "GET /garden/profile",
        "GET /garden/records",
        "GET /garden/restart",
        "GET /garden/targets",
        "GET /garden/ui",
        "GET /openapi.json",
        "POST /garden/checkpoint",
        r#"POST /garden/leave {"member":"STANDBY"}"#,
        "POST /garden/notify",
        "POST /wakeup",
        "DELETE /garden/diagnosis",
        "DELETE /garden/reserve",
    ],
};

/// Requests to a standby.
pub(super) const STANDBY_REQUESTS: [&str; 3] =
    ["OPTIONS /replica", "GET /replica?lag=1GB", "GET /quorum"];

/// Requests to the leader after which the cluster must settle.
pub(super) const CHANGING_REQUESTS: [&str; 4] = [
    r#"PATCH /config {"postgresql":{"parameters":{"app.round":NEW}}}"#,
    "POST /reload",
    r#"POST /switchover {"leader":"LEADER","candidate":"STANDBY"}"#,
    "POST /restart {}",
];

/// The last request, because its work continues after the response. Patroni lacks it.
pub(super) const SCAN: &str = "POST /garden/scan";

/// Arguments of `gardenctl` or `patronictl`.
pub(super) const COMMANDS: Features = Features {
    shared: &[
        "list",
        "topology",
        "dsn",
        "history",
        "show-config",
        "version garden",
        "query --username postgres --dbname postgres --command select(1)",
        "edit-config --force --pg app.round=NEW",
        "reload garden --force",
        "switchover --scheduled LATER --force",
        "flush garden switchover --force",
        "restart garden STANDBY --scheduled LATER --force",
        "flush garden STANDBY restart --force",
        "pause --wait",
        "resume --wait",
    ],
    own: &[
        "doctor",
        "explain",
        "events",
        "timeline",
        "lost",
        "monitoring",
        "roll --force",
        "init a=192.0.2.1,b=192.0.2.2,c=192.0.2.3 --backup none --dir init-NEW",
        "rotate begin init-NEW a=192.0.2.1,b=192.0.2.2,c=192.0.2.3 --passwords --authority",
        "make-certs certs-NEW a=127.0.0.1,b=127.0.0.2,c=127.0.0.3",
        "completion bash",
        "man man-NEW",
        "notify-test",
        "release-reserve --force",
    ],
};

/// The same, but the cluster must settle before each.
pub(super) const OPERATIONS: Features = Features {
    shared: &[
        "restart garden STANDBY --force",
        "switchover --candidate STANDBY --force",
        "failover --candidate STANDBY --force",
        "reinit garden STANDBY --force --wait",
    ],
    own: &["roll --all --drain 0 --force"],
};

/// The cluster cannot settle between these two, because it has no primary.
pub(super) const STANDBY_CLUSTER: [&str; 2] = [
    "demote-cluster --restore-command false --force",
    "promote-cluster --force",
];

/// Arguments of `garden-agent` or `patroni`.
pub(super) const AGENT_COMMANDS: Features = Features {
    shared: &["--generate-sample-config"],
    // Patroni's validation refuses the loopback addresses of these members.
    own: &[
        "--validate-config --ignore-listen-port CONFIG",
        "--print-schema",
    ],
};

/// Arguments of `gardenctl` on a cluster with backups.
pub(super) const BACKUP_COMMANDS: [&str; 7] = [
    "backup now --full",
    "backup now",
    "backup list",
    "backup verify",
    "restore --to latest --dry-run",
    "restore --copy --to latest",
    "restore --copy --remove",
];
