//! A network for one cluster, in which every member has a network namespace of its own, like a separate machine.
//!
//! ```text
//!   namespace of the harness                      namespace of node1
//!   etcd, HAProxy, writers        bridge ──veth── eth0 10.77.0.11, its own iptables
//!   10.77.0.1 ────────────────────┤
//!                                 └──veth── eth0 10.77.0.12 (node2) …
//! ```
//!
//! The etcd servers can have namespaces of their own as well ([`Network::with_etcd_hosts`]), so that a partition can
//! separate them from each other.
//!
//! The test program itself enters a new namespace, too. So nothing here changes the machine's network, and everything
//! disappears with the last process, also after a SIGKILL.

use crate::ports::Ports;
use crate::wire::Wire;
use anyhow::{Context, Result, bail};
use nix::sched::{CloneFlags, setns, unshare};
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;

/// The address of the test program, etcd and HAProxy.
pub const HUB: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
/// The network of all members, for `pg_hba`.
pub const SUBNET: &str = "10.77.0.0/24";
/// Name of the bridge.
const BRIDGE: &str = "chaos0";

/// Which packets of a member are lost. The sender gets no error for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// All packets, by a filter on the member. Its address can still be resolved.
    Everything,
    /// All packets, because its link is down. Its address cannot be resolved either.
    Link,
    /// All packets to and from etcd.
    Etcd,
    /// All packets to and from the other members.
    Members,
    /// All packets to and from etcd and the other members. Clients still reach it.
    Cluster,
    /// All packets that the member sends to etcd and to the other members.
    ClusterOutbound,
    /// All packets that the member receives from etcd and from the other members.
    ClusterInbound,
    /// All packets that the member sends.
    Outbound,
    /// All packets that the member receives.
    Inbound,
    /// All packets that the member sends to etcd.
    EtcdOutbound,
    /// The member's connections to etcd are reset.
    EtcdRefused,
    /// The connections between the member and etcd or another member are reset.
    ClusterRefused,
    /// All packets of clients and of HAProxy. It still reaches etcd and the other members.
    Clients,
    /// This percentage of all packets, at random.
    Loss(u8),
}

impl Cut {
    /// Whether the test program cannot reach the member any more.
    pub fn hides(self) -> bool {
        use Cut::{Clients, Everything, Inbound, Link, Outbound};
        matches!(self, Everything | Link | Outbound | Inbound | Clients)
    }
}

/// The network of one cluster.
#[derive(Debug)]
pub struct Network {
    /// The namespaces of the members, followed by those of the etcd servers if they have any.
    hosts: Vec<Arc<File>>,
    members: usize,
    etcd: (u16, u16),
}

impl Network {
    /// Moves this process into a network namespace of its own, with a loopback device. Must be called before any other
    /// thread is started, because those would stay in the old one.
    ///
    /// # Errors
    /// When the process is not root.
    pub fn enter() -> Result<()> {
        unshare(CloneFlags::CLONE_NEWNET).context("make a network namespace (needs root)")?;
        ip(None, &["link", "set", "lo", "up"])
    }

    /// Creates the bridge and a namespace for each member, and registers the address of each port.
    ///
    /// # Errors
    /// When `ip` (Debian's package iproute2) fails.
    pub fn build(ports: &Ports, members: u16, etcds: u16) -> Result<Self> {
        Self::with_wires(ports, members, etcds, Wire::default())
    }

    /// Like [`Network::build`], with such a cable between each member and the bridge.
    ///
    /// # Errors
    /// When `ip` fails, or there is no `/dev/net/tun`.
    pub fn with_wires(ports: &Ports, members: u16, etcds: u16, wire: Wire) -> Result<Self> {
        ip(None, &["link", "add", BRIDGE, "type", "bridge"])?;
        ip(None, &["addr", "add", &format!("{HUB}/24"), "dev", BRIDGE])?;
        ip(None, &["link", "set", BRIDGE, "up"])?;
        for index in 0..etcds {
            crate::ports::place(ports.etcd + index, HUB);
            crate::ports::place(ports.etcd_peer + index, HUB);
        }
        let mut all = Vec::new();
        for index in 0..members {
            all.push(Arc::new(host(index, wire)?));
            crate::ports::place(ports.postgres + index, address(index));
            crate::ports::place(ports.rest + index, address(index));
        }
        let etcd = (ports.etcd, ports.etcd + etcds.saturating_sub(1));
        Ok(Self {
            hosts: all,
            members: members.into(),
            etcd,
        })
    }

