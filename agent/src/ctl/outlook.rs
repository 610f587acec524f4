//! What happens if the leader is lost, by the records and what the members answer: which of them would take over, and
//! why others would not. The members themselves look at more than this when the moment comes (`proto::core`), but an
//! operator needs an answer also when they are silent.

use super::cluster::Cluster;
use proto::cluster_table::megabytes;
use proto::config::Tags;
use proto::core::judge::election::{self, Verdict};
use proto::core::judge::{outlook, promises};
use proto::dcs::{MemberRecord, RecordState, Trouble};
use proto::ids::MemberName;
use proto::rest::live::SILENT;
use proto::wal::Timeline;
use std::collections::BTreeMap;
use std::time::Duration;

/// Why a member could not take over; `None` when it could.
pub fn obstacle(cluster: &Cluster, name: &MemberName, record: &MemberRecord) -> Option<String> {
    if Tags(record.tags.clone()).nofailover() {
        return Some(String::from(
            "it has the tag nofailover, or failover_priority 0",
        ));
    }
    if !record.is_running() {
        return Some(match record.state.as_deref() {
            Some(SILENT) => String::from("its agent does not answer"),
            state => format!("its PostgreSQL {}", is(state.unwrap_or("unknown"))),
        });
    }
    if let Some(trouble) = record.trouble.filter(|trouble| trouble.is_outage()) {
        return Some(trouble.to_string());
    }
    if cluster.heard.without_watchdog.contains(name) {
        return Some(String::from("it requires a watchdog and has none"));
    }
    if record.position().is_none() {
        return Some(String::from("it does not say how much WAL it has"));
    }
    let verdict = verdicts(cluster).remove(name)?;
    let (view, config) = (&cluster.view, &cluster.config);
    if matches!(verdict, Verdict::PeerAhead { .. })
        && election::sync_active(view, config)
        && !view.sync.involves(name)
    {
        // It could not wait for the other to be lost: then nobody would vouch for it.
        return barred(&Verdict::NotSynchronous);
    }
    barred(&verdict)
}

/// A state as the end of a sentence about a PostgreSQL: "is stopped", "has the state start failed".
pub fn is(state: &str) -> String {
    match state {
        "crashed" => String::from("has crashed"),
        state if state.ends_with("failed") => format!("has the state \"{state}\""),
        state => format!("is {state}"),
    }
}

/// Why no commit returns: fewer standbys stream than a commit waits for, and `synchronous_mode_strict` forbids to go on
/// without them.
pub fn hanging(cluster: &Cluster) -> Option<String> {
    let (sync, config) = (&cluster.view.sync, &cluster.config);
    let strict = config.synchronous_mode_strict && config.is_synchronous();
    // Without a leader that works, nobody commits anything.
    let leads = |(_, record): (&MemberName, &MemberRecord)| record.is_running();
    if !strict || !cluster.leader_member().is_some_and(leads) || cluster.etcd_away.is_some() {
        return None;
    }
    let streams = |standby: &&String| {
        let mut standbys = cluster.standbys();
        standbys.any(|(name, record)| {
            let streams = record.replication_state.as_deref() == Some("streaming");
            name.same_standby(standby) && record.is_running() && streams
        })
    };
    let spare = usize::try_from(sync.quorum).unwrap_or(usize::MAX);
    let needed = sync.standbys.len().saturating_sub(spare).max(1);
    (sync.standbys.iter().filter(streams).count() < needed).then(|| {
        format!(
            "commits wait, because synchronous_mode_strict is on and too few synchronous standbys stream. Bring a \
             standby back, or let commits go on without one: `gardenctl edit-config {} --set \
             synchronous_mode_strict=false`",
            cluster.scope
        )
    })
}

fn verdicts(cluster: &Cluster) -> BTreeMap<MemberName, Verdict> {
    outlook::without_leader(
        &cluster.view,
        &cluster.config,
        &cluster.heard.without_watchdog,
    )
}

