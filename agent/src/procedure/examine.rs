//! Examines a restored copy before the operator is asked. PostgreSQL reports success for several kinds of wrong data.

use super::private::Private;
use super::programs::Programs;
use super::survey::texts;
use crate::postgres::connect;
use anyhow::{Context, Result, bail};
use jiff::{SignedDuration, Timestamp};
use proto::wal::{Timeline, TimelineHistory};
use tokio_postgres::Client;

const INVALID: &str = "SELECT datname::text FROM pg_database WHERE datconnlimit = -2";

const REMOVED: &str =
    "SELECT datname::text FROM pg_database WHERE pg_stat_file('base/' || oid, true) IS NULL";

const PREPARED: &str = "SELECT format('Warning: the transaction %L in database %I is prepared in the copy, and holds its locks. \
    Commit it or roll it back afterwards.', gid, database) FROM pg_prepared_xacts";

const SUBSCRIPTIONS: &str = "SELECT format('Warning: the subscription %I is disabled with this data, because its publisher would \
    skip the changes since. Create it again, with a new copy of its tables.', subname) FROM pg_subscription";

/// The time of the last commit that recovery has replayed.
pub(super) fn last_commit(copy: &Private) -> Option<Timestamp> {
    copy.logged("last completed transaction was at log time")
        .pop()?
        .parse()
        .ok()
}

/// The time of the last checkpoint in a backup, rounded down to seconds. `backup_label` has no offset from UTC.
pub(super) async fn backup_time(programs: &Programs) -> Result<Timestamp> {
    let tool = programs
        .tool("pg_controldata", &["-D"])
        .arg(programs.ctx.data_dir());
    let output = programs
        .run(tool.env("LC_ALL", "C").env("TZ", "UTC"))
        .await?;
    let text = String::from_utf8_lossy(&output.stdout);
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix("Time of latest checkpoint:"));
    let time = jiff::civil::DateTime::strptime(
        "%a %b %e %T %Y",
        value.context("the backup has no checkpoint")?.trim(),
    )?;
    Ok(jiff::tz::Offset::UTC.to_timestamp(time)?)
}

/// The timeline of an earlier restore that this copy has entered without reaching any of its commits. That timeline had
/// not begun at `target`, so the copy lacks commits that existed then. `reached` is the time of the copy's data.
pub(super) fn later_timeline(
    history: &TimelineHistory,
    reached: Timestamp,
    target: Timestamp,
) -> Option<Timeline> {
    let mut pairs = history.switches.iter().zip(history.switches.iter().skip(1));
    pairs.find_map(|(switch, next)| {
        let left_out: Timestamp = switch.reason.trim().strip_prefix("before ")?.parse().ok()?;
        (reached..=target)
            .contains(&left_out)
            .then_some(next.parent)
    })
}

/// The timeline that a failed recovery has followed although the backup is not in its history. `logged` returns what
/// follows a text in the server's log.
pub(super) fn foreign_timeline(
    logged: impl Fn(&str) -> Vec<String>,
    of_backup: Option<Timeline>,
) -> Option<Timeline> {
    // The message's detail has the same words.
    let refused = |text: &String| text.split_once(" is not a child")?.0.parse().ok();
    if let Some(number) = logged("requested timeline").iter().find_map(refused) {
        return Some(Timeline(number));
    }
    // PostgreSQL reads the backup's checkpoint before it compares the histories. It takes the other timeline's WAL file
    // if that timeline has reached the same position.
    logged("could not locate required checkpoint record").pop()?;
    let file = logged("restored log file \"").pop()?;
    let read = Timeline(u32::from_str_radix(file.get(..8)?, 16).ok()?);
    (!file.contains(".history") && read > of_backup?).then_some(read)
}

/// A warning if the copy ends just after the beginning of a timeline that has replaced other data. The archive does
/// not say when that happened.
pub(super) fn doubtful_timeline(history: &TimelineHistory) -> Option<String> {
    /// More than a new leader writes before its clients do, with a switch of the segment, in bytes.
    const FIRST_WAL: u64 = 48 << 20;
    let [.., began, end] = history.switches.as_slice() else {
        return None;
    };
    let has_replaced =
        began.reason.trim().starts_with("before ") || began.parent.0 + 1 < end.parent.0;
    (has_replaced && end.switch.0 < began.switch.0.saturating_add(FIRST_WAL)).then(|| {
        format!(
            "Warning: the copy ends near the beginning of timeline {}, which may stem from an earlier restore or its --back. \
             If that was after the target, the copy lacks the commits that it gave up, so check the data.",
            end.parent
        )
    })
}

