//! `synchronous_cross_site`: which standbys the setting *wants*, and whether commits reach one of them. Those are the
//! standbys in the leader's site under `prefer_local` and `local_only`, and otherwise those in other sites.
//!
//! A member without a `site` is never wanted. For a leader without one, the setting has no effect.

use super::standby_names::{Form, parse_names, placeholder, render_names};
use crate::config::{Choice, ClusterConfig, CrossSite, SyncMode, Tags};
use crate::dcs::{ClusterView, MemberRecord};
use crate::ids::{MemberName, STRICT_PLACEHOLDER};

/// The sites of a cluster, as its leader sees them.
#[derive(Clone, Copy, Debug)]
pub struct Sites<'a> {
    view: &'a ClusterView,
    config: &'a ClusterConfig,
    /// The leader's site; `None` while etcd has no word of the leader, as after a loss of its data.
    pub home: Option<&'a str>,
}

impl<'a> Sites<'a> {
    /// `None` if sites do not matter for the commits of this leader.
    pub fn of(
        view: &'a ClusterView,
        config: &'a ClusterConfig,
        leader: &MemberName,
    ) -> Option<Self> {
        let applies = match config.synchronous_cross_site {
            CrossSite::Any => false,
            // Quorum mode lists every standby, so their order changes nothing.
            CrossSite::Balanced => config.synchronous_mode == SyncMode::On,
            _ => config.is_synchronous(),
        };
        let sites = |home| Self { view, config, home };
        let found = match published(view, leader.as_str()) {
            Some(site) => site.map(|site| sites(Some(site))),
            // Guarantee S25: an unknown site is not a missing one, so no standby is wanted until the leader's key is back.
            None => Some(sites(None)).filter(Self::is_binding),
        };
        found.filter(|_| applies)
    }

    /// Whether the standby is known to be in another site.
    pub fn is_remote(&self, standby: &str) -> bool {
        self.site(standby)
            .zip(self.home)
            .is_some_and(|(site, home)| site != home)
    }

    /// Whether the standby is known to be in the leader's site.
    pub fn is_local(&self, standby: &str) -> bool {
        self.home.is_some() && self.site(standby) == self.home
    }

