//! The servers of the running HAProxy, read and changed through its admin socket.
//!
//! A server cannot be renamed there, so it is recognised by its address.

use super::config::{AGENTS, POOLED, SPARE};
use super::pgbouncer::PORT;
use super::server::Server;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// How long HAProxy may take to respond.
const LIMIT: Duration = Duration::from_secs(2);

/// The backends, in the order in which a server is enabled. HAProxy takes it for up at first, for the instant until the
/// next command. In this order, it gets no connection for writes in that instant. Its checks reach the member only
/// when its connections do, too.
const BACKENDS: [&str; 5] = ["current_primary", "writes", "reads", POOLED, AGENTS];

/// The bits of `srv_admin_state` that mean maintenance.
pub(super) const MAINTENANCE: u32 = 0x23;

/// One server of one backend.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Row {
    address: Option<SocketAddr>,
    rest_port: u16,
    enabled: bool,
    up: bool,
}

/// A member and its addresses.
#[derive(Debug)]
pub(super) struct Wanted<'s> {
    pub server: &'s Server,
    /// Empty if its name cannot be looked up.
    pub addresses: Vec<SocketAddr>,
    /// Where the previous list had it.
    pub former: Vec<SocketAddr>,
}

/// Whether a member may have the server with this name and state.
type Rule<'r> = dyn Fn(&Wanted<'_>, &str, &Row) -> bool + 'r;

/// All servers of the running HAProxy, by backend and name.
#[derive(Debug)]
pub(super) struct Running(BTreeMap<(String, String), Row>);

/// Sends commands, and returns the responses.
pub(super) async fn send(socket: &Path, commands: &str) -> Result<String, String> {
    let exchange = async {
        let mut stream = UnixStream::connect(socket).await?;
        stream.write_all(format!("{commands}\n").as_bytes()).await?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await?;
        std::io::Result::Ok(String::from_utf8_lossy(&response).into_owned())
    };
    let failed = |why: String| format!("HAProxy does not respond at {}: {why}", socket.display());
    let response = tokio::time::timeout(LIMIT, exchange).await;
    let response = response.map_err(|err| failed(err.to_string()))?;
    response.map_err(|err| failed(err.to_string()))
}

impl Running {
    pub async fn read(socket: &Path) -> Result<Self, String> {
        let text = send(socket, "show servers state").await?;
        Self::parse(&text).ok_or_else(|| "HAProxy's list of servers cannot be read".into())
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines().skip_while(|line| !line.starts_with('#'));
        let header: Vec<&str> = lines.next()?.split_whitespace().skip(1).collect();
        let mut rows = BTreeMap::new();
        for line in lines.filter(|line| !line.is_empty()) {
            let fields: BTreeMap<&str, &str> =
                header.iter().copied().zip(line.split(' ')).collect();
            let field = |name: &str| fields.get(name).copied();
            let port = field("srv_port")?.parse().ok()?;
            let enabled = field("srv_admin_state")?.parse::<u32>().ok()? & MAINTENANCE == 0;
            let row = Row {
                address: (field("srv_addr")?.parse().ok()).map(|ip| SocketAddr::new(ip, port)),
                rest_port: field("srv_check_port")?.parse().ok()?,
                enabled,
                up: enabled && field("srv_op_state")? != "0",
            };
            rows.insert((field("be_name")?.into(), field("srv_name")?.into()), row);
        }
        Some(Self(rows))
    }

    /// The servers of `current_primary`.
    fn slots(&self) -> impl Iterator<Item = (&str, &Row)> {
        let rows = self.0.iter();
        let rows = rows.filter(|((backend, _), _)| backend == BACKENDS[0]);
        rows.map(|((_, name), row)| (name.as_str(), row))
    }

    /// The REST address of the primary, if exactly one server is up as such.
    pub fn primary(&self) -> Option<SocketAddr> {
        let up: Vec<_> = self.slots().filter(|(_, row)| row.up).collect();
        let [(_, row)] = up.as_slice() else {
            return None;
        };
        Some(SocketAddr::new(row.address?.ip(), row.rest_port))
    }

