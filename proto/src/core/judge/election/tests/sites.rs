//! Tie-breaking between eligible candidates, including by site.

use super::*;
use crate::core::judge::protocol;
use crate::dcs::StatusRecord;

fn in_sites(sites: &[(&str, &str)]) -> Situation {
    situation(json!({}))
        .answer("B", 100)
        .answer("C", 100)
        .with(|s| {
            for (name, site) in sites {
                let member = s.view.members.get_mut(&MemberName::from(*name));
                member.expect("a member").record.site = Some((*site).into());
            }
        })
}

#[test]
fn the_best_candidate_is_ahead_then_synchronous_then_preferred_then_first() {
    let me = MemberName::from("A");
    let pick = |s: &Situation| best_candidate(&s.question(&me)).map(|n| n.to_string());
    let both = || situation(json!({})).answer("B", 5).answer("C", 5);
    assert_eq!(pick(&both()), Some("B".into()));
    assert_eq!(pick(&both().answer("C", 6)), Some("C".into()));
    let preferred = both().with(|s| s.status("C").tags = tags(json!({"failover_priority": 2})));
    assert_eq!(pick(&preferred), Some("C".into()));
    assert_eq!(pick(&situation(json!({}))), None);
}

#[test]
fn a_leader_hands_over_within_its_site_unless_another_member_has_more_wal() {
    let me = MemberName::from("A");
    let pick = |s: &Situation| best_candidate(&s.question(&me)).map(|n| n.to_string());
    let sites = || in_sites(&[("A", "west"), ("B", "east"), ("C", "west")]);
    assert_eq!(pick(&sites()).as_deref(), Some("C"));
    assert_eq!(pick(&in_sites(&[("C", "west")])).as_deref(), Some("B"));
    assert_eq!(pick(&sites().answer("B", 101)).as_deref(), Some("B"));
    let preferred = sites().with(|s| s.status("B").tags = tags(json!({"failover_priority": 2})));
    assert_eq!(pick(&preferred).as_deref(), Some("C"));
}

#[test]
fn a_member_leaves_the_lock_to_one_in_the_last_leaders_site() {
    let sites = || in_sites(&[("A", "west"), ("B", "east"), ("C", "west")]);
    let near = Verdict::PeerInLeadersSite { peer: "C".into() };
    assert_eq!(sites().ask("B", 100), near);
    assert_eq!(sites().ask("C", 100), Verdict::Best);
    assert_eq!(sites().ask("B", 101), Verdict::Best);
    let silent = sites().with(|s| s.answers.clear());
    assert_eq!(silent.ask("B", 100), Verdict::Best);
    // The leader has published no site.
    assert_eq!(in_sites(&[("C", "west")]).ask("B", 100), Verdict::Best);
}

#[test]
fn the_site_comes_before_the_priority() {
    let high = || tags(json!({"failover_priority": 2}));
    let sites = || in_sites(&[("A", "west"), ("B", "east"), ("C", "west")]);
    let as_b = sites().with(|s| s.tags = Tags(high()));
    let near = Verdict::PeerInLeadersSite { peer: "C".into() };
    assert_eq!(as_b.ask("B", 100), near);
    let as_c = sites().with(|s| s.status("B").tags = high());
    assert_eq!(as_c.ask("C", 100), Verdict::Best);
}

#[test]
fn status_names_the_site_of_a_leader_whose_key_is_gone() {
    let restarted = in_sites(&[("B", "east"), ("C", "west")]).with(|s| {
        s.view.members.remove(&MemberName::from("A"));
        s.view.status = StatusRecord::parse(r#"{"current_site": "west"}"#).expect("valid");
    });
    let near = Verdict::PeerInLeadersSite { peer: "C".into() };
    assert_eq!(restarted.ask("B", 100), near);
}

#[test]
fn a_site_that_has_lost_etcd_is_not_awaited() {
    let sites = in_sites(&[("A", "west"), ("B", "east"), ("C", "west")]).with(|s| {
        let member = s.view.members.get_mut(&MemberName::from("C"));
        member.expect("a member").record.capabilities = Some(protocol::capabilities());
    });
    assert_eq!(sites.ask("B", 100), Verdict::Best);
    let reaches = sites.with(|s| s.status("C").reaches_etcd = true);
    assert!(!reaches.ask("B", 100).is_yes());
}

/// Patroni steps down without naming a candidate.
#[test]
fn the_requested_site_wins_and_then_any_site_but_the_old_one() {
    for site in ["east", "north"] {
        let requested = in_sites(&[("A", "west"), ("B", "east"), ("C", "west")]).with(|s| {
            let request = json!({"leader": "A", "site": site}).to_string();
            s.view.failover = FailoverRecord::parse(&request, Revision(1)).expect("valid");
        });
        assert_eq!(requested.ask("B", 100), Verdict::Best);
        let leaves = Verdict::PeerInRequestedSite { peer: "B".into() };
        assert_eq!(requested.ask("C", 100), leaves);
        assert_eq!(requested.ask("C", 101), Verdict::Best);
    }
}

#[test]
fn a_member_that_has_just_given_the_lock_up_is_not_awaited_for_its_site() {
    let failed = in_sites(&[("A", "west"), ("B", "east"), ("C", "west")])
        .with(|s| s.config.synchronous_mode = SyncMode::Quorum)
        .sync("C", &["A", "B"], 1)
        .answer("A", 100);
    assert_eq!(failed.ask("B", 100), Verdict::Best);
}
