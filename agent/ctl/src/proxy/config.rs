//! `haproxy.cfg`: makes it from the shipped file, reads its servers, and replaces them.
//!
//! Several places in the file have one line for each server. Only these lines and the [`Notes`] are ever rewritten, so an
//! owner's other changes stay.

use super::pgbouncer::PORT;
use super::server::{Server, label, with_port};
use super::{HAPROXY_CFG, RUN_DIR};
use proto::config::host_and_port;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const SHIPPED: &str = include_str!("../../../../deploy/haproxy/haproxy.cfg");

/// How the line with the [`Notes`] begins. A file without it belongs to its owner.
const MARK: &str = "# follow-members: ";

const EXPLANATION: &str = "# `gardenctl follow-members` rewrites the lines of the servers, and keeps all others. Delete the next line to stop it.";

/// How many servers can be added before HAProxy needs a reload. At most 9: see [`SPARE`].
const SPARES: u8 = 8;

/// How the name of a spare server begins. One digit follows, so no member has such a name.
pub(super) const SPARE: &str = "spare:";

/// The section that leads to the members' PgBouncers. An owner's own section is unlikely to have this name.
pub(super) const POOLED: &str = "member_poolers";

/// The section that passes the checks on to the members, over TLS connections that stay open.
pub(super) const AGENTS: &str = "member_agents";

/// What the follower remembers in the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Notes {
    /// The cluster. A server that responds for another one is not believed.
    pub scope: Option<String>,
    /// The servers that came back after a `forget`, each with the stamp of that `forget`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub returned: BTreeMap<String, u64>,
}

/// The part of the file that the follower owns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct List {
    pub notes: Notes,
    /// The servers without the spare ones, ordered by name.
    pub servers: Vec<Server>,
}

/// The places that have a line for each server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Primary,
    Choice,
    Writes,
    /// `writes` in a file of version 0.5.0, which has no `sessions` and checks the members itself.
    WritesWithoutSessions,
    Sessions,
    Reads,
    /// Not in a file of version 0.6.0, whose checks connect to the members.
    Agents,
    /// Only on a host of applications.
    Pooled,
}

impl Place {
    fn line(self, name: &str, address: &str, rest_port: u16) -> String {
        let is_up = format!("{{ srv_is_up(current_primary/{name}) }}");
        let state = if is_spare(name) { " disabled" } else { "" };
        match self {
            Self::Primary | Self::WritesWithoutSessions | Self::Reads => {
                format!("server {name} {address} check port {rest_port}{state}")
            }
            Self::Writes | Self::Pooled => format!("server {name} {address} check{state}"),
            Self::Agents => format!("server {name} {address}{state}"),
            Self::Choice => format!("use-server {name} if one_primary {is_up}"),
            Self::Sessions => {
                format!("http-request return status 200 if {{ path /{name} }} {is_up}")
            }
        }
    }

    fn lines(self, servers: &[Server]) -> Vec<String> {
        let address = |one: &Server| match self {
            Self::Pooled => with_port(one.host(), PORT),
            Self::Agents => one.rest_address(),
            _ => one.address(),
        };
        let real = |one: &Server| self.line(one.label(), &address(one), one.rest_port());
        // A disabled server is never contacted.
        let spare = |number| self.line(&format!("{SPARE}{number}"), "127.0.0.1:1", 1);
        let real = servers.iter().map(real);
        real.chain((1..=SPARES).map(spare)).collect()
    }
}

fn is_spare(label: &str) -> bool {
    label.strip_prefix(SPARE).is_some_and(|n| n.len() == 1)
}

/// The words of a line, without its comment.
fn words(line: &str) -> Vec<&str> {
    let code = line.split('#').next().unwrap_or_default();
    code.split_whitespace().collect()
}

fn has_sessions(text: &str) -> bool {
    let mut lines = text.lines();
    lines.any(|line| words(line) == ["frontend", "sessions"])
}

