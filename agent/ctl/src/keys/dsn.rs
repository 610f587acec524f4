//! `dsn`: the address of one member, or a connection string with all members.

use super::show::{address, one_member};
use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::{Driver, Dsn, Role};
use crate::error::{CtlResult, says};
use crate::output::console::note;
use crate::say;

const PAGE: &str = "docs/how-to/connect-applications.md";

/// Without a timeout, a host that is down blocks each new connection for minutes.
const CONNECT_SECONDS: u64 = 2;

/// By how much the limit of an open connection exceeds `garden.patience`, so that a tolerated stall closes none.
const MARGIN_SECONDS: u64 = 2;

/// pgJDBC's only limit of an open connection also ends slow statements, so it is not set lower than this.
const JDBC_SECONDS_MIN: u64 = 10;

/// `dsn`.
pub async fn dsn(session: &Session, args: Dsn) -> CtlResult<()> {
    let cluster = session
        .look_or(args.cluster_name.as_deref(), args.group)
        .await?;
    let (role, member) = (args.role, args.member.as_deref());
    if (args.all_hosts || args.driver.is_some())
        && let Some(hosts) = HostList::of(&cluster, role.unwrap_or(Role::Leader))
    {
        match args.driver {
            None => say!("{}", hosts.keywords()),
            Some(driver) => {
                let (text, remark) = hosts.for_driver(driver)?;
                say!("{text}");
                note(&format!("{remark}. See {PAGE}"));
            }
        }
        return Ok(());
    }
    match one_member(&cluster, role, member)?.and_then(address) {
        Some((host, port)) => {
            say!("host={host} port={port}");
            Ok(())
        }
        None => says(
            "Can not find a suitable member",
            format!(
                "`gardenctl list` shows the roles; the members are: {}",
                cluster.names()
            ),
        ),
    }
}

/// What a driver needs to find a member by itself.
struct HostList {
    addresses: Vec<(String, u16)>,
    /// The wanted role: libpq's `target_session_attrs`, and pgJDBC's `targetServerType`.
    target: (&'static str, &'static str),
    /// After how many seconds of silence an open connection is closed.
    silence: u64,
}

impl HostList {
    /// `None` if no member has an address.
    fn of(cluster: &Cluster, role: Role) -> Option<Self> {
        let addresses = Vec::from_iter(cluster.members().filter_map(|(_, record)| address(record)));
        let target = match role {
            // A driver cannot distinguish the leader of a standby cluster from the other members.
            _ if cluster.config.standby_cluster.is_some() => ("any", "any"),
            Role::Leader | Role::Primary => ("read-write", "primary"),
            Role::Replica | Role::Standby | Role::StandbyLeader => ("standby", "secondary"),
            Role::Any => ("any", "any"),
        };
        let patience_ms = cluster.config.native.patience.0;
        let silence = patience_ms.div_ceil(1000) + MARGIN_SECONDS;
        (!addresses.is_empty()).then_some(Self {
            addresses,
            target,
            silence,
        })
    }

    /// The string for libpq 14 or later. Go's drivers accept it, too, but would send further options to the server.
    fn keywords(&self) -> String {
        let each = self.addresses.iter();
        let (hosts, ports): (Vec<&str>, Vec<String>) = each
            .map(|(host, port)| (host.as_str(), port.to_string()))
            .unzip();
        let (hosts, ports, target) = (hosts.join(","), ports.join(","), self.target.0);
        format!(
            "host={hosts} port={ports} target_session_attrs={target} connect_timeout={CONNECT_SECONDS}"
        )
    }

    /// The hosts and ports as in a URL.
    fn authority(&self) -> String {
        let one = |(host, port): &(String, u16)| match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        };
        Vec::from_iter(self.addresses.iter().map(one)).join(",")
    }

    /// The connection string, and a remark on what its timeouts cost or what it cannot contain.
    fn for_driver(&self, driver: Driver) -> CtlResult<(String, String)> {
        let (keywords, authority, silence) = (self.keywords(), self.authority(), self.silence);
        let libpq = format!(
            "{keywords} tcp_user_timeout={silence}000 keepalives_idle=2 keepalives_interval=1"
        );
        let cost = format!(
            "also ends a large write that waits {silence} s for a lock, and requests hang if the leader is frozen, so use HAProxy for pools and bulk loads"
        );
        Ok(match driver {
            Driver::Libpq => (libpq, format!("tcp_user_timeout {cost}")),
            Driver::Sqlalchemy => (
                format!("postgresql+psycopg:///?{}", libpq.replace(' ', "&")),
                format!("set pool_pre_ping=True. tcp_user_timeout {cost}"),
            ),
            Driver::Jdbc => {
                let (target, limit) = (self.target.1, silence.max(JDBC_SECONDS_MIN));
                (
                    format!(
                        "jdbc:postgresql://{authority}/?targetServerType={target}&connectTimeout={CONNECT_SECONDS}&socketTimeout={limit}"
                    ),
                    format!(
                        "socketTimeout also ends each statement that takes {limit} s, so prefer HAProxy"
                    ),
                )
            }
            Driver::Go => (
                keywords,
                format!(
                    "this needs pgx 5 or lib/pq 1.12, and a dialer with a TCP_USER_TIMEOUT of {silence} s. That {cost}"
                ),
            ),
            Driver::PostgresJs => (
                format!(
                    "postgres://{authority}/?target_session_attrs={}&connect_timeout={CONNECT_SECONDS}",
                    self.target.0
                ),
                format!(
                    "version 3 sends writes to standbys. Version 4 also needs the options query_timeout: {} and cancel_timeout: 2, \
                     which end slow statements, so prefer HAProxy",
                    silence - 1
                ),
            ),
            Driver::Asyncpg | Driver::NodePostgres | Driver::Prisma => {
                return says(
                    "this driver cannot follow a failover with a list of hosts",
                    format!("give it the address of HAProxy, as {PAGE} describes"),
                );
            }
        })
    }
}
