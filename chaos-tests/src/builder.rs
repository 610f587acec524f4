//! Builds a cluster: directories, node files, HAProxy, and the order in which things start.

use crate::binaries::{Binaries, server_account};
use crate::cluster::Cluster;
use crate::disks;
use crate::etcd::Etcd;
use crate::haproxy::Haproxy;
use crate::janitor::Janitor;
use crate::member::{Member, Programs, Software};
use crate::ports::Ports;
use crate::template::{self, Settings};
use anyhow::{Context, Result, bail};
use nix::unistd::{User, chown};
use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The cluster to build.
#[derive(Clone, Debug)]
pub struct Builder {
    binaries: Binaries,
    members: u16,
    etcds: u16,
    ports: Option<Ports>,
    settings: Settings,
    prefix: String,
    names: &'static str,
    networks: Vec<Arc<File>>,
    etcd_networks: Vec<Arc<File>>,
    patroni: Vec<u16>,
    disks: bool,
    slow_disks: bool,
    etcd_disks: bool,
}

impl Builder {
    /// Three members, three etcd servers, synchronous replication, and Patroni's default times.
    pub fn new(binaries: Binaries) -> Self {
        let (settings, prefix) = (Settings::default(), "garden-chaos-".to_owned());
        Self {
            binaries,
            members: 3,
            etcds: 3,
            ports: None,
            settings,
            prefix,
            names: "node",
            networks: Vec::new(),
            etcd_networks: Vec::new(),
            patroni: Vec::new(),
            disks: false,
            slow_disks: false,
            etcd_disks: false,
        }
    }

    /// The default cluster, with the programs that [`Binaries::find`] finds.
    ///
    /// # Errors
    /// When a program is missing.
    pub fn from_environment() -> Result<Self> {
        Ok(Self::new(Binaries::find()?))
    }

    /// For tests that wait until a lease expires: uses the shortest `ttl` that Patroni allows, and a matching
    /// `loop_wait`.
    pub fn quick(self) -> Self {
        self.configure(|settings| {
            settings.ttl = 20;
            settings.loop_wait = 2;
            settings.retry_timeout = 5;
        })
    }

    /// Leaves `bootstrap.dcs` empty, so that the cluster runs on the defaults of garden-agent.
    pub fn defaults(self) -> Self {
        self.configure(|settings| {
            settings.bare = true;
            settings.synchronous_mode = "quorum".into();
        })
    }

    /// For tests that expect no warning from `doctor` or the status page, in a cluster that makes no backups. Call it
    /// after everything that replaces [`Settings::dynamic`].
    pub fn without_backups(self) -> Self {
        let unchecked = serde_json::json!({"garden": {"backup": {"check": false}}});
        self.configure(|settings| crate::template::overlay(&mut settings.dynamic, &unchecked))
    }

    /// Number of members.
    pub fn members(mut self, members: u16) -> Self {
        self.members = members;
        self
    }

    /// What precedes the number in each member's name, instead of `node`.
    pub fn names(mut self, names: &'static str) -> Self {
        self.names = names;
        self
    }

    /// Number of etcd servers.
    pub fn etcds(mut self, etcds: u16) -> Self {
        self.etcds = etcds;
        self
    }

    /// The ports. The default is a free block.
    pub fn ports(mut self, ports: Ports) -> Self {
        self.ports = Some(ports);
        self
    }

    /// Changes the settings of the node files.
    pub fn configure(mut self, change: impl FnOnce(&mut Settings)) -> Self {
        change(&mut self.settings);
        self
    }

    /// Changes settings in the file of one node.
    pub fn node(mut self, index: u16, overlay: serde_json::Value) -> Self {
        self.settings.nodes.insert(index, overlay);
        self
    }

    /// Network namespaces of the members, in their order; see [`crate::netns`].
    pub fn networks(mut self, networks: Vec<Arc<File>>) -> Self {
        self.networks = networks;
        self
    }

    /// Network namespaces of the etcd servers, in their order.
    pub fn etcd_networks(mut self, networks: Vec<Arc<File>>) -> Self {
        self.etcd_networks = networks;
        self
    }

    /// Lets these members run the released Patroni at first; `binaries.patroni` must name it. Any member can change to
    /// the other agent later, see [`Member::exchange`].
    pub fn patroni(mut self, members: &[u16]) -> Self {
        self.patroni = members.to_vec();
        self
    }

    /// Gives every data directory a file system of its own; see [`crate::disks`].
    pub fn disks(mut self, disks: bool) -> Self {
        self.disks = disks;
        self
    }

    /// Gives every etcd server a file system of its own, so that [`Cluster::cut_power`] also loses its unsynced writes.
    pub fn etcd_disks(mut self, disks: bool) -> Self {
        self.etcd_disks = disks;
        self
    }

    /// Throttles the file systems of [`Builder::disks`]; see [`crate::throttle`].
    pub fn slow_disks(mut self, slow: bool) -> Self {
        self.slow_disks = slow;
        self
    }

    /// Sets the prefix of the name of the cluster's directory.
    pub fn prefix(mut self, prefix: &str) -> Self {
        prefix.clone_into(&mut self.prefix);
        self
    }

    /// Starts etcd, HAProxy and the members; [`Cluster::settle`] waits for them.
    ///
    /// # Errors
    /// When a port is in use or a program cannot be started.
    pub async fn start(self) -> Result<Cluster> {
        let cluster = self.prepare()?;
        cluster.start_etcd().await?;
        for member in cluster.members() {
            member.start()?;
        }
        Ok(cluster)
    }