/// A verdict in the words of an operator. Whoever would only leave the lock to another one could take over, too.
fn barred(verdict: &Verdict) -> Option<String> {
    let behind = |bytes: u64| megabytes(bytes).max(1);
    Some(match verdict {
        Verdict::NotSynchronous => String::from(
            "it is not a synchronous standby, so it may lack commits that clients know of",
        ),
        Verdict::NotInFailsafe => {
            String::from("the leader has not added it to its list of members yet (/failsafe)")
        }
        Verdict::NotEnoughVotes { .. } => String::from(
            "too few of the synchronous standbys run, so commits that clients know of may be on the others alone",
        ),
        Verdict::Lagging { behind: lag, limit } => format!(
            "it is {} MB behind the leader, and maximum_lag_on_failover allows {} MB",
            behind(*lag),
            megabytes(*limit)
        ),
        Verdict::OldTimeline { cluster, .. } => {
            format!("it has not reached timeline {cluster} of the cluster (check_timeline)")
        }
        Verdict::PeerOnNewerTimeline { peer, its, mine }
        | Verdict::PeerOnClaimedTimeline { peer, its, mine } => {
            format!("it is on timeline {mine}, and {peer} on timeline {its}")
        }
        Verdict::PeerIsPrimary { peer } => format!("{peer} runs as a primary"),
        Verdict::NoFailover => String::from("it has the tag nofailover, or failover_priority 0"),
        Verdict::Best
        | Verdict::Requested
        | Verdict::Paused
        | Verdict::PeerAhead { .. }
        | Verdict::HigherPriority { .. }
        | Verdict::PeerInLeadersSite { .. }
        | Verdict::PeerReplays { .. }
        | Verdict::LeaveTo { .. }
        | Verdict::SteppingDown { .. } => return None,
    })
}

/// Members other than the leader that could take over.
pub fn candidates(cluster: &Cluster) -> Vec<&MemberName> {
    cluster
        .standbys()
        .filter(|(name, record)| obstacle(cluster, name, record).is_none())
        .map(|(name, _)| name)
        .collect()
}

/// Whether etcd knows nothing of a cluster that has members with data: it was wiped, or restored from before.
pub fn is_forgotten(cluster: &Cluster) -> bool {
    let has_data = |record: &MemberRecord| record.timeline.is_some();
    cluster.etcd_away.is_none()
        && cluster.view.initialize.is_none()
        && cluster.members().any(|(_, record)| has_data(record))
}

/// What keeps anybody from taking over, whatever the members have.
fn impossible(cluster: &Cluster) -> Option<String> {
    if cluster.etcd_away.is_some() {
        return Some(String::from(
            "impossible, because etcd does not answer. Bring etcd back; PostgreSQL needs nothing",
        ));
    }
    if cluster.etcd_full {
        return Some(String::from(
            "impossible, because etcd is full. `gardenctl doctor` says how to make room",
        ));
    }
    if cluster.view.record_garbled {
        return Some(String::from(
            "impossible, because /record in etcd cannot be read. Nobody may lead until it is corrected or deleted",
        ));
    }
    let scope = &cluster.scope;
    cluster.config.pause.then(|| {
        format!(
            "switched off, because the cluster is paused. `gardenctl resume {scope}` switches it on"
        )
    })
}

/// What would happen if the leader were lost now, or what becomes of a cluster without one.
pub fn failover(cluster: &Cluster) -> String {
    if let Some(why) = impossible(cluster) {
        return why;
    }
    let Some(leader) = cluster.leader() else {
        return without_leader(cluster);
    };
    let (able, record) = (candidates(cluster), cluster.leader_member());
    let fails = |record: &MemberRecord| {
        !record.is_running() || record.trouble.is_some_and(Trouble::is_outage)
    };
    if record.is_some_and(|(_, record)| fails(record)) {
        return format!(
            "{leader} is the leader and does not work. {}",
            successor(cluster)
        );
    }
    match able.as_slice() {
        [] if cluster.standbys().next().is_none() => {
            format!("if {leader} is lost, there is no other member that can take over")
        }
        [] => format!("if {leader} is lost, no member can take over. Mend one of the others"),
        names => format!(
            "if {leader} is lost, {} can take over, within about {} s{}",
            join(names, " or "),
            after_loss(cluster),
            what_it_lacks(cluster, names)
        ),
    }
}

/// Who takes over from a leader that does not work, for as long as it has the lock.
pub fn successor(cluster: &Cluster) -> String {
    let leader = cluster.leader().map_or("the leader", MemberName::as_str);
    if let Some(why) = impossible(cluster) {
        return format!("A failover is {why}");
    }
    let names = candidates(cluster);
    let (Some(best), who) = (names.first(), join(&names, " or ")) else {
        return format!("No member can take over, so repair {leader}");
    };
    let record = cluster.leader_member().map(|(_, record)| record);
    let Some(record) = record.filter(|record| record.state.as_deref() != Some(SILENT)) else {
        let seconds = patience(cluster);
        return format!(
            "{who} takes over within about {seconds} s, unless {leader} comes back before"
        );
    };
    // An agent that answers extends its lease, whatever its PostgreSQL does.
    let order = format!("`gardenctl failover {} --candidate {best}`", cluster.scope);
    let limit = cluster.config.native.primary_stall_timeout;
    match record
        .trouble
        .filter(|trouble| trouble.is_outage() && limit.0 > 0)
    {
        Some(_) => format!(
            "It requests a failover when that has lasted for {limit}, if a standby is well; {order} does so now"
        ),
        None => format!("It keeps the lock while its agent runs. {who} could take over: {order}"),
    }
}