    /// The lines of commands that make HAProxy use exactly these members; `None` if it has too few servers.
    pub fn changes(&self, wanted: &[Wanted<'_>]) -> Option<Vec<String>> {
        let is_at = |row: &Row, all: &[SocketAddr]| {
            row.enabled && row.address.is_some_and(|one| all.contains(&one))
        };
        // The first rule that finds a server applies. The last ones avoid the misleading name of another member.
        let rules: [&Rule<'_>; 5] = [
            &|member, _, row| is_at(row, &member.addresses),
            &|member, _, row| is_at(row, &member.former),
            &|member, name, row| name == member.server.label() && !(row.enabled && row.up),
            &|_, name, row| !row.enabled && name.starts_with(SPARE),
            &|_, _, row| !row.enabled,
        ];
        let mut free: Vec<(&str, &Row)> = self.slots().collect();
        // HAProxy gives no address to a server whose name did not resolve at its start.
        free.retain(|(_, row)| row.address.is_some());
        let mut left: Vec<_> = wanted.iter().filter(|m| !m.addresses.is_empty()).collect();
        let all_resolved = left.len() == wanted.len();
        let mut lines = Vec::new();
        for rule in rules {
            left.retain(|member| {
                let Some(at) = free.iter().position(|(name, row)| rule(member, name, row)) else {
                    return true;
                };
                let (name, _) = free.remove(at);
                lines.extend(BACKENDS.map(|backend| self.point(backend, name, member)));
                false
            });
        }
        // A server that is left over may be the member whose name did not resolve. The primary always stays.
        for (name, _) in free.iter().filter(|(_, row)| all_resolved && !row.up) {
            lines.extend(BACKENDS.map(|backend| self.disable(backend, name)));
        }
        left.is_empty()
            .then(|| lines.into_iter().flatten().collect())
    }

    fn row(&self, backend: &str, name: &str) -> Option<&Row> {
        self.0.get(&(backend.to_owned(), name.to_owned()))
    }

    /// The commands that make this server lead to the member. Its sessions stay.
    fn point(&self, backend: &str, name: &str, member: &Wanted<'_>) -> Option<String> {
        let row = self.row(backend, name)?;
        if backend == AGENTS {
            return Self::point_checks(row, name, member);
        }
        let mut settings = Vec::new();
        let mut addresses = member.addresses.clone();
        if backend == POOLED {
            addresses.iter_mut().for_each(|one| one.set_port(PORT));
        }
        if !row.address.is_some_and(|at| addresses.contains(&at)) {
            let address = addresses.first()?;
            settings.push(format!("addr {} port {}", address.ip(), address.port()));
        }
        // A check without a port asks HAProxy itself.
        if backend != POOLED && ![0, member.server.rest_port()].contains(&row.rest_port) {
            settings.push(format!("check-port {}", member.server.rest_port()));
        }
        if !row.enabled {
            settings.extend(["state ready".into(), "health down".into()]);
        }
        let command = |setting: &String| format!("set server {backend}/{name} {setting}");
        let commands: Vec<String> = settings.iter().map(command).collect();
        (!commands.is_empty()).then(|| commands.join("; "))
    }

    /// The commands that make the checks of this server reach the member.
    fn point_checks(row: &Row, name: &str, member: &Wanted<'_>) -> Option<String> {
        let port = member.server.rest_port();
        let is_member = |at: SocketAddr| {
            at.port() == port && member.addresses.iter().any(|one| one.ip() == at.ip())
        };
        if row.enabled && row.address.is_some_and(is_member) {
            return None;
        }
        let (server, ip) = (format!("{AGENTS}/{name}"), member.addresses.first()?.ip());
        // A connection that is in use would otherwise be kept, and the former address would go on responding.
        Some(format!(
            "set server {server} state maint; shutdown sessions server {server}; \
             set server {server} addr {ip} port {port}; set server {server} state ready"
        ))
    }

    fn disable(&self, backend: &str, name: &str) -> Option<String> {
        self.row(backend, name).filter(|row| row.enabled)?;
        Some(format!(
            "set server {backend}/{name} state maint; shutdown sessions server {backend}/{name}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a` is the primary, `b` is down, and the name of `c` did not resolve at the start.
    const STATE: &str = "1
# be_name srv_name srv_addr srv_op_state srv_admin_state srv_port srv_check_port
current_primary a 192.0.2.1 2 0 5432 8008
current_primary b 192.0.2.2 0 0 5432 8008
current_primary c - 0 32 5432 8008
current_primary spare:1 127.0.0.1 0 5 1 1
member_agents a 192.0.2.1 2 0 8008 0
member_agents b 192.0.2.2 2 0 8008 0
member_agents spare:1 127.0.0.1 0 5 1 0
";

    /// The commands for these members. A host name stands for one that does not resolve.
    fn commands(members: &[(&str, &str)]) -> Option<String> {
        let server = |(name, host): &(&str, &str)| {
            Server::with_ports(name, host, 5432, 8008).expect("a server")
        };
        let servers: Vec<Server> = members.iter().map(server).collect();
        let wanted = servers.iter().map(|server| Wanted {
            server,
            addresses: Vec::from_iter(server.address().parse::<SocketAddr>().ok()),
            former: Vec::new(),
        });
        let running = Running::parse(STATE).expect("a state");
        Some(running.changes(&wanted.collect::<Vec<_>>())?.join("; "))
    }

    #[test]
    fn the_primary_is_never_disabled_and_a_failed_lookup_disables_nothing() {
        let found = commands(&[]).expect("commands");
        assert!(found.contains("/b state maint") && !found.contains("/a"));
        assert_eq!(commands(&[("b", "gone.invalid")]).as_deref(), Some(""));
    }

    #[test]
    fn a_new_member_takes_a_spare_server_while_there_is_one() {
        let (b, c) = (("b", "192.0.2.2"), ("c", "192.0.2.3"));
        let found = commands(&[b, c]).expect("commands");
        assert!(found.contains("/spare:1 addr 192.0.2.3 port 5432"));
        assert!(found.contains("current_primary/spare:1 health down"));
        assert!(found.contains("member_agents/spare:1 addr 192.0.2.3 port 8008"));
        // Without a check of its own, it would never be up again.
        assert!(found.ends_with("member_agents/spare:1 state ready") && !found.contains("/b"));
        assert_eq!(commands(&[b, c, ("d", "192.0.2.4")]), None);
    }
}
