//! Faults of the network.

use super::{Fixture, Who};
use crate::etcd_api;
use crate::netns::Cut;
use crate::template::SCOPE;
use anyhow::{Context, Result, ensure};
use std::time::Duration;

/// How often an unstable link fails, and the longest time for which it does.
const FLAPS: (u32, Duration) = (6, Duration::from_millis(2500));

/// A fault of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PacketFault {
    /// Packets of a node are lost.
    Cut(Who, Cut),
    /// This percentage of all nodes' packets is lost at random.
    LossEverywhere(u8),
    /// The primary's node loses its connection again and again.
    Flapping,
    /// The standbys reach the primary, but not each other.
    StandbysApart,
    /// A node and one etcd server reach each other and the clients, but nothing else.
    Minority {
        /// The node.
        who: Who,
        /// Whether that server is etcd's leader, which serves requests until it notices that it has lost its quorum.
        etcd_leader: bool,
    },
}

impl PacketFault {
    pub(super) async fn inject(self, scene: &Fixture<'_>) -> Result<()> {
        let network = scene.network;
        let network = network.context("the nodes have no network of their own")?;
        match self {
            Self::Cut(who, cut) => {
                network.cut(scene.index(who)?, cut)?;
                let hidden = scene.member(who)?.check("/liveness").await.is_none();
                // With random loss, some requests still get through.
                let bites = hidden == cut.hides() || matches!(cut, Cut::Loss(_));
                ensure!(bites, "the network fault had no effect");
                Ok(())
            }
            Self::LossEverywhere(percent) => {
                let all = 0..scene.cluster.members().len();
                all.into_iter()
                    .try_for_each(|index| network.cut(index, Cut::Loss(percent)))
            }
            Self::Flapping => {
                let (times, longest) = FLAPS;
                for _ in 0..times {
                    network.cut(scene.now.leader, Cut::Everything)?;
                    tokio::time::sleep(longest.mul_f64(fastrand::f64())).await;
                    network.heal()?;
                    tokio::time::sleep(longest.mul_f64(fastrand::f64())).await;
                }
                Ok(())
            }
            Self::StandbysApart => {
                let [one, other] = scene.now.replicas.as_slice() else {
                    anyhow::bail!("this fault needs two standbys");
                };
                network.part(*one, *other)
            }
            Self::Minority { who, etcd_leader } => {
                let ports = scene.etcd_ports();
                // After another fault etcd may have no leader. Any server will do then.
                let leader = etcd_api::leader(&ports).await.unwrap_or(0);
                let etcd = (leader + usize::from(!etcd_leader)) % ports.len();
                network.minority(scene.index(who)?, etcd)?;
                let port = ports.get(etcd).context("no such etcd server")?;
                let read = etcd_api::get(&[*port], &format!("/service/{SCOPE}/config")).await;
                ensure!(read.is_err(), "the etcd server still has a quorum");
                Ok(())
            }
        }
    }
}