/// Seconds until a leader is replaced whose whole machine is lost.
pub fn after_loss(cluster: &Cluster) -> u64 {
    let (view, config) = (&cluster.view, &cluster.config);
    let promise = |(name, record): &(&MemberName, &MemberRecord)| {
        record.is_running() && view.sync.lists(name)
    };
    let enough = cluster.standbys().filter(promise).count() >= promises::needed(view);
    let fenced = config.is_synchronous() && view.sync.is_active() && enough;
    let quick = patience_if_synchronous(cluster).filter(|_| fenced);
    quick.map_or(patience(cluster), |quick| quick.min(patience(cluster)))
}

/// Seconds until the standbys replace a silent leader if commits are synchronous; `None` where they have to wait for the
/// end of its lease all the same.
pub fn patience_if_synchronous(cluster: &Cluster) -> Option<u64> {
    let possible = promises::impossible(&cluster.view, &cluster.config).is_none();
    let record = cluster.view.record.as_ref();
    let limit =
        promises::silence_limit(record.map_or(0, |entry| entry.record.l_ms), &cluster.config);
    possible.then(|| (limit + Duration::from_millis(999)).as_secs())
}

/// Seconds until a silent leader has lost the lock, from when somebody doubts it.
pub fn patience(cluster: &Cluster) -> u64 {
    match &cluster.view.record {
        Some(entry) if entry.record.state == RecordState::Held => {
            entry.record.wait_ms().div_ceil(1000)
        }
        _ => cluster.config.timing.ttl().as_secs(),
    }
}

/// A standby that has not followed the leader to its timeline may take over all the same. Nothing if one of them has.
pub fn what_it_lacks(cluster: &Cluster, able: &[&MemberName]) -> String {
    let timeline = |name: &MemberName| cluster.view.member(name)?.timeline;
    let newest: Option<Timeline> = cluster.leader().and_then(timeline);
    if able.iter().all(|name| timeline(name) < newest) {
        return newest.map_or_else(String::new, |newest| {
            format!(", but without the commits of timeline {newest}")
        });
    }
    String::new()
}

/// What becomes of a cluster that nobody leads.
pub fn without_leader(cluster: &Cluster) -> String {
    if let Some(why) = impossible(cluster) {
        let first = match cluster.config.pause {
            true => ". Make sure first that PostgreSQL of the last leader is down",
            false => "",
        };
        return format!("nobody leads, and a failover is {why}{first}");
    }
    let able = candidates(cluster);
    let scope = &cluster.scope;
    let by_hand = |name: &MemberName| format!("`gardenctl failover {scope} --candidate {name}`");
    // The one with the most WAL loses the fewest commits. A newer timeline counts more than any position.
    let position = |name: &&MemberName| {
        let record = cluster.view.member(name);
        record.map(|record| (record.timeline, record.position()))
    };
    let best = able.iter().copied().max_by_key(position);
    match best {
        None => {
            let running = cluster.standbys().filter(|(_, record)| record.is_running());
            let best = running.map(|(name, _)| name).max_by_key(position);
            let loss = best.map_or_else(String::new, |name| {
                format!(
                    ". If that is impossible, run {}; the last commits may be lost",
                    by_hand(name)
                )
            });
            format!(
                "nobody leads, and no member can take over. Start {} again{loss}",
                last_with_all(cluster)
            )
        }
        Some(best) if is_forgotten(cluster) => format!(
            "etcd has forgotten this cluster, so only the last leader leads again by itself. If it is lost, run {}",
            by_hand(best)
        ),
        // The records may be older than what the members know, so a failover by hand could lose commits.
        Some(best) => format!(
            "nobody leads. {} can take over; if none does within {} s, `gardenctl explain {best}` says why",
            join(&able, " or "),
            cluster.config.timing.ttl().as_secs(),
        ),
    }
}

/// Who has every commit: the last leader, and the standbys that commits waited for.
fn last_with_all(cluster: &Cluster) -> String {
    let sync = &cluster.view.sync;
    let record = cluster.view.record.as_ref();
    let leader = sync
        .leader
        .as_ref()
        .or(record.map(|entry| &entry.record.owner));
    let mut names: Vec<&str> = leader.into_iter().map(MemberName::as_str).collect();
    names.extend(sync.standbys.iter().map(String::as_str));
    match names.as_slice() {
        [] => String::from("the last leader"),
        names => names.join(" or "),
    }
}

fn join(names: &[&MemberName], between: &str) -> String {
    let names: Vec<&str> = names.iter().map(|name| name.as_str()).collect();
    names.join(between)
}