/// Each line, with its place if it is a line of a server.
fn classified(text: &str) -> impl Iterator<Item = (&str, Option<Place>)> {
    let (mut section, has_sessions) = ("", has_sessions(text));
    text.lines().map(move |line| {
        let place = match (section, words(line).as_slice()) {
            (
                _,
                [
                    "backend" | "frontend" | "listen" | "peers" | "ring",
                    name,
                    ..,
                ],
            ) => {
                section = name;
                None
            }
            ("current_primary", ["server", ..]) => Some(Place::Primary),
            ("writes", ["use-server", ..]) => Some(Place::Choice),
            ("writes", ["server", ..]) if has_sessions => Some(Place::Writes),
            ("writes", ["server", ..]) => Some(Place::WritesWithoutSessions),
            ("sessions", ["http-request", ..]) if line.contains("srv_is_up(") => {
                Some(Place::Sessions)
            }
            ("reads", ["server", ..]) => Some(Place::Reads),
            (AGENTS, ["server", ..]) => Some(Place::Agents),
            (POOLED, ["server", ..]) => Some(Place::Pooled),
            _ => None,
        };
        (line, place)
    })
}

impl List {
    /// Reads a file that the follower may change.
    ///
    /// # Errors
    /// When the file is its owner's, or the owner has changed a server's line in a way that a rewrite would lose.
    pub fn read(text: &str) -> Result<Self, String> {
        let Some(notes) = text.lines().find_map(|line| line.strip_prefix(MARK)) else {
            return Err("gardenctl has not written it".into());
        };
        let notes = serde_json::from_str(notes)
            .map_err(|err| format!("its line `{}` is damaged: {err}", MARK.trim()))?;
        let by_hand = |line: &str| format!("this line was changed by hand: {}", line.trim());
        let mut servers = Vec::new();
        for (line, _) in classified(text).filter(|(_, place)| *place == Some(Place::Primary)) {
            match words(line).as_slice() {
                [_, label, ..] if is_spare(label) => {}
                [_, label, address, "check", "port", rest] => {
                    let (address, rest) = (host_and_port(address), rest.parse().ok());
                    let ((host, port), rest) = address.zip(rest).ok_or_else(|| by_hand(line))?;
                    servers.push(Server::labelled(label, host, port, rest)?);
                }
                _ => return Err(by_hand(line)),
            }
        }
        servers.sort();
        let mut places = BTreeSet::new();
        for (line, place) in classified(text) {
            let Some(place) = place else { continue };
            if !place.lines(&servers).contains(&words(line).join(" ")) {
                return Err(by_hand(line));
            }
            places.insert(place);
        }
        places.remove(&Place::Pooled);
        let has_agents = text.contains("defined(GARDEN_CHECK_SOCKET)");
        if places.len() < 4 + usize::from(has_sessions(text)) + usize::from(has_agents) {
            return Err("one of its sections was renamed or has lost its servers".into());
        }
        Ok(Self { notes, servers })
    }

    /// `text` with these servers and notes.
    pub fn write(&self, text: &str) -> String {
        let (mut lines, mut done) = (Vec::new(), BTreeSet::new());
        for (line, place) in classified(text) {
            match place {
                None if line.starts_with(MARK) => {
                    lines.push(format!("{MARK}{}", serde_json::json!(self.notes)));
                }
                None => lines.push(line.to_owned()),
                Some(place) if done.insert(place) => {
                    let all = place.lines(&self.servers);
                    lines.extend(all.iter().map(|line| format!("    {line}")));
                }
                Some(_) => {}
            }
        }
        lines.join("\n") + "\n"
    }
}

