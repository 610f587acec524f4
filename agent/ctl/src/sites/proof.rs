//! The evidence that a demoted site has stopped writing, and that the other site has all of its WAL.

use super::record::{KEY, Record, STANDBY};
use crate::access::contacts::Contacts;
use crate::access::wait::{Check, Site, number, text};
use proto::config::Tags;
use proto::ids::MemberName;
use proto::wal::{Lsn, Timeline};
use serde_json::Value;

/// Why a switchover cannot continue on the timeline of its record.
pub const FAILED_OVER: &str = "this site has had a failover since the switchover began";

/// The position up to which a member has replayed, from its status. Only a server in recovery reports one.
pub fn replayed(name: &MemberName, status: &Value, timeline: Option<Timeline>) -> Check<Lsn> {
    // A former primary accepts connections only after it has replayed all its WAL, even after a crash.
    let is_open = text(status, "/state") == Some("running")
        && status.get("server_version").is_some()
        && status.pointer("/xlog/lower_bound").is_none();
    let position = number(status, "/xlog/replayed_location").filter(|_| is_open);
    let position = position.ok_or_else(|| format!("{name} does not run as a standby"))?;
    match timeline.filter(|wanted| number(status, "/timeline") != Some(wanted.0.into())) {
        Some(wanted) => Err(format!("{name} is not on timeline {wanted}")),
        None => Ok(Lsn(position)),
    }
}

/// The end of a demoted site's WAL, if all these members run in recovery.
pub async fn end_of_wal(site: Site<'_>, members: &Contacts) -> Check<Lsn> {
    let mut end = None;
    for (name, status) in site.documents(members, "patroni").await? {
        end = end.max(Some(replayed(&name, &status, None)?));
    }
    end.ok_or_else(|| String::from("the cluster has no members"))
}

/// Checks that the standby leader has replayed up to `end`, and also each member that could replace it during the
/// promotion. Returns the highest of their positions.
pub async fn has_replayed(site: Site<'_>, end: Lsn, timeline: Option<Timeline>) -> Check<Lsn> {
    let now = site.read().await?;
    let mut members = now.contacts();
    let leader = now.leader().filter(|name| members.contains_key(*name));
    let leader = leader.ok_or("the standby cluster has no leader")?;
    if now.config.pause {
        return Err(String::from("the standby cluster is paused"));
    }
    for (name, record) in now.standbys() {
        if Tags(record.tags.clone()).nofailover() {
            members.remove(name);
        }
    }
    let mut statuses = Vec::from_iter(site.documents(&members, "patroni").await?);
    statuses.sort_by_key(|(name, _)| name != leader);
    let mut highest = end;
    for (name, status) in statuses {
        let position = replayed(&name, &status, timeline)?;
        if position < end {
            return Err(format!(
                "{name} has replayed WAL only up to {position}, not {end}"
            ));
        }
        highest = highest.max(position);
    }
    Ok(highest)
}

/// The end of the source's WAL, if none of its members can write again.
pub async fn final_position(source: Site<'_>, record: &Record) -> Check<Lsn> {
    let mut members = record.members.clone();
    members.extend(source.read().await?.contacts());
    // The order matters. A member that has read the demotion begins no promotion, and an earlier promotion has reserved
    // its timeline in etcd by then.
    for (name, cached) in source.documents(&members, "garden/records").await? {
        let config = text(&cached, "/records/config").unwrap_or_default();
        let config: Value = serde_json::from_str(config).unwrap_or_default();
        if text(&config, &format!("/{KEY}/id")) != Some(&record.id)
            || text(&config, &format!("/{STANDBY}/host")).is_none()
        {
            return Err(format!("{name} has not read the demotion"));
        }
    }
    let end = end_of_wal(source, &members).await?;
    if source.read().await?.view.highest_timeline() > record.highest_timeline {
        return Err(String::from(FAILED_OVER));
    }
    Ok(end)
}

/// Checks that the target's WAL ends exactly where the source's does.
pub async fn ends_at(target: Site<'_>, end: Lsn, record: &Record) -> Check<()> {
    match has_replayed(target, end, Some(record.timeline)).await? {
        same if same == end => Ok(()),
        more => Err(format!(
            "the other site has WAL up to {more}, but this site's ends at {end}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_an_open_standby_on_the_right_timeline_proves_a_position() {
        let good = json!({"state": "running", "server_version": 170_000, "timeline": 3, "xlog": {"replayed_location": 9}});
        let position = |status: &Value| replayed(&"a".into(), status, Some(Timeline(3))).ok();
        assert_eq!(position(&good), Some(Lsn(9)));
        for (key, value) in [
            ("state", json!("starting")),
            ("timeline", json!(4)),
            ("timeline", json!(null)),
            ("xlog", json!({"location": 9})),
            ("xlog", json!({"replayed_location": 9, "lower_bound": true})),
        ] {
            let mut status = good.clone();
            status[key] = value;
            assert_eq!(position(&status), None, "{status}");
        }
    }
}
