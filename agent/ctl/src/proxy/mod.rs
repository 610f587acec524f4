//! HAProxy and PgBouncer on one host: their files, and `follow-members`, which keeps them current.
//!
//! ```text
//!  members ── GET /cluster ──▶ follow ──▶ haproxy.cfg    the lasting list, for HAProxy's next start
//!                                  └────▶ admin socket   the running HAProxy, without a reload
//! ```
//!
//! Only HAProxy's own checks decide where connections go, so it works while the follower, the agents or etcd are down.
//! The follower never reads etcd: a host of applications needs no credentials.

mod config;
mod follow;
mod logins;
mod members;
mod pgbouncer;
mod processes;
mod running;
mod server;
#[cfg(test)]
mod tests;
mod trust;

pub(crate) use config::listed_host;
pub use config::{haproxy_cfg, with_pooled_port};
pub(crate) use follow::follow_members;
pub(crate) use logins::{DEPUTY_FILE, DEPUTY_PREFIX, lookup_user};
pub(crate) use pgbouncer::without_pooler;
pub use pgbouncer::{
    POOLER_USER, add_pooler, lockout, pgbouncer_ini, pgbouncer_users, pooler, reserved_connections,
};
pub use server::Server;
pub(crate) use trust::until_loaded as until_authorities_loaded;

/// HAProxy's configuration.
pub const HAPROXY_CFG: &str = "/etc/garden-agent/haproxy.cfg";

/// PgBouncer's configuration.
pub const PGBOUNCER_INI: &str = "/etc/garden-agent/pgbouncer.ini";

/// The passwords that PgBouncer needs before it can ask PostgreSQL for the others.
pub const PGBOUNCER_USERS: &str = "/etc/garden-agent/pgbouncer.users";

/// The directory of HAProxy's PID file and admin socket, which its unit creates.
pub(crate) const RUN_DIR: &str = "/run/garden-haproxy";

/// A systemd unit.
#[derive(Clone, Copy, Debug)]
pub struct Unit {
    /// The name of its file.
    pub name: &'static str,
    /// The content of its file.
    pub text: &'static str,
}

/// Runs HAProxy.
pub const HAPROXY_UNIT: Unit = Unit {
    name: "garden-haproxy.service",
    text: include_str!("../../../../deploy/systemd/garden-haproxy.service"),
};

/// Runs `/usr/local/bin/gardenctl follow-members`.
pub const FOLLOW_UNIT: Unit = Unit {
    name: "garden-follow.service",
    text: include_str!("../../../../deploy/systemd/garden-follow.service"),
};

/// Runs PgBouncer.
pub const PGBOUNCER_UNIT: Unit = Unit {
    name: "garden-pgbouncer.service",
    text: include_str!("../../../../deploy/systemd/garden-pgbouncer.service"),
};
