//! The series of backups and trial restores. A series whose value is unknown is absent.

use super::{Page, Published};
use crate::findings;
use garden_backup::State;
use proto::time::WallTime;

/// The rest of the response to `GET /metrics`. A standby reports only whether it can use the repository.
pub fn backups(published: &Published, state: &State, now: WallTime) -> String {
    let (mut page, settings) = (Page::new(published), &published.settings);
    let is_standby_cluster = settings.cluster.standby_cluster.is_some();
    let found = match state.leads {
        true => findings::of_leader(&settings.me, state, is_standby_cluster, now),
        false => Vec::from_iter(findings::unusable(&settings.me, state)),
    };
    page.states(
        "garden_backup_finding",
        "1 for each finding about the backups, which the label finding names; absent if there is none.",
        "finding",
        found.iter().map(|finding| finding.topic.id()),
    );
    if !state.leads {
        return page.text;
    }
    let seconds = |time: WallTime| time.0.div_euclid(1000);
    for (name, help, value) in [
        (
            "garden_backup_restorable_from_seconds",
            "The earliest time of the newest period that can be restored, in seconds since 1970.",
            state.restorable.map(|period| seconds(period.from)),
        ),
        (
            "garden_backup_restorable_to_seconds",
            "The latest time that can be restored, in seconds since 1970. It does not advance while the cluster is idle.",
            state.restorable.map(|period| seconds(period.to)),
        ),
        (
            "garden_backup_last_proved_seconds",
            "When a trial restore last succeeded, in seconds since 1970.",
            state.last_proved.map(seconds),
        ),
        (
            "garden_backup_waiting_wal_bytes",
            "The WAL on the leader that waits for archive_command.",
            i64::try_from(state.waiting_wal_bytes).ok(),
        ),
        (
            "garden_backup_disk_full_in_seconds",
            "Seconds until the waiting WAL fills the leader's disk; absent unless archiving fails and WAL is written.",
            state.disk_full_in.and_then(|left| i64::try_from(left).ok()),
        ),
    ] {
        if let Some(value) = value {
            page.gauge(name, help, value);
        }
    }
    page.text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rest::fixture::leader;

    fn samples(state: &State) -> Vec<String> {
        let page = backups(&leader(), state, WallTime(9000));
        let lines = page.lines().filter(|line| !line.starts_with('#'));
        lines
            .map(|line| line.replace("scope=\"garden\",name=\"gd-a\"", ""))
            .collect()
    }

    #[test]
    fn each_finding_is_a_series_and_an_unknown_time_is_none() {
        let mut state = State {
            leads: true,
            check: true,
            disk_full_in: Some(60),
            waiting_wal_bytes: 7,
            ..State::default()
        };
        let expected = [
            "garden_backup_finding{,finding=\"disk\"} 1",
            "garden_backup_finding{,finding=\"missing\"} 1",
            "garden_backup_waiting_wal_bytes{} 7",
            "garden_backup_disk_full_in_seconds{} 60",
        ];
        assert_eq!(samples(&state), expected);
        state.leads = false;
        assert_eq!(samples(&state), [""; 0]);
        (state.repository, state.error) = (Some("/r".into()), Some("denied".into()));
        assert_eq!(
            samples(&state),
            ["garden_backup_finding{,finding=\"unusable\"} 1"]
        );
    }
}
