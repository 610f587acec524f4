//! `--commits`: measures the latency that synchronous commits would add, and states their benefit. The result is
//! advice, not a finding.
//!
//! A synchronous commit takes longer by the time from the leader's flush until the standby confirms its own flush.
//! PostgreSQL measures that time as `flush_lag`, even if commits are asynchronous.

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::error::chain;
use crate::keys::show::address;
use garden_client::postgres;
use garden_config::Credentials;
use garden_report::overview::forecast;
use proto::config::{SyncMode, Tags};
use proto::ids::MemberName;
use std::time::Duration;
use tokio::time::Instant;
use tokio_postgres::{Client, Row};

/// How many commits are measured at most.
const COMMITS: u32 = 30;

/// No further test commit begins after this time.
const TIME: Duration = Duration::from_secs(1);

/// Timeout of the whole measurement.
const LIMIT: Duration = Duration::from_millis(1800);

/// Interval between queries of `pg_stat_replication`.
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// The database, unless the configuration names another one.
const DATABASE: &str = "postgres";

/// A transaction that writes WAL, and changes nothing.
const COMMIT: &str = "SELECT pg_catalog.pg_logical_emit_message(true, 'gardenctl', '')";

/// Whether `synchronous_commit` is `off` or `local`, and whether a logical replication consumer would receive the
/// messages of the test transactions.
const SITUATION: &str = "SELECT pg_catalog.current_setting('synchronous_commit') IN ('off', 'local'), EXISTS \
    (SELECT FROM pg_catalog.pg_replication_slots WHERE database = pg_catalog.current_database())";

/// For each streaming standby: whether it has flushed the LSN `$1`, and its `flush_lag` in milliseconds. Standbys whose
/// state this user may not see are listed too.
const STANDBYS: &str = "SELECT application_name, flush_lsn >= $1::text::pg_catalog.pg_lsn, \
    (extract(epoch FROM flush_lag) * 1000)::pg_catalog.float8 \
    FROM pg_catalog.pg_stat_replication WHERE coalesce(state, 'streaming') = 'streaming'";

/// One sentence with the cost and benefit of synchronous commits, or with the reason why they were not measured.
pub async fn advice(session: &Session, cluster: &Cluster) -> String {
    let facts = cluster.facts();
    match cost(session, cluster).await {
        Ok(cost) => sentence(
            proto::core::judge::defaults::MODE,
            cost,
            forecast::patience(&facts),
            forecast::patience_if_synchronous(&facts),
        ),
        Err(why) => format!("What a synchronous commit would cost was not measured: {why}."),
    }
}

/// Formats the advice. `cost` is the added commit latency in milliseconds. `now` and `then` are the failover times in
/// seconds, without and with synchronous commits.
fn sentence(mode: &str, cost: f64, now: u64, then: Option<u64>) -> String {
    let cost = match cost {
        cost if cost < 10.0 => format!("{cost:.1}"),
        cost => format!("{cost:.0}"),
    };
    let start =
        format!("synchronous_mode: {mode} would cost about {cost} ms a commit, as measured");
    match then.filter(|then| *then < now) {
        Some(then) => format!(
            "{start}, and a lost leader would be replaced in about {then} s instead of {now} s, with no acknowledged \
             commit lost."
        ),
        None => format!("{start}, and no acknowledged commit would be lost with the leader."),
    }
}

/// The median time that a commit would wait for standbys, in milliseconds.
async fn cost(session: &Session, cluster: &Cluster) -> Result<f64, String> {
    let config = &cluster.config;
    if config.synchronous_mode != SyncMode::Off {
        return Err(String::from("commits are synchronous already"));
    }
    if config.standby_cluster.is_some() {
        return Err(String::from("a standby cluster takes no commits"));
    }
    let leader = cluster.leader_member().ok_or("the cluster has no leader")?;
    let (host, port) = address(leader.1).ok_or("the leader has no address in etcd")?;
    let may_be_synchronous = |name: &MemberName| {
        let record = cluster.view.member(name);
        record.is_some_and(|record| !Tags(record.tags.clone()).nosync())
    };
    let names = cluster.standbys().map(|(name, _)| name.clone());
    let standbys: Vec<MemberName> = names.filter(may_be_synchronous).collect();
    let measured = async {
        let database = session.config().database.as_deref().unwrap_or(DATABASE);
        let client = postgres::direct(&[host], port, database, &login(session))
            .await
            .inspect_err(|_| crate::outcome::fail())
            .map_err(|err| format!("{}: {err}", leader.0))?;
        measure(&client, &standbys, config.synchronous_node_count).await
    };
    let measured = tokio::time::timeout(LIMIT, measured).await;
    measured.map_err(|_| {
        crate::outcome::fail();
        format!(
            "the measurement timed out after {}",
            proto::time::human(LIMIT)
        )
    })?
}

