//! `events`: what has happened in the cluster, from the list that the agents keep in etcd.

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::{Events, Format};
use crate::error::{CtlResult, says};
use crate::output::table::{Column, Empty, Sheet};
use crate::output::terminal::{Screen, Tone};
use crate::output::{console, moment};
use crate::{say, sayn};
use garden_report::events::{Event, Log};
use garden_report::rest::stamp::Stamp;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use proto::time::WallTime;
use serde_json::{Value, json};

const FORMS: &str = "use a duration such as 12h or 2d, a time such as 22:00 or '2027-01-05 22:00', today or yesterday";

/// `events`.
pub async fn events(session: &Session, args: Events) -> CtlResult<()> {
    let since = match &args.since {
        Some(text) => since(text, &ZonedDateTime::now())?,
        None => WallTime(i64::MIN),
    };
    let cluster = session
        .glance(args.cluster_name.as_deref(), args.group)
        .await?;
    let log = Log::read(&cluster.snapshot);
    let mut events = log.events();
    if events.is_empty() && log.unreadable.is_empty() {
        return says(
            format!("cluster {} has no list of events", cluster.scope),
            "the list begins when a member with this version of garden-agent leads; `gardenctl version CLUSTER` shows the versions",
        );
    }
    events.retain(|event| event.last() >= since);
    match args.format {
        Format::Pretty if events.is_empty() => {
            say!("No events in cluster {} in that time", cluster.scope);
        }
        Format::Pretty => {
            let caption = format!("Cluster: {}", cluster.scope);
            sayn!(
                "{}",
                table(&events).draw(Some(&caption), Screen::of_output())
            );
        }
        Format::Tsv => sayn!("{}", table(&events).render(args.format, Empty::Null)),
        format => sayn!("{}", documents(&events).render(format, Empty::Null)),
    }
    note_gaps(&cluster, &log, since);
    Ok(())
}

/// Says why the list may be incomplete.
fn note_gaps(cluster: &Cluster, log: &Log, since: WallTime) {
    for (group, oldest) in log.dropped().filter(|(_, oldest)| *oldest > since) {
        let (name, oldest) = (group.name(), local(oldest));
        console::note(&format!(
            "events of the group {name} before {oldest} are no longer kept"
        ));
    }
    for key in &log.unreadable {
        crate::outcome::fail();
        console::note(&format!(
            "/{key} cannot be read, so events may be missing. Delete this key with etcdctl"
        ));
    }
    match cluster.leader_member() {
        None => {
            console::note("the cluster has no leader, so the latest events are not recorded yet")
        }
        Some((name, record)) if record.capabilities.is_none() => console::note(&format!(
            "{name} runs Patroni, so changes of leader and of members are recorded only when garden-agent leads again"
        )),
        Some(_) => {}
    }
}

/// Reads the value of `--since`.
fn since(text: &str, now: &ZonedDateTime) -> CtlResult<WallTime> {
    let text = text.trim();
    let read = |text: &str, now: &ZonedDateTime| {
        let stamp = moment::parse_at(text, now);
        match stamp.as_ref().map(Stamp::wall) {
            Ok(Some(at)) => Ok(at),
            unclear => says(
                format!("--since {text:?} is neither a duration nor a time"),
                (unclear.err().and_then(moment::Unclear::advice)).unwrap_or(FORMS.into()),
            ),
        }
    };
    if proto::typed::duration(text).is_some() {
        return read(&format!("{text} ago"), now);
    }
    let is_past = |at: &WallTime| at.0 <= now.timestamp().as_millisecond();
    let at = Some(read(text, now)?).filter(is_past);
    // In the morning, 22:00 means the last evening. A text that has a date takes no second one.
    let at = at.or_else(|| read(&format!("yesterday {text}"), now).ok().filter(is_past));
    at.map_or_else(
        || says(format!("--since {text:?} is in the future"), FORMS),
        Ok,
    )
}

fn local(at: WallTime) -> String {
    let stamp = Timestamp::from_millisecond(at.0).unwrap_or_default();
    let zoned = stamp.to_zoned_datetime(TimeZone::system());
    zoned.strftime("%Y-%m-%d %H:%M:%S %Z").to_string()
}

fn table(events: &[&Event]) -> Sheet {
    let row = |event: &&Event| {
        let cells = [local(event.at), event.kind.name(), event.text(local)];
        cells.map(Value::from).to_vec()
    };
    Sheet {
        columns: vec![
            Column::left("Time"),
            Column::left("Event"),
            Column::text("Details"),
        ],
        rows: events.iter().map(row).collect(),
        tone: Some(|column, text| (column == "Event" && text == "failover").then_some(Tone::Bad)),
    }
}

fn documents(events: &[&Event]) -> Sheet {
    let fields = |event: &Event| {
        let change = event.change.as_ref();
        [
            ("time", json!(event.at.to_iso())),
            ("event", json!(event.kind)),
            ("severity", json!(event.severity().as_str())),
            ("member", json!(event.member)),
            ("text", json!(event.text(WallTime::to_iso))),
            ("failed", json!(event.failed)),
            ("count", json!(event.count())),
            ("last_time", json!(event.last().to_iso())),
            ("from", json!(change.map(|it| &it.from))),
            ("to", json!(change.map(|it| &it.to))),
            ("by", json!(change.map(|it| &it.by))),
            ("pause_ms", json!(change.map(|it| it.pause_ms))),
            ("lost_commits", json!(change.map(|it| it.loss.commits))),
            ("exact", json!(change.map(|it| it.loss.exact))),
        ]
    };
    let keys = events.iter().take(1).flat_map(|event| fields(event));
    let row = |event: &&Event| fields(event).map(|(_, value)| value).to_vec();
    Sheet {
        columns: keys.map(|(key, _)| Column::left(key)).collect(),
        rows: events.iter().map(row).collect(),
        tone: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_the_morning(text: &str) -> Option<String> {
        let now: ZonedDateTime = "2026-11-25T08:00[Europe/Berlin]".parse().expect("a time");
        since(text, &now).ok().map(garden_report::text::utc)
    }

    #[test]
    fn since_takes_durations_days_and_times() {
        for (text, meant) in [
            ("90m", "25 05:30"),
            ("1h30m", "25 05:30"),
            ("12H", "24 19:00"),
            ("2d", "23 07:00"),
            ("2 hours ago", "25 05:00"),
            ("today", "24 23:00"),
            ("Yesterday", "23 23:00"),
            ("yesterday 22:00", "24 21:00"),
            ("2026-11-20", "19 23:00"),
            ("2026-11-24 22:00+00", "24 22:00"),
            ("22:00", "24 21:00"),
            ("07:30", "25 06:30"),
            ("07:30:00", "25 06:30"),
            ("9pm", "24 20:00"),
        ] {
            let meant = format!("2026-11-{meant}:00 UTC");
            assert_eq!(in_the_morning(text), Some(meant), "{text}");
        }
    }

    #[test]
    fn since_refuses_what_is_unclear_or_in_the_future() {
        for text in [
            "",
            "12",
            "soon",
            "today 09:00",
            "2031-01-01",
            "99999999d",
            "20261120-040506F",
            "1M",
        ] {
            assert_eq!(in_the_morning(text), None, "{text}");
        }
    }
}
