//! Examines a restored copy before the operator is asked. PostgreSQL reports success for several kinds of wrong data.

use super::NamesData;
use super::private::Private;
use super::programs::Programs;
use crate::postgres::connect;
use anyhow::{Context, Result, anyhow};
use garden_backup::choice::replacement;
use jiff::{SignedDuration, Timestamp};
use proto::wal::TimelineHistory;
use tokio_postgres::Client;

const INVALID: &str = "SELECT datname::text FROM pg_database WHERE datconnlimit = -2";

const REMOVED: &str = "SELECT datname::text FROM pg_database WHERE oid NOT IN (SELECT pg_tablespace_databases(dattablespace))";

const PREPARED: &str = "SELECT format('Warning: the transaction %L in database %I is prepared in the copy, and holds its locks. \
    Commit it or roll it back afterwards.', gid, database) FROM pg_prepared_xacts";

const SUBSCRIPTIONS: &str = "SELECT format('Warning: the subscription %I is disabled with this data, because its publisher would \
    skip the changes since. Create it again, with a new copy of its tables.', subname) FROM pg_subscription";

/// The time of the last commit that recovery has replayed.
pub fn last_commit(copy: &Private) -> Option<Timestamp> {
    copy.logged("last completed transaction was at log time")
        .pop()?
        .parse()
        .ok()
}

/// The values that `pg_controldata` prints after these labels, with times in UTC.
pub async fn control_lines<const N: usize>(
    programs: &Programs,
    labels: [&str; N],
) -> Result<[String; N]> {
    let tool = programs
        .tool("pg_controldata", &["-D"])
        .arg(programs.ctx.data_dir());
    let output = programs
        .run(tool.env("LC_ALL", "C").env("TZ", "UTC"))
        .await?;
    let text = String::from_utf8_lossy(&output.stdout);
    let mut values = labels.map(|_| String::new());
    for (value, label) in values.iter_mut().zip(labels) {
        let found = text
            .lines()
            .find_map(|line| line.strip_prefix(label)?.strip_prefix(':'));
        value.push_str(
            found
                .with_context(|| format!("pg_controldata has printed no {label:?}"))?
                .trim(),
        );
    }
    Ok(values)
}

/// The time of the last checkpoint in a backup, rounded down to seconds. `backup_label` has no offset from UTC.
pub async fn backup_time(programs: &Programs) -> Result<Timestamp> {
    let [text] = control_lines(programs, ["Time of latest checkpoint"]).await?;
    let time = jiff::civil::DateTime::strptime("%a %b %e %T %Y", text)?;
    Ok(jiff::tz::Offset::UTC.to_timestamp(time)?)
}

/// A warning if the copy ends just after the beginning of a timeline that has replaced other data. Without a
/// record, the archive does not say when that happened.
pub fn doubtful_timeline(history: &TimelineHistory) -> Option<String> {
    /// More than a new leader writes before its clients do, with a switch of the segment, in bytes.
    const FIRST_WAL: u64 = 48 << 20;
    let [.., began, end] = history.switches.as_slice() else {
        return None;
    };
    let has_replaced = replacement::recorded(began).is_none()
        && (replacement::is_restore(began) || began.parent.0 + 1 < end.parent.0);
    (has_replaced && end.switch.0 < began.switch.0.saturating_add(FIRST_WAL)).then(|| {
        format!(
            "Warning: the copy ends near the beginning of timeline {}, which may stem from an earlier restore or its --back. \
             If that was after the target, the copy lacks the commits that it gave up, so check the data.",
            end.parent
        )
    })
}

/// Fails if recovery has replayed half of a `DROP DATABASE`, which removes the files before it commits. Returns warnings
/// about invalid databases if no running server can tell whether they are new: a refusal could then prevent every restore.
pub async fn databases(
    programs: &Programs,
    last_commit: Option<Timestamp>,
    client: &Client,
) -> Result<Vec<String>> {
    let mut broken = texts(client, REMOVED).await?;
    let mut invalid = texts(client, INVALID).await?;
    // The running server may be too busy to respond, so it is asked only if that matters.
    if broken.is_empty() && invalid.is_empty() {
        return Ok(Vec::new());
    }
    // A database that is invalid in the running cluster, too, must not prevent every restore.
    if let Ok(running) = connect::superuser_to(&programs.ctx, None, "garden-agent procedure").await
    {
        running
            .batch_execute("SET statement_timeout = '2min'")
            .await?;
        let known = texts(&running, INVALID).await?;
        broken.append(&mut invalid);
        broken.retain(|name| !known.contains(name));
    }
    let Some(name) = broken.first() else {
        let warning = |name: &String| {
            format!(
                "Warning: database {name} is invalid in the copy, because its DROP DATABASE had begun. If you need it, \
                 recover to an earlier time."
            )
        };
        return Ok(invalid.iter().map(warning).collect());
    };
    let advice = match last_commit {
        Some(last) => format!(
            "--to {} stops before the last commit that precedes it",
            last - SignedDuration::from_micros(1)
        ),
        None => String::from(
            "No commit lies between the backup and that command, so choose a time before that backup",
        ),
    };
    let cause = anyhow!(
        "database {name} is invalid in the copy, because recovery stops only at a commit, and has replayed its DROP DATABASE. {advice}"
    );
    Err(cause.context(NamesData("a database is half removed".into())))
}

/// What the operator should know before accepting the copy.
pub async fn notes(client: &Client) -> Result<Vec<String>> {
    let mut notes = texts(client, PREPARED).await?;
    notes.extend(subscriptions(client).await?);
    Ok(notes)
}

/// A warning for each subscription. An interrupted command may have disabled it already.
pub async fn subscriptions(client: &Client) -> Result<Vec<String>> {
    texts(client, SUBSCRIPTIONS).await
}

/// `ALTER SUBSCRIPTION` would need a session in each database.
pub async fn disable_subscriptions(client: &Client) -> Result<()> {
    const DISABLE: &str = "SET synchronous_commit = local; BEGIN READ WRITE; \
        UPDATE pg_subscription SET subenabled = false WHERE subenabled; COMMIT";
    Ok(client.batch_execute(DISABLE).await?)
}

/// The first column of each row.
pub async fn texts(client: &Client, query: &str) -> Result<Vec<String>> {
    let rows = client.query(query, &[]).await?;
    let texts = rows.iter().map(|row| row.try_get(0));
    Ok(texts.collect::<Result<_, _>>()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::wal::Timeline;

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
}
