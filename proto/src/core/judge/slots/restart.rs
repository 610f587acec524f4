//! Whether commits can do without a standby while it restarts for a copy of logical slots.
//!
//! The worst case: the only synchronous standby has no copy until an operator restarts it. `doctor` says so, and a
//! switchover is refused meanwhile.

use super::SlotInput;
use crate::config::{SyncMode, Tags};
use crate::core::judge::cascade;
use crate::core::judge::sites::Sites;
use crate::core::judge::standby_names::parse_names;
use crate::dcs::MemberRecord;
use crate::ids::MemberName;

/// What a restart of this standby would do to commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// Commits do not depend on this standby.
    Harmless,
    /// Another standby can confirm the commits, once the leader has changed `/sync`.
    Replaceable,
    /// Commits would wait, or be acknowledged on one disk.
    Harmful,
}

/// What a restart of this standby would do to commits.
pub fn absence(input: &SlotInput<'_>) -> Absence {
    let SlotInput {
        me, view, config, ..
    } = *input;
    let is_direct = |name: &MemberName, tags: &Tags| {
        cascade::source(view, name, tags).is_none_or(|source| {
            view.member(&source).is_none() || view.leader_name() == Some(&source)
        })
    };
    let others = view.members.iter().filter(|(name, entry)| {
        *name != me
            && view.leader_name() != Some(*name)
            && streams(&entry.record)
            && is_direct(name, &Tags(entry.record.tags.clone()))
    });
    if !config.is_synchronous() {
        // The owner's own list, which every member has in its configuration.
        let own = parse_names(&input.sample.synchronous_standby_names).unwrap_or_default();
        let counts = |name: &MemberName| own.names.iter().any(|n| n == "*" || name.same_standby(n));
        let left = others.filter(|(name, _)| counts(name)).count();
        return match counts(me) && left < usize::try_from(own.count).unwrap_or(usize::MAX) {
            true => Absence::Harmful,
            false => Absence::Harmless,
        };
    }
    let may_confirm = |tags: &Tags| !tags.nosync() && !tags.nofailover();
    let sites = (view.leader_name()).and_then(|leader| Sites::of(view, config, leader));
    let able: Vec<&MemberName> = others
        .filter(|(name, _)| sites.is_none_or(|sites| sites.may_count(name.as_str())))
        .filter(|(_, entry)| may_confirm(&Tags(entry.record.tags.clone())))
        .map(|(name, _)| name)
        .collect();
    let is_covered = able.iter().any(|name| view.sync.lists(name));
    let is_wanted =
        config.synchronous_node_count > 0 && may_confirm(input.tags) && is_direct(me, input.tags);
    let has_spares = config.synchronous_mode == SyncMode::On || sites.is_some();
    if !view.sync.lists(me) && (is_covered || !is_wanted) {
        Absence::Harmless
    } else if is_covered || (has_spares && !able.is_empty()) {
        Absence::Replaceable
    } else {
        Absence::Harmful
    }
}

fn streams(member: &MemberRecord) -> bool {
    // Patroni before 3.0.4 publishes this as the state.
    member.state.as_deref() == Some("streaming") || (member.is_running() && member.streams())
}
