//! Reports processes that an update has outdated, and the host whose turn it is in `gardenctl patch`.

use super::notes::{Concern, Notes};
use super::{Finding, Level, Patient};
use crate::access::turn::Turn;
use garden_report::diagnosis::{Check, Origin};
use garden_report::rest::host::Outdated;
use proto::ids::MemberName;
use std::collections::BTreeSet;

/// An agent's own checks report a unit only after this many seconds. Updates come most days, and one that a weekly
/// patch day applies is not worth a message.
const OVERDUE_SECONDS: u64 = 8 * 24 * 3600;

/// How many files a finding names.
const FILES_MAX: usize = 3;

/// Both checks. A cluster without `garden-follow.service` and without a turn has no finding of either.
pub fn findings(patient: &Patient<'_>, is_unattended: bool) -> Vec<Finding> {
    let mut notes = Notes::default();
    match Turn::read(patient.cluster) {
        Ok(None) => {}
        Ok(Some(turn)) => {
            let text = format!(
                "{}, so the other hosts wait. {}",
                turn.describe(),
                turn.advice()
            );
            let added = notes.warn(Check::PatchDay, text);
            added.of(&turn.member).from(Origin::Work);
        }
        Err(why) => drop(notes.add(Check::PatchDay, Concern::Warn, why)),
    }
    let hosts = patient.hosts();
    let mut inspected = Vec::new();
    for (name, host) in hosts.members {
        match &host.outdated {
            None => {}
            Some(Ok(units)) => {
                inspected.push(name.as_str());
                notes.keep(outdated(name, units, is_unattended));
            }
            Some(Err(why)) => {
                let text = format!("not checked on {name}: {why}");
                notes.keep([Finding::new(Check::Outdated, Level::Inapplicable, text).of(name)]);
            }
        }
    }
    if !inspected.is_empty() {
        let text = format!("no restart is due on {}", inspected.join(", "));
        notes.else_pass(Check::Outdated, hosts.evidence.of_current_agents(), text);
    }
    notes.into_findings()
}

fn outdated(name: &MemberName, units: &[Outdated], is_unattended: bool) -> Option<Finding> {
    let longest = units.iter().map(|unit| unit.seconds).max()?;
    if is_unattended && longest < OVERDUE_SECONDS {
        return None;
    }
    let files = units.iter().flat_map(|unit| &unit.files);
    let files: BTreeSet<&str> = files.filter_map(|path| path.rsplit('/').next()).collect();
    let more = if files.len() > FILES_MAX { ", …" } else { "" };
    let files = Vec::from_iter(files.into_iter().take(FILES_MAX)).join(", ");
    let units = units.iter().map(|it| it.unit.trim_end_matches(".service"));
    let text = format!(
        "{name}: an update has replaced files ({files}{more}) that are still used by {}. Run `gardenctl patch` there",
        Vec::from_iter(units).join(", ")
    );
    Some(Finding::new(Check::Outdated, Level::Warn, text).of(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_gets_a_message_only_after_a_missed_patch_day() {
        let warns = |days: u64, is_unattended| {
            let unit = Outdated {
                unit: "garden-etcd.service".into(),
                files: vec!["/usr/bin/etcd".into()],
                seconds: days * 24 * 3600,
            };
            outdated(&"a".into(), &[unit], is_unattended).is_some()
        };
        assert!(warns(0, false) && !warns(7, true) && warns(8, true));
        assert_eq!(outdated(&"a".into(), &[], false), None);
    }
}