/// Fails if recovery has replayed half of a `DROP DATABASE`, which removes the files before it commits.
pub(super) async fn databases(programs: &Programs, copy: &Private, client: &Client) -> Result<()> {
    let mut broken = texts(client, REMOVED).await?;
    // A database that is invalid in the running cluster, too, must not prevent every restore.
    if let Ok(running) = connect::superuser_to(&programs.ctx, None, "garden-agent procedure").await
    {
        let known = texts(&running, INVALID).await?;
        broken.extend(texts(client, INVALID).await?);
        broken.retain(|name| !known.contains(name));
    }
    let Some(name) = broken.first() else {
        return Ok(());
    };
    let advice = match last_commit(copy) {
        Some(last) => format!(
            "--to {} stops before the last commit that precedes it",
            last - SignedDuration::from_micros(1)
        ),
        None => String::from(
            "No commit lies between the backup and that command, so choose a time before that backup",
        ),
    };
    bail!(
        "database {name} is invalid in the copy, because recovery stops only at a commit, and has replayed its DROP DATABASE. {advice}"
    )
}

/// What the operator should know before accepting the copy.
pub(super) async fn notes(client: &Client) -> Result<Vec<String>> {
    let mut notes = texts(client, PREPARED).await?;
    notes.extend(subscriptions(client).await?);
    notes.push(
        "Roles get their passwords of that time, except those in the agent's configuration.".into(),
    );
    Ok(notes)
}

/// A warning for each subscription. An interrupted command may have disabled it already.
pub(super) async fn subscriptions(client: &Client) -> Result<Vec<String>> {
    texts(client, SUBSCRIPTIONS).await
}

/// `ALTER SUBSCRIPTION` would need a session in each database.
pub(super) async fn disable_subscriptions(client: &Client) -> Result<()> {
    const DISABLE: &str = "SET synchronous_commit = local; BEGIN READ WRITE; \
        UPDATE pg_subscription SET subenabled = false WHERE subenabled; COMMIT";
    Ok(client.batch_execute(DISABLE).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_timeline_that_has_replaced_data_is_doubtful() {
        let doubts = |text| {
            doubtful_timeline(&TimelineHistory::parse(Timeline(4), text).expect("a history"))
                .is_some()
        };
        assert!(doubts(
            "1\t0/5000000\tno recovery target specified\n3\t0/5000100\tx\n"
        ));
        assert!(!doubts(
            "1\t0/5000000\tno recovery target specified\n2\t0/5000100\tx\n"
        ));
        assert!(!doubts(
            "1\t0/5000000\tno recovery target specified\n3\t1/5000000\tx\n"
        ));
    }

    /// The foreign timeline in the log of a recovery from a backup on timeline 2.
    fn foreign_in(log: &str) -> Option<Timeline> {
        let logged = |mark: &str| {
            let rests = log.lines().filter_map(|line| line.split_once(mark));
            rests.map(|(_, rest)| rest.trim().to_owned()).collect()
        };
        foreign_timeline(logged, Some(Timeline(2)))
    }

    #[test]
    fn a_refused_timeline_is_found_although_the_detail_follows() {
        let log = "FATAL:  requested timeline 5 is not a child of this server's history\n\
            DETAIL:  Latest checkpoint is at 0/A000118 on timeline 2, but in the history of the requested timeline, \
            the server forked off from that timeline at 0/9000000.";
        assert_eq!(foreign_in(log), Some(Timeline(5)));
    }

    #[test]
    fn a_missing_checkpoint_shows_a_foreign_timeline_only_if_its_file_was_read() {
        let after = |file: &str| {
            foreign_in(&format!(
                "LOG:  restored log file \"{file}\" from archive\nFATAL:  could not locate required checkpoint record"
            ))
        };
        assert_eq!(after("00000004000000000000000A"), Some(Timeline(4)));
        assert_eq!(after("00000002000000000000000A"), None);
        assert_eq!(after("00000004.history"), None);
    }
}
