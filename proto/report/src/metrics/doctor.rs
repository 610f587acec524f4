//! The findings of `gardenctl doctor` as series. Their texts are left out, because `/metrics` needs no password.

use super::{Page, Published, escape};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of findings of one check, by level. All are zero if the check has passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Problems that need immediate attention.
    pub fail: u32,
    /// Problems that are not urgent.
    pub warn: u32,
    /// Parts of the check that were refused or not answered.
    pub unchecked: u32,
}

/// The result of one run, by the name of the check. The names are constants of the program.
pub type Findings = BTreeMap<String, Counts>;

/// What an agent knows from its runs of `doctor`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkup {
    /// Empty if there is no recent result.
    pub findings: Findings,
    /// The time since the last complete run or, before that, since the first scrape.
    pub age: Duration,
    /// Whether the last run ended without a result.
    pub failed: bool,
}

/// This part of the response to `GET /metrics`.
pub fn series(published: &Published, checkup: &Checkup) -> String {
    const NAME: &str = "garden_doctor_findings";
    let mut page = Page::new(published);
    let help = "The number of findings of gardenctl doctor, by check and by level: fail, warn or unchecked. Absent without a recent result.";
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
            findings: Findings::from([(String::from("next leader"), counts)]),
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
