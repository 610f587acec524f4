//! Translates between member names and the standby names that PostgreSQL shows.
//!
//! A standby identifies itself by `application_name`, of which the server keeps only 63 bytes of printable ASCII. The
//! rules use member names, so names are translated here in both directions.

use super::standby_names::{parse_names, render_names};
use crate::config::{ClusterConfig, PermanentSlot};
use crate::core::seen::SqlSample;
use crate::dcs::ClusterView;
use crate::ids::MemberName;
use std::collections::BTreeMap;

/// Converts the member names in a `synchronous_standby_names` value to the form that this major version expects.
pub fn for_server(names: &str, major: u32) -> String {
    translated(names, |name| {
        Some(MemberName::new(name).standby_name(major))
    })
}

/// Replaces the names in a `synchronous_standby_names` value. The text is returned unchanged if no name changes.
fn translated(text: &str, other: impl Fn(&str) -> Option<String>) -> String {
    let Some(parsed) = parse_names(text) else {
        return text.to_owned();
    };
    let names: Vec<String> = parsed
        .names
        .iter()
        .map(|name| other(name).unwrap_or_else(|| name.clone()))
        .collect();
    if names == parsed.names {
        return text.to_owned();
    }
    render_names(&names, parsed.count, parsed.form)
}

/// Replaces the standby names in a sample with member names. An ambiguous name is made to match no member, so that a
/// commit is never attributed to the wrong standby.
pub fn from_server(sample: &mut SqlSample, view: &ClusterView) {
    let major = sample.server_version / 10_000;
    let named = |same: &dyn Fn(&MemberName) -> bool| {
        let all: Vec<&str> = view
            .members
            .keys()
            .filter(|name| same(name))
            .map(MemberName::as_str)
            .collect();
        match all.as_slice() {
            [] => None,
            [first, rest @ ..] if rest.iter().all(|name| name.eq_ignore_ascii_case(first)) => {
                Some((*first).to_owned())
            }
            several => Some(format!("one of {}", several.join(", "))),
        }
    };
    for sender in &mut sample.wal_senders {
        let shown = &sender.application_name;
        let same = |name: &MemberName| name.shown_name(major).eq_ignore_ascii_case(shown);
        if let Some(name) = named(&same).filter(|name| !name.eq_ignore_ascii_case(shown)) {
            sender.application_name = name;
        }
    }
    sample.synchronous_standby_names = translated(&sample.synchronous_standby_names, |shown| {
        let same = |name: &MemberName| name.standby_name(major).eq_ignore_ascii_case(shown);
        match named(&same) {
            Some(name) => (!name.eq_ignore_ascii_case(shown)).then_some(name),
            // Patroni writes the untranslated member name, which matches no connected standby.
            None => (view.members.keys())
                .any(|name| name.same_standby(shown))
                .then(|| format!("nobody: {shown}")),
        }
    });
}

