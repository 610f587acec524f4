//! The ports of a cluster.

use anyhow::Result;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::{Mutex, PoisonError};

/// The first port for tests. It is below the range that Linux uses for outgoing connections.
const FIRST_BLOCK: u16 = 26_000;
/// Ports in a block: three for HAProxy, and enough for nine members and nine etcd servers.
const BLOCK: u16 = 100;
/// The number of blocks.
const BLOCKS: u16 = 9;

/// The ports of one cluster.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    /// HAProxy's port for writes.
    pub writes: u16,
    /// HAProxy's port for reads.
    pub reads: u16,
    /// HAProxy's port for statistics.
    pub statistics: u16,
    /// PostgreSQL of the first member. The next ports belong to the other members.
    pub postgres: u16,
    /// The REST API of the first member.
    pub rest: u16,
    /// The first etcd server, for clients.
    pub etcd: u16,
    /// The first etcd server, for the other etcd servers.
    pub etcd_peer: u16,
}

impl Ports {
    /// The fixed ports of the demo, as the README names them.
    pub const DEMO: Self = Self {
        writes: 5000,
        reads: 5001,
        statistics: 7000,
        postgres: 15_431,
        rest: 18_001,
        etcd: 12_371,
        etcd_peer: 12_381,
    };

    /// A block of ports that begins at `base`.
    pub fn block(base: u16) -> Self {
        Self {
            writes: base,
            reads: base + 1,
            statistics: base + 2,
            postgres: base + 11,
            rest: base + 21,
            etcd: base + 31,
            etcd_peer: base + 41,
        }
    }

    /// A block that is free right now.
    ///
    /// # Errors
    /// When none of the blocks is free.
    pub fn free_block() -> Result<Self> {
        Ok(Self::free_blocks::<1>()?[0])
    }

    /// Several blocks that are free right now.
    ///
    /// # Errors
    /// When too few blocks are free.
    pub fn free_blocks<const N: usize>() -> Result<[Self; N]> {
        let blocks = (0..BLOCKS).map(|step| Self::block(FIRST_BLOCK + step * BLOCK));
        let free: Vec<Self> = blocks
            .filter(|ports| ports.taken(3, 3).is_empty())
            .take(N)
            .collect();
        free.try_into()
            .map_err(|_| anyhow::anyhow!("no {N} free blocks of ports from {FIRST_BLOCK}"))
    }

    /// All ports of a cluster of this size, each with the server that uses it.
    pub fn all(&self, members: u16, etcds: u16) -> Vec<(u16, String)> {
        let mut all = vec![
            (self.writes, "HAProxy, writes".to_owned()),
            (self.reads, "HAProxy, reads".to_owned()),
            (self.statistics, "HAProxy, statistics".to_owned()),
        ];
        for index in 0..members {
            all.push((
                self.postgres + index,
                format!("PostgreSQL of node{}", index + 1),
            ));
            all.push((self.rest + index, format!("REST of node{}", index + 1)));
        }
        for index in 0..etcds {
            all.push((self.etcd + index, format!("etcd{}, clients", index + 1)));
            all.push((self.etcd_peer + index, format!("etcd{}, peers", index + 1)));
        }
        all
    }

    /// The ports that are in use already.
    pub fn taken(&self, members: u16, etcds: u16) -> Vec<(u16, String)> {
        let all = self.all(members, etcds).into_iter();
        all.filter(|(port, _)| TcpListener::bind(("127.0.0.1", *port)).is_err())
            .collect()
    }
}

/// This port with its address.
pub fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

/// The addresses of ports that are not on 127.0.0.1.
static PLACES: Mutex<BTreeMap<u16, Ipv4Addr>> = Mutex::new(BTreeMap::new());

/// Registers the address of a port. Each port of a cluster is used only once, so the other parts of the tests need only
/// the port.
pub fn place(port: u16, host: Ipv4Addr) {
    let mut places = PLACES.lock().unwrap_or_else(PoisonError::into_inner);
    places.insert(port, host);
}

/// The address of this port: 127.0.0.1, unless [`place`] has registered another one.
pub fn host(port: u16) -> Ipv4Addr {
    let places = PLACES.lock().unwrap_or_else(PoisonError::into_inner);
    places.get(&port).copied().unwrap_or(Ipv4Addr::LOCALHOST)
}

/// Host and port, for configuration files.
pub fn address(port: u16) -> String {
    format!("{}:{port}", host(port))
}