    /// The site of the standby, if it has one.
    pub fn site(&self, standby: &str) -> Option<&'a str> {
        site_of(self.view, standby)
    }

    /// The value of the setting.
    pub fn setting(&self) -> CrossSite {
        self.config.synchronous_cross_site
    }

    /// Whether the standby is in a site that commits should wait for.
    pub fn is_wanted(&self, standby: &str) -> bool {
        match self.setting().wants_local() {
            true => self.is_local(standby),
            false => self.is_remote(standby),
        }
    }

    /// Whether no other standby may fill in for the wanted ones.
    pub fn is_exclusive(&self) -> bool {
        matches!(self.setting(), CrossSite::RemoteOnly | CrossSite::LocalOnly)
    }

    /// Whether commits may wait for the standby at all, if only while the wanted ones are away.
    pub fn may_count(&self, standby: &str) -> bool {
        match self.setting() {
            _ if self.is_exclusive() => self.is_wanted(standby),
            // As in Patroni.
            CrossSite::PreferLocal => self.site(standby).is_some(),
            _ => true,
        }
    }

    /// Whether no commit may be acknowledged before a wanted standby has it.
    pub fn is_binding(&self) -> bool {
        self.is_exclusive() && self.config.synchronous_mode_strict
    }

    /// Whether no commit may be acknowledged before another site has it.
    pub fn is_strict(&self) -> bool {
        self.is_binding() && !self.setting().wants_local()
    }

    /// How many of these standbys a commit must wait for, so that one of them is remote.
    pub fn count_to_leave<'n>(&self, standbys: impl IntoIterator<Item = &'n String>) -> u32 {
        one_more_than(standbys.into_iter().filter(|name| !self.is_remote(name)))
    }

    /// How many of these standbys a commit must wait for, so that one of them is wanted.
    pub fn count_to_reach<'n>(&self, standbys: impl IntoIterator<Item = &'n String>) -> u32 {
        one_more_than(standbys.into_iter().filter(|name| !self.is_wanted(name)))
    }

    /// Whether these `synchronous_standby_names` let a commit be acknowledged that no wanted standby has.
    pub fn are_bypassed(&self, names: &str) -> bool {
        let parsed = parse_names(names).unwrap_or_default();
        parsed.names != [STRICT_PLACEHOLDER] && parsed.count < self.count_to_reach(&parsed.names)
    }

    /// Whether these `synchronous_standby_names` let a commit stay in the leader's site, against the setting.
    pub fn stay_at_home(&self, names: &str) -> bool {
        !self.setting().wants_local() && self.are_bypassed(names)
    }

    /// Guarantee S25: `names`, made as much stricter as strict `remote_only` or `local_only` requires. `/sync` stays
    /// true, because standbys that satisfy the result also satisfy `names`.
    pub fn confine(&self, names: &str) -> String {
        if !self.is_binding() || !self.are_bypassed(names) {
            return names.to_owned();
        }
        let parsed = parse_names(names).unwrap_or_default();
        match parsed.names.iter().any(|name| self.is_wanted(name)) {
            true => render_names(
                &parsed.names,
                self.count_to_reach(&parsed.names),
                parsed.form,
            ),
            // The count stays, so that it is never lower than what `/sync` says.
            false => render_names(&[placeholder()], parsed.count, Form::First),
        }
    }

    /// Whether the member becomes synchronous for a switchover to it, although it is not wanted.
    pub fn admits(&self, candidate: &MemberName) -> bool {
        let member = self.view.member(candidate);
        !self.is_wanted(candidate.as_str())
            && member.is_some_and(|member| !Tags(member.tags.clone()).nosync())
    }

    /// The members of other sites that commits could wait for, also those that are absent.
    pub fn remote_standbys(&self) -> Vec<MemberName> {
        self.members(|name| self.is_remote(name))
    }

    /// The standbys of `leader` that commits should wait for, also those that are absent.
    pub fn wanted_standbys(&self, leader: &MemberName) -> Vec<MemberName> {
        self.members(|name| self.is_wanted(name) && name != leader.as_str())
    }

    fn members(&self, counts: impl Fn(&str) -> bool) -> Vec<MemberName> {
        let excludes = |choice: &Choice| {
            *choice == Choice::NoSync || (*choice == Choice::NoFailover && !self.is_exclusive())
        };
        let members = super::defaults::joined::current(self.view).into_iter();
        members
            .filter(|(name, it)| counts(name.as_str()) && !it.choices.iter().any(excludes))
            .map(|(name, _)| name)
            .collect()
    }
}

fn one_more_than<T>(others: impl Iterator<Item = T>) -> u32 {
    u32::try_from(others.count() + 1).unwrap_or(u32::MAX)
}

/// Whether the member applies `synchronous_cross_site` while it leads. Patroni does so since version 5.
pub fn applies_setting(member: &MemberRecord) -> bool {
    if member.capabilities.is_some() {
        return super::defaults::joined::applies_defaults(member);
    }
    let major = member
        .version
        .as_deref()
        .and_then(|it| it.split('.').next());
    major.and_then(|major| major.parse::<u32>().ok()) >= Some(5)
}

fn site_of<'v>(view: &'v ClusterView, member: &str) -> Option<&'v str> {
    published(view, member).flatten()
}

/// The site that a member publishes, or had published when its key disappeared; `None` if etcd does not know the member.
fn published<'v>(view: &'v ClusterView, member: &str) -> Option<Option<&'v str>> {
    let mut keys = view.members.iter();
    // A key that cannot be read has no address, and says nothing.
    match keys.find(|(name, key)| name.same_standby(member) && key.record.api_url.is_some()) {
        Some((_, key)) => Some(key.record.site.as_deref()),
        None => {
            let mut joined = view.joined.as_ref()?.members.iter();
            let (_, known) = joined.find(|(name, _)| name.same_standby(member))?;
            Some(known.site.as_deref())
        }
    }
}