    /// Like [`Network::build`], but each etcd server has a namespace, too.
    ///
    /// # Errors
    /// When `ip` fails.
    pub fn with_etcd_hosts(ports: &Ports, members: u16, etcds: u16) -> Result<Self> {
        let mut network = Self::build(ports, members, etcds)?;
        for index in 0..etcds {
            network
                .hosts
                .push(Arc::new(host(members + index, Wire::default())?));
            crate::ports::place(ports.etcd + index, address(members + index));
            crate::ports::place(ports.etcd_peer + index, address(members + index));
        }
        Ok(network)
    }

    /// The namespaces, for [`crate::Builder::networks`].
    pub fn namespaces(&self) -> Vec<Arc<File>> {
        self.hosts.iter().take(self.members).cloned().collect()
    }

    /// The namespaces of the etcd servers, for [`crate::Builder::etcd_networks`].
    pub fn etcd_namespaces(&self) -> Vec<Arc<File>> {
        self.hosts.iter().skip(self.members).cloned().collect()
    }

    /// Drops packets of this member.
    ///
    /// # Errors
    /// When `ip` or `iptables` fails.
    pub fn cut(&self, member: usize, cut: Cut) -> Result<()> {
        let namespace = self.namespace(member)?;
        if cut == Cut::Link {
            return ip(None, &["link", "set", &outer(member), "down"]);
        }
        filter(namespace, &self.rules(member, cut)?)
    }

    fn rules(&self, member: usize, cut: Cut) -> Result<Vec<String>> {
        let (first, last) = self.etcd;
        let to_etcd = format!("-A OUTPUT -p tcp --dport {first}:{last}");
        let from_etcd = format!("-A INPUT -p tcp --sport {first}:{last}");
        let out = "-A OUTPUT -o eth0 -j DROP".to_owned();
        let into = "-A INPUT -i eth0 -j DROP".to_owned();
        let (mut to_members, mut from_members) = (Vec::new(), Vec::new());
        for other in (0..self.members).filter(|other| *other != member) {
            let [to, from] = dropping(other)?;
            to_members.push(to);
            from_members.push(from);
        }
        let to_cluster = [to_members.clone(), vec![format!("{to_etcd} -j DROP")]].concat();
        let from_cluster = [from_members.clone(), vec![format!("{from_etcd} -j DROP")]].concat();
        Ok(match cut {
            Cut::Link => Vec::new(),
            Cut::Everything => vec![out, into],
            Cut::Outbound => vec![out],
            Cut::Inbound => vec![into],
            Cut::Etcd => vec![format!("{to_etcd} -j DROP"), format!("{from_etcd} -j DROP")],
            Cut::EtcdOutbound => vec![format!("{to_etcd} -j DROP")],
            Cut::EtcdRefused => vec![format!("{to_etcd} -j REJECT --reject-with tcp-reset")],
            Cut::Clients => vec![
                format!("{from_etcd} -j ACCEPT"),
                format!("-A INPUT -s {HUB} -j DROP"),
            ],
            Cut::Loss(percent) => {
                let probability = f64::from(percent) / 100.0;
                let chance = format!("-m statistic --mode random --probability {probability}");
                vec![
                    format!("-A OUTPUT -o eth0 {chance} -j DROP"),
                    format!("-A INPUT -i eth0 {chance} -j DROP"),
                ]
            }
            Cut::Members => [to_members, from_members].concat(),
            Cut::Cluster => [to_cluster, from_cluster].concat(),
            Cut::ClusterRefused => {
                let reset = |rule: &String| {
                    let packets = rule.trim_end_matches(" -j DROP");
                    format!("{packets} -p tcp -j REJECT --reject-with tcp-reset")
                };
                let mut rules = vec![
                    "-A OUTPUT -p tcp --tcp-flags RST RST -j ACCEPT".to_owned(),
                    "-A INPUT -p tcp --tcp-flags RST RST -j ACCEPT".to_owned(),
                    format!("{to_etcd} -j REJECT --reject-with tcp-reset"),
                ];
                rules.extend(to_members.iter().chain(&from_members).map(reset));
                rules
            }
            Cut::ClusterOutbound => to_cluster,
            Cut::ClusterInbound => from_cluster,
        })
    }

    /// Separates two members from each other.
    ///
    /// # Errors
    /// When `iptables` fails.
    pub fn part(&self, one: usize, other: usize) -> Result<()> {
        filter(self.namespace(one)?, &dropping(other)?)
    }

    /// Separates a member and an etcd server from all other members and etcd servers. Clients reach both sides.
    ///
    /// # Errors
    /// When the etcd servers have no namespaces, or `iptables` fails.
    pub fn minority(&self, member: usize, etcd: usize) -> Result<()> {
        let side = [member, self.members + etcd];
        let mut rules = Vec::new();
        for other in (0..self.hosts.len()).filter(|other| !side.contains(other)) {
            rules.extend(dropping(other)?);
        }
        side.iter()
            .try_for_each(|host| filter(self.namespace(*host)?, &rules))
    }

