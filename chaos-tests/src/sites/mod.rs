//! Two sites with two members and one etcd each. The standby cluster streams through the other site's HAProxy, across
//! a link that can be cut. Clients use one PgBouncer in front of an HAProxy that lists the members of both sites.

mod link;

pub use link::Link;

use crate::binaries::server_account;
use crate::builder::{Builder, directory};
use crate::cluster::Cluster;
use crate::exclusivity::{self, Delivery, Probes};
use crate::haproxy::Haproxy;
use crate::member::Member;
use crate::pgbouncer::{self, PgBouncer};
use crate::ports::{Ports, address};
use crate::steps::BOOTSTRAP_LIMIT;
use crate::{checker, template, wait, workload};
use anyhow::{Result, ensure};
use serde_json::json;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

const MEMBERS: u16 = 2;

/// One of the sites.
#[derive(Debug)]
pub struct Site {
    /// Its cluster.
    pub cluster: Cluster,
    /// The options with which the other site streams from this site.
    pub address: String,
}

/// Both sites.
#[derive(Debug)]
pub struct Sites {
    sites: [Site; 2],
    /// The link for replication.
    pub wal: Link,
    /// The link between `gardenctl` and the other site's etcd.
    pub control: Link,
    /// The clients' PgBouncer.
    pub bouncer: PgBouncer,
    _front: Haproxy,
}

impl Sites {
    /// Starts both sites with quorum commits.
    ///
    /// # Errors
    /// When they do not become healthy.
    pub async fn start(builder: Builder) -> Result<Self> {
        let [a, mut b, mut front] = Ports::free_blocks()?;
        // One HAProxy can list only members with consecutive ports.
        (b.postgres, b.rest) = (a.postgres + MEMBERS, a.rest + MEMBERS);
        (front.postgres, front.rest) = (a.postgres, a.rest);
        let (wal, control) = (Link::default(), Link::default());
        let (to_a, to_b) = (wal.to(a.writes).await?, wal.to(b.writes).await?);
        let builder = pgbouncer::configure(builder.members(MEMBERS).etcds(1)).configure(|settings| {
            settings.synchronous_mode = json!("quorum");
            let slot = json!({"slots": {"other_site": {"type": "physical", "cluster_type": "primary"}}});
            template::overlay(&mut settings.dynamic, &slot);
        });
        let first = builder.clone().ports(a).start().await?;
        first.routed(&first.settle(BOOTSTRAP_LIMIT).await?).await?;
        workload::create_table(a.writes).await?;
        let remote = json!({"standby_cluster": {"host": "127.0.0.1", "port": to_a, "primary_slot_name": "other_site"}});
        let second = builder
            .ports(b)
            .names("far")
            .configure(|settings| template::overlay(&mut settings.dynamic, &remote));
        let second = second.start().await?;
        let user = server_account()?;
        let home = directory(first.dir(), "front", user.as_ref())?;
        let haproxy = Haproxy::start(
            &first.binaries().haproxy,
            &front,
            2 * MEMBERS,
            &home,
            user.as_ref(),
        )?;
        let bouncer = PgBouncer::in_front_of(&first, front.writes).await?;
        let sites = [(first, to_a), (second, to_b)].map(|(cluster, port)| Site {
            cluster,
            address: format!("--host 127.0.0.1 --port {port} --primary-slot-name other_site"),
        });
        let sites = Self {
            sites,
            wal,
            control,
            bouncer,
            _front: haproxy,
        };
        sites.settle().await?;
        for Site { cluster, .. } in &sites.sites {
            let etcd = address(sites.control.to(cluster.ports().etcd).await?);
            let file =
                json!({"scope": template::SCOPE, "etcd3": {"hosts": [etcd], "use_proxies": true}});
            std::fs::write(cluster.dir().join("site.yml"), file.to_string())?;
            let pooler = json!({"console": address(sites.bouncer.port), "databases": ["postgres"], "probe": address(front.writes)});
            cluster
                .patch(json!({"garden": {"poolers": [pooler]}}))
                .await?;
        }
        Ok(sites)
    }

