//! Finds out why commits wait for standbys.

use super::facts::is_streaming;
use super::{EtcdState, Facts};
use proto::core::judge::sites::{Sites, applies_setting};
use proto::dcs::MemberRecord;

/// Why commits wait for standbys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Too few stream for strict mode.
    TooFew,
    /// None streams outside the leader's site.
    NoneRemote,
    /// None streams in the leader's site.
    NoneLocal,
    /// They confirm nothing.
    Silent,
}

/// Why commits hang, with that fact as a clause.
pub(super) fn shortage(facts: &Facts) -> Option<(Shortage, String)> {
    let lacking = no_wanted_standby(facts).or_else(|| too_few_standbys(facts));
    lacking.or_else(|| {
        let seconds = facts.report(facts.leader()?)?.commits_wait_seconds?;
        let fact = format!("commits have waited {seconds} s for the synchronous standbys");
        Some((Shortage::Silent, fact))
    })
}

fn no_wanted_standby(facts: &Facts) -> Option<(Shortage, String)> {
    let sites = Sites::of(&facts.view, &facts.config, facts.leader()?).filter(Sites::is_binding)?;
    let applies = (facts.leader_record())
        .is_some_and(|leader| leader.is_running() && applies_setting(leader));
    let confirms = facts.standbys().any(|(name, record)| {
        sites.is_wanted(name.as_str()) && facts.view.sync.lists(name) && is_streaming(record)
    });
    (applies && !confirms && facts.etcd != EtcdState::Unavailable).then(|| {
        let (shortage, setting, place) = match sites.setting().wants_local() {
            true => (Shortage::NoneLocal, "local_only", "in"),
            false => (Shortage::NoneRemote, "remote_only", "outside"),
        };
        let home = sites.home.map_or_else(|| String::from("the leader's site"), |home| format!("site {home}"));
        let fact = format!(
            "commits wait, because synchronous_cross_site is {setting} in strict mode, and no synchronous standby {place} {home} is streaming"
        );
        (shortage, fact)
    })
}

fn too_few_standbys(facts: &Facts) -> Option<(Shortage, String)> {
    let (sync, config) = (&facts.view.sync, &facts.config);
    let strict = config.synchronous_mode_strict && config.is_synchronous();
    let leader_runs = facts.leader_record().is_some_and(MemberRecord::is_running);
    if !strict || !leader_runs || facts.etcd == EtcdState::Unavailable {
        return None;
    }
    let streams = |standby: &&String| {
        facts
            .standbys()
            .any(|(name, record)| name.same_standby(standby) && is_streaming(record))
    };
    let spare = usize::try_from(sync.quorum).unwrap_or(usize::MAX);
    let needed = sync.standbys.len().saturating_sub(spare).max(1);
    (sync.standbys.iter().filter(streams).count() < needed).then(|| {
        let whose = match config.unset.strict {
            true => " (the default once three members have joined)",
            false => "",
        };
        let fact = format!("commits wait, because synchronous_mode_strict is on{whose} and too few synchronous standbys are streaming");
        (Shortage::TooFew, fact)
    })
}