    /// Starts everything except etcd and the members, so that a test can start them when it wants.
    ///
    /// # Errors
    /// When a port is in use or a file cannot be written.
    pub fn prepare(self) -> Result<Cluster> {
        let ports = self.ports.map_or_else(Ports::free_block, Ok)?;
        if let [first, ..] = ports.taken(self.members, self.etcds).as_slice() {
            bail!("port {} ({}) is in use", first.0, first.1);
        }
        let user = server_account()?;
        let dir = new_directory(&self.prefix)?;
        let janitor = Janitor::start(&dir)?;
        let binaries = self.binaries.staged_into(&dir)?;
        let members = (0..self.members)
            .map(|index| self.member(index, &ports, &dir, &binaries, user.as_ref()))
            .collect::<Result<Vec<_>>>()?;
        let mut etcd_disks = Vec::new();
        let etcds = (0..self.etcds).map(|index| {
            let home = directory(&dir, &format!("etcd{}", index + 1), user.as_ref())?;
            if self.etcd_disks {
                disks::make(&home)?;
                give(&home, user.as_ref())?;
                etcd_disks.push(home.clone());
            }
            let etcd = binaries.etcd.clone();
            Ok(Etcd::new(
                (index, self.etcds),
                &ports,
                etcd,
                home,
                user.clone(),
                self.etcd_networks.get(usize::from(index)).cloned(),
                self.settings.old_store,
            ))
        });
        let etcds = etcds.collect::<Result<Vec<_>>>()?;
        let home = directory(&dir, "haproxy", user.as_ref())?;
        let (program, count) = (&binaries.haproxy, self.members);
        let haproxy = Haproxy::start(program, &ports, count, &home, user.as_ref())?;
        directory(&dir, "ctl", user.as_ref())?;
        let synchronous = self.settings.synchronous_mode.clone();
        Ok(Cluster {
            dir,
            ports,
            binaries,
            members,
            etcds,
            etcd_disks,
            haproxy,
            synchronous,
            janitor: Mutex::new(janitor),
            commands: AtomicU32::new(0),
            kept: false,
        })
    }

    fn member(
        &self,
        index: u16,
        ports: &Ports,
        dir: &Path,
        binaries: &Binaries,
        user: Option<&User>,
    ) -> Result<Member> {
        let name = format!("{}{}", self.names, index + 1);
        let dir = directory(dir, &name, user)?;
        let config = dir.join("patroni.yml");
        let software = match self.patroni.contains(&index) {
            true => Software::Patroni,
            false => Software::Own,
        };
        let which = (index, self.etcds);
        let mut settings = self.settings.clone();
        template::overlay(&mut settings.local, &serde_json::json!({ "name": name }));
        let mut device = None;
        if self.disks {
            let disk = directory(&dir, "disk", user)?;
            match self.slow_disks {
                true => device = Some(disks::make_slow(&disk)?),
                false => disks::make(&disk)?,
            }
            give(&disk, user)?;
            // Tests leave an exact amount of room, which a reserve would change at any moment.
            let data = serde_json::json!({
                "postgresql": { "data_dir": disk.join("data") },
                "garden": { "disk_reserve_mb": 0 },
            });
            template::overlay(&mut settings.local, &data);
        }
        let yaml = template::node_yaml(&settings, ports, which, &dir, &binaries.postgres)?;
        std::fs::write(&config, yaml).with_context(|| format!("write {}", config.display()))?;
        Ok(Member {
            name,
            postgres_port: ports.postgres + index,
            rest_port: ports.rest + index,
            dir,
            config,
            programs: Programs {
                own: binaries.agent.clone(),
                patroni: binaries.patroni.clone(),
            },
            software: Mutex::new(software),
            has_disk: self.disks,
            device,
            libraries: binaries.libraries(),
            user: user.cloned(),
            network: self.networks.get(usize::from(index)).cloned(),
            process: Mutex::new(None),
        })
    }
}

/// Creates a directory with a random name. Other users may enter it but not change it.
fn new_directory(prefix: &str) -> Result<PathBuf> {
    let base = std::env::temp_dir();
    let since = Instant::now();
    while since.elapsed() < Duration::from_secs(5) {
        let name: String = std::iter::repeat_with(fastrand::alphanumeric)
            .take(8)
            .collect();
        let dir = base.join(format!("{prefix}{name}"));
        match std::fs::create_dir(&dir) {
            Ok(()) => {
                std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o755))?;
                return Ok(dir);
            }
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            Err(error) => {
                return Err(error).with_context(|| format!("create {}", dir.display()));
            }
        }
    }
    bail!(
        "could not find an unused directory name in {}",
        base.display()
    )
}

pub(crate) fn directory(dir: &Path, name: &str, user: Option<&User>) -> Result<PathBuf> {
    let path = dir.join(name);
    let made = std::fs::create_dir(&path);
    made.with_context(|| format!("create {}", path.display()))?;
    give(&path, user)?;
    Ok(path)
}

fn give(path: &Path, user: Option<&User>) -> Result<()> {
    let Some(user) = user else {
        return Ok(());
    };
    chown(path, Some(user.uid), Some(user.gid))
        .with_context(|| format!("change the owner of {} to {}", path.display(), user.name))
}
