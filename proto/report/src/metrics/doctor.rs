//! The findings of `gardenctl doctor` as series. Their texts are left out, because `/metrics` needs no password.

use super::{Page, Published, escape};
use crate::diagnosis::public::Counts;
use std::collections::BTreeMap;
use std::time::Duration;

/// What an agent knows from its runs of `doctor`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkup {
    /// Empty if there is no recent result.
    pub findings: BTreeMap<&'static str, Counts>,
    /// The time since the last complete run or, if that is longer ago, since the scrapes began.
    pub age: Duration,
    /// Whether the last run ended without a result.
    pub failed: bool,
}

/// This part of the response to `GET /metrics`.
pub fn series(published: &Published, checkup: &Checkup) -> String {
    const NAME: &str = "garden_doctor_findings";
    let mut page = Page::new(published);
    let help = "The number of findings of gardenctl doctor, by check and by level: fail, warn or unchecked. The checks about security count as one, named security. Absent without a recent result.";
    page.head("gauge", NAME, help, "");
    let labels = page.labels.trim_end_matches('}');
    for (check, counts) in &checkup.findings {
        let check = escape(check);
        for (level, count) in [
            ("fail", counts.fail),
            ("warn", counts.warn),
            ("unchecked", counts.unchecked),
        ] {
            page.text.push_str(&format!(
                "{NAME}{labels},check=\"{check}\",level=\"{level}\"}} {count}\n"
            ));
        }
    }
    page.gauge(
        "garden_doctor_age_seconds",
        "Seconds since this agent last completed the checks of doctor or, before that, since the first scrape.",
        checkup.age.as_secs(),
    );
    page.flag(
        "garden_doctor_failed",
        "1 if this agent's last run of doctor ended without a result.",
        checkup.failed,
    );
    page.text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rest::fixture::leader;

    #[test]
    fn each_check_has_a_series_for_each_level() {
        let counts = Counts {
            warn: 2,
            ..Counts::default()
        };
        let checkup = Checkup {
            findings: [("next leader", counts)].into(),
            age: Duration::from_millis(7500),
            failed: true,
        };
        let page = series(&leader(), &checkup).replace("scope=\"garden\",name=\"gd-a\"", "");
        let expected = [
            "garden_doctor_findings{,check=\"next leader\",level=\"fail\"} 0",
            "garden_doctor_findings{,check=\"next leader\",level=\"warn\"} 2",
            "garden_doctor_findings{,check=\"next leader\",level=\"unchecked\"} 0",
            "garden_doctor_age_seconds{} 7",
            "garden_doctor_failed{} 1",
        ];
        let samples = page.lines().filter(|line| !line.starts_with('#'));
        assert_eq!(Vec::from_iter(samples), expected);
    }
}