/// The superuser from an agent's configuration file, otherwise the user that `psql` would use.
fn login(session: &Session) -> Credentials {
    let mut login = session.config().superuser.clone();
    let named = || std::env::var("PGUSER").ok().filter(|name| !name.is_empty());
    login.username = login.username.or_else(named);
    login
}

/// The median time in milliseconds until the fastest `needed` of these standbys have flushed a test commit.
async fn measure(client: &Client, standbys: &[MemberName], needed: u32) -> Result<f64, String> {
    let asked = client.query_one(SITUATION, &[]).await;
    let row = asked.map_err(|err| chain(&err))?;
    let is = |at: usize| row.try_get::<_, bool>(at).map_err(|err| chain(&err));
    if is(0)? {
        return Err(String::from(
            "synchronous_commit is off or local, so no commit would wait",
        ));
    }
    let has_consumer = is(1)?;
    let (until, mut values) = (Instant::now() + TIME, Vec::new());
    let mut before = end_of_wal(client).await?;
    for _ in 0..COMMITS {
        if has_consumer {
            tokio::time::sleep(TIME / COMMITS).await;
        } else {
            let done = client.execute(COMMIT, &[]).await;
            done.map_err(|err| chain(&err))?;
        }
        let end = end_of_wal(client).await?;
        // Measure only if new WAL was written. Otherwise `flush_lag` keeps its previous value,
        // which would be counted twice.
        if end != before {
            values.extend(waited(client, standbys, needed, &end).await?);
        }
        before = end;
        if Instant::now() > until {
            break;
        }
    }
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().ok_or_else(|| {
        String::from(
            "a consumer of logical replication would receive the test commits, and there are no other commits to measure",
        )
    })
}

/// The position up to which the leader has flushed its WAL.
async fn end_of_wal(client: &Client) -> Result<String, String> {
    let sql = "SELECT pg_catalog.pg_current_wal_flush_lsn()::text";
    let asked = client.query_one(sql, &[]).await;
    asked
        .and_then(|row| row.try_get(0))
        .map_err(|err| chain(&err))
}

/// How long the WAL before `end` took to get to the disks of `needed` standbys, as PostgreSQL has measured it.
async fn waited(
    client: &Client,
    standbys: &[MemberName],
    needed: u32,
    end: &str,
) -> Result<Option<f64>, String> {
    loop {
        let rows = client.query(STANDBYS, &[&end]).await;
        let rows = rows.and_then(|rows| rows.iter().map(answer).collect::<Result<Vec<_>, _>>());
        let mut rows = rows.map_err(|err| chain(&err))?;
        rows.retain(|row| standbys.iter().any(|name| name.same_standby(&row.name)));
        if rows.is_empty() {
            return Err(String::from(
                "no standby that could be synchronous streams from the leader",
            ));
        }
        if rows.iter().all(|row| row.flushed.is_none()) {
            return Err(String::from(
                "only a user with the role pg_monitor can see how fast the standbys are",
            ));
        }
        let needed = rows.len().min(needed.max(1) as usize);
        rows.retain(|row| row.flushed == Some(true));
        if rows.len() >= needed {
            let mut times: Vec<f64> = rows.iter().filter_map(|row| row.took).collect();
            times.sort_by(f64::total_cmp);
            return Ok(times.get(needed - 1).copied());
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// A standby in `pg_stat_replication`.
struct Standby {
    name: String,
    /// Whether the standby has flushed the position; `None` if this user may not see that.
    flushed: Option<bool>,
    /// `flush_lag` in milliseconds.
    took: Option<f64>,
}

fn answer(row: &Row) -> Result<Standby, tokio_postgres::Error> {
    Ok(Standby {
        name: row.try_get(0)?,
        flushed: row.try_get(1)?,
        took: row.try_get(2)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_states_cost_and_benefit() {
        assert_eq!(
            sentence("quorum", 0.437, 9, Some(2)),
            "synchronous_mode: quorum would cost about 0.4 ms a commit, as measured, and a lost leader would be \
             replaced in about 2 s instead of 9 s, with no acknowledged commit lost."
        );
        // Synchronous commits do not speed up a failover if a member runs Patroni, or if the leader's lease expires
        // before the standbys would consider the leader lost.
        for then in [None, Some(9)] {
            assert_eq!(
                sentence("true", 23.7, 9, then),
                "synchronous_mode: true would cost about 24 ms a commit, as measured, and no acknowledged commit would \
                 be lost with the leader."
            );
        }
    }
}