    /// Drops the packets that this member sends to one port.
    ///
    /// # Errors
    /// When `iptables` fails.
    pub fn block(&self, member: usize, port: u16) -> Result<()> {
        let rule = format!("-A OUTPUT -p tcp --dport {port} -j DROP");
        filter(self.namespace(member)?, &[rule])
    }

    /// Removes all network faults.
    ///
    /// # Errors
    /// When `ip` or `iptables` fails.
    pub fn heal(&self) -> Result<()> {
        (0..self.hosts.len()).try_for_each(|host| self.reconnect(host))
    }

    /// Removes the network faults of one host.
    ///
    /// # Errors
    /// When `ip` or `iptables-restore` fails.
    pub fn reconnect(&self, host: usize) -> Result<()> {
        filter(
            self.namespace(host)?,
            &["-F INPUT".to_owned(), "-F OUTPUT".to_owned()],
        )?;
        ip(None, &["link", "set", &outer(host), "up"])
    }

    fn namespace(&self, member: usize) -> Result<&File> {
        let found = self.hosts.get(member);
        found
            .map(AsRef::as_ref)
            .with_context(|| format!("there is no node{}", member + 1))
    }
}

/// The rules that drop all packets to a host, and all packets from it.
fn dropping(host: usize) -> Result<[String; 2]> {
    let far = address(u16::try_from(host)?);
    Ok([
        format!("-A OUTPUT -d {far} -j DROP"),
        format!("-A INPUT -s {far} -j DROP"),
    ])
}

/// Address of a host.
fn address(index: u16) -> Ipv4Addr {
    let [a, b, c, _] = HUB.octets();
    Ipv4Addr::new(a, b, c, 11 + u8::try_from(index).unwrap_or(u8::MAX - 11))
}

/// The name of the bridge's side of a member's link.
fn outer(index: usize) -> String {
    format!("chaos{}", index + 1)
}

/// Creates a namespace with a link to the bridge. It has no name, and exists as long as its descriptor or a process in
/// it.
fn host(index: u16, wire: Wire) -> Result<File> {
    let made = std::thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET).context("make a network namespace")?;
        File::open("/proc/thread-self/ns/net").context("open the network namespace")
    });
    let Ok(namespace) = made.join() else {
        bail!("the thread that makes a network namespace panicked");
    };
    let namespace = namespace?;
    let path = format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd());
    let cable = outer(usize::from(index));
    if wire == Wire::default() {
        let peer = ["peer", "name", "eth0", "netns", &path];
        let add = ["link", "add", &cable, "type", "veth"];
        ip(None, &[&add[..], &peer[..]].concat())?;
    } else {
        wire.lay(&cable, "eth0")?;
        ip(None, &["link", "set", "eth0", "netns", &path])?;
    }
    ip(None, &["link", "set", &cable, "master", BRIDGE, "up"])?;
    let inside = Some(namespace.as_fd());
    ip(inside, &["link", "set", "lo", "up"])?;
    ip(
        inside,
        &[
            "addr",
            "add",
            &format!("{}/24", address(index)),
            "dev",
            "eth0",
        ],
    )?;
    ip(inside, &["link", "set", "eth0", "up"])?;
    Ok(namespace)
}

fn ip(namespace: Option<BorrowedFd>, args: &[&str]) -> Result<()> {
    let mut command = Command::new("ip");
    command.args(args);
    run(command, namespace, "")
}

fn filter(namespace: &File, rules: &[String]) -> Result<()> {
    let rules = format!("*filter\n{}\nCOMMIT\n", rules.join("\n"));
    let mut command = Command::new("iptables-restore");
    command.arg("--noflush");
    run(command, Some(namespace.as_fd()), &rules)
}

/// Runs a tool, in this namespace if there is one.
fn run(mut command: Command, namespace: Option<BorrowedFd>, input: &str) -> Result<()> {
    if let Some(namespace) = namespace {
        let namespace = namespace.as_raw_fd();
        // SAFETY: setns is a system call, safe between fork and exec; the descriptor is borrowed for
        // the time of this function, and the child is spawned within it.
        unsafe {
            command.pre_exec(move || {
                setns(BorrowedFd::borrow_raw(namespace), CloneFlags::CLONE_NEWNET)?;
                Ok(())
            });
        }
    }
    command.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    crate::process::tool(command, input).map(|_| ())
}
