//! Faults of etcd's servers and of the keys in it.

use super::{Fixture, Held, etcd_ports};
use crate::cluster::Cluster;
use crate::etcd_api;
use crate::fault::Fault;
use crate::session;
use crate::steps::SETTLE_LIMIT;
use crate::template::SCOPE;
use crate::wait;
use anyhow::{Context, Result};
use nix::sys::signal::Signal;

/// A value that an operator or a broken program may leave in a key.
const GARBAGE: &[u8] = b"{\"optime\": -1e400, \xff not json";

/// A fault of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdFault {
    /// SIGKILL of etcd's leader.
    LeaderGone,
    /// SIGSTOP of etcd's leader.
    LeaderStopped,
    /// SIGSTOP of all servers.
    AllStopped,
    /// SIGKILL of two of the three servers.
    QuorumGone,
    /// SIGKILL of all servers.
    AllGone,
    /// The lease of the leader key is revoked.
    LeaseRevoked,
    /// The leader key is deleted.
    LeaderDeleted,
    /// The lease record (`/record`, the leader lock) is deleted.
    RecordDeleted,
    /// The lease record (`/record`, the leader lock) is overwritten with garbage.
    RecordGarbage,
    /// Configuration, status, history and the failover request are overwritten with garbage.
    KeysGarbage,
    /// The key of the synchronous standbys is overwritten with garbage.
    SyncGarbage,
    /// etcd is compacted, so that only the newest revision is left.
    Compacted,
    /// A server is removed from the etcd cluster and comes back as a new member without data.
    MemberReplaced,
    /// All servers lose their data and start as a new etcd cluster.
    Wiped,
}

impl EtcdFault {
    pub(super) async fn inject(self, scene: &mut Fixture<'_>) -> Result<()> {
        let ports = scene.etcd_ports();
        let key = |name: &str| format!("/service/{SCOPE}/{name}");
        match self {
            Self::LeaderGone => signal_leader(scene, Signal::SIGKILL).await,
            Self::LeaderStopped => signal_leader(scene, Signal::SIGSTOP).await,
            Self::AllStopped => Fault::FreezeEtcd.inject(scene.cluster),
            Self::QuorumGone => {
                let two = scene.cluster.etcds().iter().take(2);
                two.into_iter().try_for_each(|e| e.signal(Signal::SIGKILL))
            }
            Self::AllGone => {
                let all = scene.cluster.etcds().iter();
                all.into_iter().try_for_each(|e| e.signal(Signal::SIGKILL))
            }
            Self::LeaseRevoked => etcd_api::revoke_lease_of(&ports, &key("leader")).await,
            Self::LeaderDeleted => etcd_api::delete(&ports, &key("leader")).await,
            Self::RecordDeleted => etcd_api::delete(&ports, &key("record")).await,
            Self::RecordGarbage => {
                scene.held.record_garbled = true;
                etcd_api::put(&ports, &key("record"), GARBAGE).await
            }
            Self::KeysGarbage => {
                // Remember the configuration, because an operator has to restore it afterwards. The agents write the
                // other keys again.
                let config = etcd_api::get(&ports, &key("config")).await?;
                scene.held.entries.push(config);
                for name in ["config", "status", "history", "failover"] {
                    etcd_api::put(&ports, &key(name), GARBAGE).await?;
                }
                Ok(())
            }
            Self::SyncGarbage => etcd_api::put(&ports, &key("sync"), GARBAGE).await,
            Self::Compacted => etcd_api::compact(&ports).await,
            Self::MemberReplaced => replace(scene, &ports).await,
            Self::Wiped => {
                scene.held.etcd_wiped = true;
                let etcds = scene.cluster.etcds();
                for etcd in etcds {
                    etcd.stop()?;
                }
                for etcd in etcds {
                    etcd.wipe(false)?;
                }
                scene.cluster.start_etcd().await
            }
        }
    }
}

/// Does what `docs/how-to/troubleshoot.md` tells the operator: deletes a lease record that cannot be read, as soon as
/// no PostgreSQL is a primary any more.
pub(super) async fn heal(cluster: &Cluster, held: &mut Held) -> Result<()> {
    if !std::mem::take(&mut held.record_garbled) {
        return Ok(());
    }
    let (ports, key) = (etcd_ports(cluster), format!("/service/{SCOPE}/record"));
    wait::until(
        "a record that can be read, or no primary",
        SETTLE_LIMIT,
        || async {
            // The lease record may have been overwritten, by another fault or by a member that had not seen the garbage
            // yet.
            if !etcd_api::get(&ports, &key)
                .await
                .is_ok_and(|entry| entry.value == GARBAGE)
            {
                return Ok(());
            }
            for member in cluster.members() {
                if let Ok(client) = session::client(member.postgres_port).await
                    && session::timeline(&client).await.is_ok()
                {
                    return Err(format!("{} is a primary", member.name));
                }
            }
            etcd_api::delete(&ports, &key)
                .await
                .map_err(|error| format!("{error:#}"))
        },
    )
    .await
}

async fn signal_leader(scene: &Fixture<'_>, signal: Signal) -> Result<()> {
    let leader = etcd_api::leader(&scene.etcd_ports()).await?;
    let etcd = scene.cluster.etcds().get(leader);
    etcd.context("no such etcd server")?.signal(signal)
}

async fn replace(scene: &Fixture<'_>, ports: &[u16]) -> Result<()> {
    let [first, others @ ..] = scene.cluster.etcds() else {
        anyhow::bail!("there is no etcd");
    };
    let others: Vec<u16> = others.iter().map(|etcd| etcd.client_port).collect();
    anyhow::ensure!(others.len() + 1 == ports.len(), "no such etcd server");
    first.stop()?;
    etcd_api::replace_member(&others, &first.name).await?;
    first.wipe(true)?;
    first.start()
}
