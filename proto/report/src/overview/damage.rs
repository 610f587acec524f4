//! How a member with damaged pages is repaired. Open routes show these texts, so they name no database or table.

use super::{Facts, forecast};
use proto::core::reason::Cause;
use proto::dcs::{MemberRecord, PgState};
use proto::ids::MemberName;

/// What is wrong with such a member.
pub const FACT: &str = "it has damaged pages";

/// What an operator should do about this member; `None` if it has no damaged pages.
pub fn advice(facts: &Facts, name: &MemberName, record: &MemberRecord) -> Option<String> {
    if !record.damaged {
        return None;
    }
    let scope = &facts.scope;
    let rebuild = format!("`gardenctl reinit {scope} {name}`");
    if record.awaits_clone || record.state.as_deref() == Some(PgState::CreatingReplica.as_str()) {
        return Some(String::from("It is being rebuilt"));
    }
    let leader = facts.leader().zip(facts.leader_record());
    let Some((leader, leading)) = leader else {
        return Some(String::from("Keep its data until the cluster has a leader"));
    };
    if !leading.damaged {
        let report = facts.report(name);
        let is_pending = report.is_some_and(|report| report.has_cause(Cause::ReinitPending));
        return Some(match is_pending {
            true => {
                format!("Check its storage. garden.auto_reinit rebuilds it; {rebuild} does so now")
            }
            false => format!("Check its storage, and rebuild it with {rebuild}"),
        });
    }
    let is_sound = |name: &MemberName| facts.view.member(name).is_some_and(|it| !it.damaged);
    let successor = forecast::candidates(facts)
        .into_iter()
        .find(|name| is_sound(name));
    Some(match successor {
        Some(successor) if name == leader => format!(
            "Check its storage. Run `gardenctl switchover {scope} --candidate {successor}`, and then rebuild it with {rebuild}"
        ),
        Some(_) => format!(
            "Keep its data until {leader}, which is damaged too, has been replaced as the leader"
        ),
        None if facts.standbys().any(|(name, _)| is_sound(name)) => String::from(
            "Rebuild no member yet. A standby without damage must take over first, but none is able to",
        ),
        None => String::from(
            "No member is known to be sound, so rebuild none: each may have the only good copy of a page. Copy the damaged \
             tables from another member or a backup, and rebuild damaged indexes with REINDEX",
        ),
    })
}
