//! Sites and the role `promoted`, as patronictl 5 shows them.

use super::usual;
use crate::ctl_support::Stage;

/// Puts gd-a, gd-b and gd-c into these sites, and gives the leader this role.
async fn place(stage: &Stage, sites: [&str; 3], role: &str) {
    let mut keys = stage.usual();
    let members = keys
        .iter_mut()
        .filter(|(key, _)| key.starts_with("members/"));
    for ((_, value), site) in members.zip(sites) {
        *value = value
            .replacen('{', &format!(r#"{{"site":"{site}","#), 1)
            .replace("primary", role);
    }
    stage.put(&keys).await;
}

#[tokio::test]
async fn list_has_a_column_for_the_site_only_if_there_are_several() {
    let stage = usual().await;
    let list = |args: &[&str]| stage.gardenctl(&[&["list"], args].concat(), "").stdout;
    place(&stage, ["a", "a", "a"], "primary").await;
    assert!(list(&[]).starts_with("+ Site: a, Cluster: demo ("));
    assert!(list(&["-f", "tsv"]).starts_with("Cluster\tMember\t"));
    place(&stage, ["a", "b", "a"], "primary").await;
    assert!(list(&[]).starts_with("+ Cluster: demo ("));
    let filtered = list(&["-f", "tsv", "--site", "b"]);
    let rows = Vec::from_iter(filtered.lines().skip(1));
    assert!(
        matches!(rows[..], [row] if row.starts_with("demo\tb\tgd-b\t")),
        "{filtered}"
    );
}

#[tokio::test]
async fn failover_offers_the_candidates_of_a_site_and_names_both_sites() {
    let stage = usual().await;
    place(&stage, ["a", "b", "a"], "primary").await;
    let outcome = stage.gardenctl(&["failover", "--site", "b"], "gd-b\nn\n");
    let question = "Are you sure you want to perform failover in cluster demo, demoting current leader gd-a in site a \
                    and switching to site b?";
    assert!(outcome.stdout.contains("Candidate ['gd-b']"), "{outcome:?}");
    assert!(outcome.stdout.contains(question), "{outcome:?}");
    let outcome = stage.gardenctl(&["failover", "--site", "z"], "");
    assert!(
        outcome
            .stderr
            .contains("Site z does not exist in cluster demo"),
        "{outcome:?}"
    );
    let both = stage.gardenctl(&["failover", "--site", "b", "--candidate", "gd-b"], "");
    assert_eq!(both.code, Some(2), "{both:?}");
}

#[tokio::test]
async fn a_promoted_member_is_the_leader_but_not_yet_the_primary() {
    let stage = usual().await;
    place(&stage, ["a", "a", "a"], "promoted").await;
    let status = r#"{"state": "running", "role": "replica", "timeline": 5}"#;
    stage.agents.answer("gd-a", "GET /patroni", 200, status);
    let list = stage.gardenctl(&["list", "-f", "tsv"], "").stdout;
    assert!(list.contains("\tPromoted\trunning\t"), "{list}");
    for (role, code) in [("leader", 0), ("primary", 1), ("standby-leader", 1)] {
        let outcome = stage.gardenctl(&["dsn", "-r", role], "");
        assert_eq!(outcome.code, Some(code), "{role}: {outcome:?}");
    }
}
