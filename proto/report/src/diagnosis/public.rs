//! What the status page and the metrics may show of a diagnosis. They need no password, so they get a finding's check,
//! level and member, and of the findings about security only the number.

use super::{Check, Diagnosis, Finding, Level, Sight};
use std::collections::BTreeMap;

/// The label that stands for all checks about security.
const SECURITY: &str = "security";

const DETAILS: &str = "`gardenctl doctor` shows the details";

/// The number of findings of one check, by level. All are zero if the check has passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Problems that need immediate attention.
    pub fail: u32,
    /// Problems that are not urgent.
    pub warn: u32,
    /// Parts of the check that were refused or not answered.
    pub unchecked: u32,
}

/// The findings, counted by the name of the check.
pub fn counts(diagnosis: &Diagnosis) -> BTreeMap<&'static str, Counts> {
    let mut counted = BTreeMap::<_, Counts>::new();
    for finding in &diagnosis.findings {
        let name = match finding.check.is_about_security() {
            true => SECURITY,
            false => finding.check.name(),
        };
        let counts = counted.entry(name).or_default();
        match finding.level {
            Level::Ok | Level::Inapplicable => {}
            Level::Unchecked => counts.unchecked += 1,
            Level::Warn => counts.warn += 1,
            Level::Fail => counts.fail += 1,
        }
    }
    counted
}

/// The findings for the page, apart from those that `shown` has already. There is one if `doctor` would fail.
/// `None` stands for a diagnosis that is not ready.
pub fn findings(diagnosis: Option<&Diagnosis>, shown: &[Finding]) -> Vec<Finding> {
    let with_details = |finding| Finding {
        action: Some(DETAILS.into()),
        ..finding
    };
    let Some(diagnosis) = diagnosis else {
        let fact = "the checks of doctor are running, so there may be more to report";
        return vec![Finding::new(Check::Diagnosis, Level::Unchecked, fact)];
    };
    let problems = diagnosis
        .findings
        .iter()
        .filter(|one| one.level >= Level::Warn);
    let (secret, mut open): (Vec<&Finding>, Vec<_>) =
        problems.partition(|one| one.check.is_about_security());
    open.sort_by_key(|one| std::cmp::Reverse(one.level));
    let mut found: Vec<Finding> = Vec::new();
    for one in open {
        let covers = |other: &Finding| {
            other.check == one.check
                && other.level >= one.level
                && (one.member.is_none() || other.member == one.member)
        };
        if shown.iter().chain(&found).any(covers) {
            continue;
        }
        let name = one.check.name();
        let fact = match one.level {
            Level::Fail
                if one.check == Check::Certificates && diagnosis.sight == Sight::LockedOut =>
            {
                format!("the check `{name}` fails, so the state of the other members is unknown")
            }
            Level::Fail => format!("the check `{name}` fails"),
            _ => format!("the check `{name}` warns"),
        };
        found.push(with_details(Finding {
            fact,
            ..one.clone()
        }));
    }
    if let Some(level) = secret.iter().map(|one| one.level).max() {
        let fact = format!("findings about security: {}", secret.len());
        found.push(with_details(Finding::new(Check::Diagnosis, level, fact)));
    }
    // Any other problem leaves many checks unanswered.
    if diagnosis.has(Level::Unchecked) && shown.is_empty() && found.is_empty() {
        let fact = "some checks were refused or not answered, and may hide a problem";
        found.push(with_details(Finding::new(
            Check::Diagnosis,
            Level::Unchecked,
            fact,
        )));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diagnosis(check: Check, level: Level) -> Diagnosis {
        let finding = Finding {
            action: Some("secret action".into()),
            ..Finding::new(check, level, "secret fact").of(&"node2".into())
        };
        Diagnosis {
            findings: vec![finding],
            ..Diagnosis::default()
        }
    }

    #[test]
    fn no_text_is_public_and_of_security_only_the_number() {
        let shown = |check| format!("{:?}", findings(Some(&diagnosis(check, Level::Fail)), &[]));
        let backups = shown(Check::Backups);
        assert!(
            backups.contains("`backups` fails")
                && backups.contains("node2")
                && !backups.contains("secret")
        );
        let trust = shown(Check::PostgresAccess);
        assert!(trust.contains("security: 1"), "{trust}");
        assert!(
            !["node2", "secret", "Postgres"]
                .iter()
                .any(|word| trust.contains(word)),
            "{trust}"
        );
        let counted = counts(&diagnosis(Check::RestAccess, Level::Fail));
        assert_eq!(Vec::from_iter(counted.into_keys()), [SECURITY]);
    }

    #[test]
    fn the_page_has_a_finding_whenever_doctor_would_fail_or_has_not_run() {
        for check in [Check::Backups, Check::Passwords] {
            for level in [
                Level::Ok,
                Level::Inapplicable,
                Level::Unchecked,
                Level::Fail,
            ] {
                let diagnosis = diagnosis(check, level);
                assert_eq!(
                    findings(Some(&diagnosis), &[]).is_empty(),
                    !diagnosis.fails()
                );
            }
        }
        assert_eq!(findings(None, &[]).len(), 1);
    }

    #[test]
    fn a_warning_on_the_page_does_not_hide_a_failure_of_the_same_check() {
        let warning = diagnosis(Check::Backups, Level::Warn);
        assert_eq!(findings(Some(&warning), &warning.findings), []);
        let failure = diagnosis(Check::Backups, Level::Fail);
        assert_eq!(findings(Some(&failure), &warning.findings).len(), 1);
    }
}
