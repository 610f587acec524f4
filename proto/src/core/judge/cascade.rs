//! Interprets the tag `replicatefrom`. Streaming, slots and the choice of synchronous standbys all use this module, so
//! that they agree.

use crate::config::Tags;
use crate::dcs::ClusterView;
use crate::ids::MemberName;

/// The upstream named by the member's `replicatefrom` tag. `None` means the leader: the member has
/// no such tag, or it is one of several standbys that name each other in a circle, in which none of
/// them would ever get WAL.
pub fn source(view: &ClusterView, member: &MemberName, tags: &Tags) -> Option<MemberName> {
    let named = tags.replicatefrom()?;
    let next = |name: &MemberName| {
        let tags = Tags(view.member(name)?.tags.clone());
        let streams = view.leader_name() != Some(name) && !tags.nostream();
        tags.replicatefrom().filter(|_| streams)
    };
    let mut above = std::iter::successors(Some(named.clone()), next).take(view.members.len() + 1);
    (!above.any(|name| name == *member)).then_some(named)
}

/// The REST URLs of the Patroni members that would stream directly from `leader`.
pub fn patroni_followers<'v>(
    view: &'v ClusterView,
    leader: &MemberName,
) -> impl Iterator<Item = &'v str> {
    view.members.iter().filter_map(move |(name, entry)| {
        let (member, tags) = (&entry.record, Tags(entry.record.tags.clone()));
        let cascades =
            source(view, name, &tags).is_some_and(|it| it != *leader && view.member(&it).is_some());
        let follows = name != leader && !cascades && !tags.nostream();
        member
            .api_url
            .as_deref()
            .filter(|_| follows && member.capabilities.is_none())
    })
}
