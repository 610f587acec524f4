//! `synchronous_cross_site`: which members are in another site than the leader, and whether commits reach one of them.
//!
//! A member without a `site` counts as local. For a leader without one, the setting has no effect.

use super::standby_names::{parse_names, placeholder, render_names};
use crate::config::{Choice, ClusterConfig, CrossSite, Tags};
use crate::dcs::ClusterView;
use crate::ids::{MemberName, STRICT_PLACEHOLDER};

/// The sites of a cluster, as its leader sees them.
#[derive(Clone, Copy, Debug)]
pub struct Sites<'a> {
    view: &'a ClusterView,
    config: &'a ClusterConfig,
    /// The leader's site.
    pub home: &'a str,
}

impl<'a> Sites<'a> {
    /// `None` if sites do not matter for the commits of this leader.
    pub fn of(
        view: &'a ClusterView,
        config: &'a ClusterConfig,
        leader: &MemberName,
    ) -> Option<Self> {
        if config.synchronous_cross_site == CrossSite::Any || !config.is_synchronous() {
            return None;
        }
        let home = site_of(view, leader.as_str())?;
        Some(Self { view, config, home })
    }

    /// Whether the standby is known to be in another site.
    pub fn is_remote(&self, standby: &str) -> bool {
        site_of(self.view, standby).is_some_and(|site| site != self.home)
    }

    /// Whether the setting is `remote_only`.
    pub fn is_remote_only(&self) -> bool {
        self.config.synchronous_cross_site == CrossSite::RemoteOnly
    }

    /// Whether no commit may be acknowledged before another site has it.
    pub fn is_strict(&self) -> bool {
        self.is_remote_only() && self.config.synchronous_mode_strict
    }

    /// How many of these standbys a commit must wait for, so that one of them is remote.
    pub fn count_to_leave<'n>(&self, standbys: impl IntoIterator<Item = &'n String>) -> u32 {
        let local = standbys.into_iter().filter(|name| !self.is_remote(name));
        u32::try_from(local.count() + 1).unwrap_or(u32::MAX)
    }

    /// Whether these `synchronous_standby_names` let a commit be acknowledged that no other site has.
    pub fn stay_at_home(&self, names: &str) -> bool {
        let parsed = parse_names(names).unwrap_or_default();
        parsed.names != [STRICT_PLACEHOLDER] && parsed.count < self.count_to_leave(&parsed.names)
    }

    /// Guarantee S25: `names`, made as much stricter as strict `remote_only` requires. `/sync` stays true, because
    /// standbys that satisfy the result also satisfy `names`.
    pub fn confine(&self, names: &str) -> String {
        if !self.is_strict() || !self.stay_at_home(names) {
            return names.to_owned();
        }
        let parsed = parse_names(names).unwrap_or_default();
        match parsed.names.iter().any(|name| self.is_remote(name)) {
            true => render_names(
                &parsed.names,
                self.count_to_leave(&parsed.names),
                parsed.form,
            ),
            false => placeholder(),
        }
    }

    /// Whether the member becomes synchronous for a switchover to it, although it is in the leader's site.
    pub fn admits(&self, candidate: &MemberName) -> bool {
        let member = self.view.member(candidate);
        !self.is_remote(candidate.as_str())
            && member.is_some_and(|member| !Tags(member.tags.clone()).nosync())
    }

    /// The members of other sites that commits should wait for, also those that are absent.
    pub fn remote_standbys(&self) -> Vec<MemberName> {
        let excludes = |choice: &Choice| {
            *choice == Choice::NoSync || (*choice == Choice::NoFailover && !self.is_remote_only())
        };
        let members = super::defaults::joined::current(self.view).into_iter();
        members
            .filter(|(name, it)| self.is_remote(name.as_str()) && !it.choices.iter().any(excludes))
            .map(|(name, _)| name)
            .collect()
    }
}

/// The site that a member publishes, or had published when its key disappeared.
fn site_of<'v>(view: &'v ClusterView, member: &str) -> Option<&'v str> {
    let mut keys = view.members.iter();
    // A key that cannot be read has no address, and says nothing.
    match keys.find(|(name, key)| name.same_standby(member) && key.record.api_url.is_some()) {
        Some((_, key)) => key.record.site.as_deref(),
        None => {
            let mut joined = view.joined.as_ref()?.members.iter();
            let (_, known) = joined.find(|(name, _)| name.same_standby(member))?;
            known.site.as_deref()
        }
    }
}