    /// Waits until one member is the primary and all others stream. Returns the switchover that is possible then.
    ///
    /// # Errors
    /// When that does not happen.
    pub async fn settle(&self) -> Result<Swap<'_>> {
        wait::until("two healthy sites", BOOTSTRAP_LIMIT, || async {
            tokio::time::sleep(4 * wait::POLL).await;
            let [a, b] = &self.sites;
            let (from, to, settled) = match (a.cluster.look().await, b.cluster.look().await) {
                (Ok(settled), Err(_)) => (a, b, settled),
                (Err(_), Ok(settled)) => (b, a, settled),
                both => return Err(format!("{both:?}")),
            };
            let mut standby_leader = None;
            for member in to.cluster.members() {
                let status = member.status().await.unwrap_or_default();
                if !status.streaming || status.timeline != Some(settled.timeline) {
                    return Err(format!("{}: {status:?}", member.name));
                }
                if member.check("/standby-leader").await == Some(200) {
                    standby_leader = Some(member);
                }
            }
            Ok(Swap {
                from,
                to,
                primary: from
                    .cluster
                    .member(settled.leader)
                    .map_err(|err| err.to_string())?,
                standby_leader: standby_leader.ok_or("there is no standby leader")?,
            })
        })
        .await
    }

    /// Writes directly to every member during the event. Returns how many acknowledged rows are lost afterwards.
    ///
    /// # Errors
    /// When the event fails, or two members have acknowledged rows at the same time.
    pub async fn lost_during(&self, event: impl Future<Output = Result<()>>) -> Result<usize> {
        let [a, b] = &self.sites;
        let probes = (
            Probes::start(&a.cluster, 100),
            Probes::start(&b.cluster, 200),
        );
        event.await?;
        let primary = self.settle().await?.primary;
        let ((mut acks, mut ledgers), (far_acks, far_ledgers)) =
            tokio::join!(probes.0.stop(), probes.1.stop());
        ledgers.extend(far_ledgers);
        for mut ack in far_acks {
            ack.member += usize::from(MEMBERS);
            acks.push(ack);
        }
        ensure!(!acks.is_empty(), "no row was acknowledged");
        let (overlap, shared) = (
            exclusivity::overlap(&acks, Delivery::Prompt),
            exclusivity::shared_timelines(&acks),
        );
        ensure!(
            overlap.is_zero() && shared.is_empty(),
            "two primaries for {overlap:?}, or on the timelines {shared:?}"
        );
        let lost = checker::missing(primary.postgres_port, &ledgers).await?;
        println!("{lost} of {} acknowledged rows are lost", acks.len());
        // The next probes use the same numbers.
        primary
            .sql(&format!("DELETE FROM {}", workload::TABLE))
            .await?;
        Ok(lost)
    }
}

/// The roles before a switchover.
#[derive(Clone, Copy, Debug)]
pub struct Swap<'a> {
    /// The site with the primary.
    pub from: &'a Site,
    /// The standby cluster.
    pub to: &'a Site,
    /// The leader of `from`.
    pub primary: &'a Member,
    /// The leader of `to`.
    pub standby_leader: &'a Member,
}

impl Swap<'_> {
    /// Runs `gardenctl switchover-site`. Returns whether it has succeeded, and its output.
    ///
    /// # Errors
    /// When it cannot be run.
    pub async fn run(&self, options: &[&str]) -> Result<(bool, String)> {
        self.watch(options, |_, _| Ok(())).await
    }

    /// As [`Swap::run`], and calls `on_line` for each line of the progress.
    ///
    /// # Errors
    /// When the command cannot be run, or `on_line` fails.
    pub async fn watch(
        &self,
        options: &[&str],
        mut on_line: impl FnMut(&str, &mut Child) -> Result<()>,
    ) -> Result<(bool, String)> {
        // A process that names a member's directory would be killed with that member.
        let config = self.from.cluster.dir().join("member.yml");
        std::fs::copy(&self.primary.config, &config)?;
        let mut child = Command::new(&self.from.cluster.binaries().ctl)
            .env_clear()
            .env("PATH", crate::process::search_path())
            .env("HOME", self.from.cluster.dir().join("ctl"))
            .arg("-c")
            .arg(config)
            .args(["switchover-site", "--force", "--to"])
            .arg(self.to.cluster.dir().join("site.yml"))
            .args(self.to.address.split(' '))
            .args(options)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut printed = String::new();
        if let Some(output) = child.stdout.take() {
            let mut lines = BufReader::new(output).lines();
            while let Some(line) = lines.next_line().await? {
                on_line(&line, &mut child)?;
                printed.extend([&line, "\n"]);
            }
        }
        let ended = child.wait_with_output().await?;
        printed.push_str(&String::from_utf8_lossy(&ended.stderr));
        Ok((ended.status.success(), printed))
    }
}
