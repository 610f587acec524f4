//! Reports a `gardenctl rotate` that is not finished, because the hosts accept the former secrets until then.

use super::{Finding, Level};
use garden_report::diagnosis::{Check, Origin};
use garden_report::text::utc;
use proto::dcs::Snapshot;
use proto::dcs::hosts::{Hosts, Rotation};
use proto::time::WallTime;

/// A cluster without an unfinished rotation has no finding.
pub fn finding(snapshot: &Snapshot) -> Option<Finding> {
    let warning = |text: String| Finding::new(Check::Rotation, Level::Warn, text);
    match Hosts::read(snapshot) {
        Ok(hosts) => Some(warning(unfinished(&hosts.rotation?)?).from(Origin::Work)),
        Err(why) => Some(warning(format!(
            "/hosts in etcd is damaged: {why}. Delete that key with etcdctl"
        ))),
    }
}

fn unfinished(rotation: &Rotation) -> Option<String> {
    if rotation.is_complete {
        return None;
    }
    let (unused, action) = match (rotation.is_cancelled, rotation.is_switching) {
        (true, _) => (
            "cancelled",
            "Run `gardenctl rotate finish --cancel` on each host",
        ),
        (false, true) => (
            "former",
            "When `gardenctl rotate switch` has succeeded, run `gardenctl rotate finish` on each host",
        ),
        (false, false) => (
            "former",
            "When each host has run `gardenctl rotate prepare`, run `gardenctl rotate switch`",
        ),
    };
    Some(format!(
        "the rotation of {} is not finished, so the {unused} secrets may still be accepted. {action}",
        utc(WallTime(rotation.begun))
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_step_is_named_until_all_hosts_have_finished() {
        let text = |is_switching, is_cancelled, is_complete| {
            unfinished(&Rotation {
                is_switching,
                is_cancelled,
                is_complete,
                ..Rotation::default()
            })
        };
        assert!(text(false, false, false).is_some_and(|it| it.contains("rotate prepare`")));
        assert!(text(true, false, false).is_some_and(|it| it.contains("rotate finish`")));
        assert!(text(false, true, false).is_some_and(|it| it.contains("--cancel")));
        assert_eq!(text(true, false, true), None);
        assert_eq!(finding(&Snapshot::default()), None);
    }
}