/// The configuration for these members: writes on port 5000, reads on 5001 and metrics on 7000, on all addresses.
///
/// With `ca_file`, a path without spaces, the checks use TLS. Without `scope`, the follower learns it from the members.
pub fn haproxy_cfg(servers: &[Server], scope: Option<&str>, ca_file: Option<&str>) -> String {
    let everywhere = everywhere(servers);
    let mut lines = vec![EXPLANATION.into(), MARK.into(), String::new()];
    for line in SHIPPED.lines().skip_while(|line| *line != "global") {
        let about_nodes = ["GARDEN_NODE", ".connect_address"];
        match (words(line).as_slice(), ca_file) {
            ([] | ["presetenv", ..], _) if about_nodes.iter().any(|w| line.contains(w)) => {}
            // A reload ignores a changed `presetenv`.
            (["presetenv", "GARDEN_CHECK_OPTIONS", ..], Some(ca_file)) => lines.extend([
                format!("    setenv GARDEN_CHECK_OPTIONS 'check-ssl verify required ca-file {ca_file}'"),
                format!("    setenv GARDEN_CHECK_SOCKET {RUN_DIR}/checks"),
            ]),
            (["presetenv", "GARDEN_CHECK_INTERVAL", ..], Some(_)) => {
                lines.push("    setenv GARDEN_CHECK_INTERVAL 1s".into());
            }
            (["presetenv", ..], _) => lines.push(line.replace("127.0.0.1", everywhere)),
            (["global"], _) => lines.extend([
                line.to_owned(),
                "    # Here the follower gives a new member one of the spare servers. A reload would leave the".into(),
                "    # sessions in a process that runs no checks.".into(),
                format!("    stats socket {RUN_DIR}/admin mode 600 level admin"),
            ]),
            (["defaults"], _) => lines.extend([
                line.to_owned(),
                "    # Start even if the name of a lost host no longer resolves.".into(),
                "    default-server init-addr libc,none".into(),
            ]),
            _ => lines.push(line.to_owned()),
        }
    }
    lines.push("    # Other hosts get only the metrics.".into());
    lines.push("    http-request deny unless { path /metrics } || { src 127.0.0.0/8 ::1 }".into());
    let mut list = List::default();
    list.notes.scope = scope.map(str::to_owned);
    list.servers = servers.to_vec();
    list.servers.sort();
    list.write(&lines.join("\n"))
}

/// The address that stands for all of this host's.
fn everywhere(servers: &[Server]) -> &'static str {
    match servers.iter().any(Server::is_ipv6) {
        true => "::",
        false => "*",
    }
}

/// Adds port 6432, which leads to the PgBouncers of the members, to a file from [`haproxy_cfg`].
///
/// The worst case: a PgBouncer that accepts connections keeps getting them, also if it cannot reach the primary.
///
/// # Errors
/// When it is another file.
pub fn with_pooled_port(text: &str) -> Result<String, String> {
    let list = List::read(text)?;
    let everywhere = everywhere(&list.servers);
    let text = text.replacen("maxconn 2200", "maxconn 3200", 1);
    let text = text.replacen("More than both ports", "More than the three ports", 1);
    Ok(list.write(&format!(
        "{text}
# Each member's PgBouncer leads to the primary, so a switchover changes nothing here. A request to cancel a query
# must reach the PgBouncer of its session, so all connections go to one of them until that one fails.
listen {POOLED}
    bind {everywhere}:{PORT}
    balance first
    # It has one entry, but each connection needs room for another until it is established.
    stick-table type integer size 2k
    stick on int(1)
    retries 2
    option redispatch 1
    default-server no-check-ssl fastinter 1s downinter 1s
    server
"
    )))
}

/// The host that this machine's HAProxy has for a member, if its file can be read.
pub fn listed_host(name: &str) -> Option<String> {
    let list = List::read(&std::fs::read_to_string(HAPROXY_CFG).ok()?).ok()?;
    let server = list.servers.iter().find(|one| one.label() == label(name))?;
    Some(server.host().to_owned())
}

/// The words of the lines that have the options of the checks: the variable, and the `default-server` of `defaults`.
fn check_options(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(words);
    let options = lines.filter(|line| {
        matches!(
            line.as_slice(),
            ["setenv" | "presetenv", "GARDEN_CHECK_OPTIONS", ..]
        ) || line.contains(&"shutdown-sessions")
            || line.contains(&"check-ssl")
    });
    options.flatten().map(|word| word.trim_matches(['"', '\'']))
}

/// The value of an option of the checks, such as `ca-file`; `None` if they do not use TLS.
pub(super) fn tls_option<'t>(text: &'t str, option: &str) -> Option<&'t str> {
    let mut from_option = check_options(text).skip_while(|word| *word != option);
    from_option.nth(1).filter(|_| uses_tls(text))
}

/// Whether the checks use TLS.
pub(super) fn uses_tls(text: &str) -> bool {
    check_options(text).any(|word| word == "check-ssl")
}
