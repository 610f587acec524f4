//! What `resume` must know about the last leader, whose primary has no deadline in pause.

use crate::access::cluster::Cluster;
use crate::error::{CtlResult, says};
use proto::config::Tags;
use proto::core::judge::{cascade, transactions};
use proto::dcs::{LeaseRecord, RecordState};
use proto::ids::MemberName;
use std::time::Duration;

/// How long the leader's machine gets to refuse a connection.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);

/// How often, and at which interval, the leader's member key is read after the pause has ended.
const READS: u32 = 30;
const INTERVAL: Duration = Duration::from_millis(100);

/// How often the release is tried. A standby may change `/record` at the same time.
const ATTEMPTS: u32 = 5;

fn record(cluster: &Cluster) -> Option<&LeaseRecord> {
    let record = cluster.view.record.as_ref().map(|entry| &entry.record);
    record.filter(|_| cluster.config.standby_cluster.is_none())
}

/// The last leader, if its primary may run. Only its own agent can set a deadline again.
pub async fn possible_primary(cluster: &Cluster) -> Option<&MemberName> {
    let record = record(cluster)?;
    let member = cluster.view.member(&record.owner);
    match record.state {
        RecordState::Held => {}
        RecordState::Released if sends_wal(cluster) => return Some(&record.owner),
        RecordState::Released | RecordState::Compatible => return None,
    }
    let url = member.and_then(|member| member.conn_url.as_deref());
    let Some(address) = url.and_then(|url| url.split('/').nth(2)) else {
        return Some(&record.owner);
    };
    match tokio::time::timeout(CONNECT_LIMIT, tokio::net::TcpStream::connect(address)).await {
        Ok(Err(err)) if err.kind() == std::io::ErrorKind::ConnectionRefused => None,
        _ => Some(&record.owner),
    }
}

/// Whether a standby streams from a server that is not another standby.
fn sends_wal(cluster: &Cluster) -> bool {
    cluster.members().any(|(name, member)| {
        member.streams()
            && cascade::source(&cluster.view, name, &Tags(member.tags.clone())).is_none()
    })
}

/// Releases the lock of a leader whose primary is down, unless its agent sees the end of the pause. The standbys of an
/// asynchronous leader would wait for that agent for ever.
pub async fn release_lock(before: &Cluster) -> CtlResult<()> {
    let Some(held) = record(before).filter(|record| record.state == RecordState::Held) else {
        return Ok(());
    };
    for read in 0..READS + ATTEMPTS {
        let now = before.read_again().await?;
        let member = now.view.member(&held.owner);
        let is_held = record(&now)
            .is_some_and(|record| (record.epoch, record.state) == (held.epoch, held.state));
        if !is_held || member.is_some_and(|member| !member.pause) {
            return Ok(());
        }
        let release = transactions::release_of(&now.view, &held.owner, None);
        if (member.is_none() || read >= READS) && now.commit(&release).await? {
            return Ok(());
        }
        tokio::time::sleep(INTERVAL).await;
    }
    says(
        format!(
            "The pause has ended, but the leader lock of {} could not be released",
            held.owner
        ),
        "`gardenctl explain` shows whether a member takes over",
    )
}
