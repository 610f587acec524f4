//! A leader without a free replication slot.

use super::Patient;
use super::notes::Notes;
use garden_report::diagnosis::Check;

/// Warns if the leader has no slot for a clone or for another member.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    let Some((leader, most)) = exhausted(patient) else {
        return;
    };
    let scope = &patient.cluster.scope;
    notes.warn(
        Check::Slots,
        format!(
            "all {most} replication slots of {leader} are in use, so a member whose own slot is missing or lost cannot be cloned: \
             drop a slot, or raise max_replication_slots with `gardenctl edit-config {scope}` and restart the members"
        ),
    );
}

/// The leader and its `max_replication_slots`, if it is known to have that many. A running clone frees its slot again.
fn exhausted(patient: &Patient<'_>) -> Option<(String, usize)> {
    let leader = patient.cluster.leader()?;
    let settings = &patient.cluster.profiles.get(leader)?.settings;
    let most = settings.get("max_replication_slots")?.value.parse().ok()?;
    let slots = *patient.slots().members.get(leader)?;
    let used = slots.iter().filter(|slot| !slot.temporary).count();
    (used >= most).then(|| (leader.to_string(), most))
}