/// One warning for each collision of slot names or standby names in this cluster.
pub fn clashes(view: &ClusterView, config: &ClusterConfig, major: u32) -> Vec<String> {
    let mut slots: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    let mut shown: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for name in view.members.keys() {
        slots
            .entry(name.slot_name())
            .or_default()
            .push(name.as_str());
        let at_server = name.shown_name(major).to_ascii_lowercase();
        shown.entry(at_server).or_default().push(name.as_str());
    }
    let mut sentences = Vec::new();
    for (slot, names) in slots.iter().filter(|_| config.use_slots) {
        if names.len() > 1 {
            let names = names.join(", ");
            sentences.push(format!(
                "Following cluster members share a replication slot name: {names} map to {slot}: only one of them \
                 can stream, so give the others other names"
            ));
        }
    }
    let differ = |names: &[&str]| {
        let first = names.first().copied().unwrap_or_default();
        names.iter().any(|name| !name.eq_ignore_ascii_case(first))
    };
    for (name, names) in shown.iter().filter(|(_, names)| differ(names)) {
        let names = names.join(", ");
        sentences.push(format!(
            "PostgreSQL shows the members {names} by one name, {name}: they cannot be synchronous standbys, so give \
             them names that differ in the first 63 letters and digits"
        ));
    }
    for (name, slot) in &config.slots {
        if let (PermanentSlot::Logical { .. }, Some(owner)) = (slot, slots.get(name)) {
            let owner = owner.join(", ");
            sentences.push(format!(
                "the permanent logical slot {name} is not made: the slot of the member {owner} has this name"
            ));
        }
    }
    sentences
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::seen::WalSender;
    use crate::dcs::{MemberEntry, MemberRecord};
    use crate::ids::{LeaseId, Revision};
    use serde_json::json;

    fn view(names: &[&str]) -> ClusterView {
        let mut view = ClusterView::default();
        for name in names {
            let entry = MemberEntry {
                record: MemberRecord::default(),
                lease: LeaseId(1),
                modified: Revision(1),
            };
            view.members.insert((*name).into(), entry);
        }
        view
    }

    fn sample(major: u32, senders: &[&str], names: &str) -> SqlSample {
        SqlSample {
            server_version: major * 10_000,
            synchronous_standby_names: names.to_owned(),
            wal_senders: senders
                .iter()
                .map(|name| WalSender {
                    application_name: (*name).to_owned(),
                    ..WalSender::default()
                })
                .collect(),
            ..SqlSample::default()
        }
    }

    #[test]
    fn members_are_found_by_the_names_that_a_server_shows() {
        let long = "x".repeat(70);
        let view = view(&["node-1", "münchen-2", &long]);
        let cut = "x".repeat(63);
        for (major, munich) in [(15, "m??nchen-2"), (16, r"m\xc3\xbcnchen-2")] {
            let members = render_names(
                &["münchen-2".into(), long.clone(), "node-1".into()],
                1,
                crate::core::judge::standby_names::Form::Any,
            );
            let told = for_server(&members, major);
            assert!(told.contains(munich) && told.contains(&cut) && !told.contains(&long));
            let mut sample = sample(major, &["NODE-1", munich, &cut, "other"], &told);
            from_server(&mut sample, &view);
            let found: Vec<&str> = sample
                .wal_senders
                .iter()
                .map(|s| s.application_name.as_str())
                .collect();
            assert_eq!(found, ["NODE-1", "münchen-2", long.as_str(), "other"]);
            assert_eq!(sample.synchronous_standby_names, members);
        }
    }

    #[test]
    fn an_untranslated_standby_name_matches_no_member() {
        let mut sample = sample(15, &[], "\"münchen\"");
        from_server(&mut sample, &view(&["münchen"]));
        let names = parse_names(&sample.synchronous_standby_names).expect("a list");
        assert_eq!(names.names, ["nobody: münchen"]);
    }

    #[test]
    fn ordinary_names_and_texts_stay_as_they_are() {
        let view = view(&["a", "b"]);
        for text in ["", "a", "FIRST 1 (a, b)", "2 (b,a)", "*", "not; a list"] {
            assert_eq!(for_server(text, 15), text);
            let mut sample = sample(15, &["a"], text);
            from_server(&mut sample, &view);
            assert_eq!(sample.synchronous_standby_names, text);
        }
    }

    #[test]
    fn an_ambiguous_standby_name_matches_no_member() {
        let view = view(&["münchen", "mönchen", "m??nchen"]);
        let mut before = sample(15, &["m??nchen"], "");
        from_server(&mut before, &view);
        let name = &before.wal_senders[0].application_name;
        assert!(view.members.keys().all(|member| !member.same_standby(name)));
        let mut after = sample(16, &[r"m\xc3\xb6nchen"], "");
        from_server(&mut after, &view);
        assert_eq!(after.wal_senders[0].application_name, "mönchen");
    }

    #[test]
    fn colliding_names_are_reported() {
        let config = |slots| {
            let document = json!({ "slots": slots });
            ClusterConfig::parse(document.as_object().expect("an object"))
        };
        let none = config(json!({}));
        assert!(clashes(&view(&["node-9", "node-8"]), &none, 15).is_empty());
        let slots = clashes(&view(&["node-9", "node_9"]), &none, 15);
        assert_eq!(slots.len(), 1, "{slots:?}");
        assert!(slots[0].starts_with(
            "Following cluster members share a replication slot name: node-9, node_9 map to node_9"
        ));
        let shown = view(&["münchen", "mönchen"]);
        assert_eq!(clashes(&shown, &none, 15).len(), 1);
        assert!(clashes(&shown, &none, 16).is_empty());
        let logical = config(json!({"node_9": {"database": "db", "plugin": "p"}}));
        let logical = clashes(&view(&["node-9"]), &logical, 15);
        assert!(logical[0].contains("logical slot node_9"), "{logical:?}");
    }
}
