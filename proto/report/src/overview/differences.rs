//! What would be different if a standby led. `doctor`, the status page, `switchover` and `roll` ask; no election does.

use super::Facts;
use crate::rest::MemberReport;
use crate::rest::member::Slot;
use crate::rest::profile::{Profile, Setting};
use proto::config::Tags;
use proto::core::judge::slots::Owner;
use proto::ids::MemberName;
use std::collections::{BTreeMap, BTreeSet};

/// These may differ with the size of the machine, so only `ALTER SYSTEM` makes them worth reporting.
const SIZING: [&str; 10] = [
    "_buffers",
    "work_mem",
    "effective_",
    "_workers",
    "_page_cost",
    "huge_page",
    "_wal_size",
    "max_slot_wal_keep_size",
    "max_stack_depth",
    "max_files_",
];

/// The kind of a difference, the most harmful first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Archiving ends, or queries fail or return wrong results.
    Defect,
    /// A logical slot lacks the copy that it should have, so its consumer would skip changes.
    MissingCopy,
    /// A logical slot is not configured to survive a change of leader.
    LocalSlot,
    /// A setting, access rule or certificate differs, perhaps on purpose.
    Setting,
    /// Some databases were not examined, so a defect may be unknown.
    Unchecked,
}

/// One consequence of making a standby the leader.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Difference {
    /// How much harm it does.
    pub kind: Kind,
    /// A sentence with the standby's name and with advice, without a final full stop.
    pub text: String,
}

/// The differences of all standbys that may be promoted.
pub fn all(facts: &Facts) -> Vec<Difference> {
    let able = facts
        .standbys()
        .filter(|(_, record)| !Tags(record.tags.clone()).nofailover());
    able.flat_map(|(name, _)| if_it_led(facts, name)).collect()
}

/// The differences between this standby and the leader, the most harmful first, as far as both have reported.
pub fn if_it_led(facts: &Facts, name: &MemberName) -> Vec<Difference> {
    let Some(leader) = facts.leader() else {
        return Vec::new();
    };
    let mut found = slots(facts, leader, name).unwrap_or_default();
    found.extend(
        facts
            .profiles
            .get(name)
            .and_then(|then| compare(facts, name, then))
            .into_iter()
            .flatten(),
    );
    found.extend(older_release(facts, facts, name));
    let unchecked = super::proxies::lacking(facts, name).filter(|lack| lack.is_certain);
    found.extend(unchecked.map(|lack| Difference {
        kind: Kind::Defect,
        text: format!("if {name} led, {}. {}", lack.effect, super::proxies::ADVICE),
    }));
    found.sort();
    found
}

/// The differences between the leader of a standby cluster and the primary; `None` unless both have reported.
pub fn if_the_site_led(source: &Facts, target: &Facts) -> Option<Vec<Difference>> {
    let name = target.leader()?;
    let mut found = compare(source, name, target.profiles.get(name)?)?;
    found.extend(older_release(source, target, name));
    if proto::core::judge::damage::is_damaged(&target.view, name) {
        found.push(Difference {
            kind: Kind::Defect,
            text: format!("if {name} led, queries would fail on its damaged pages"),
        });
    }
    Some(found)
}

/// Reports that `name`, a member of `own`, has not even installed the release that the leader of `source` runs.
fn older_release(source: &Facts, own: &Facts, name: &MemberName) -> Option<Difference> {
    let running = |report: &MemberReport| report.status("server_version")?.as_u64();
    let (now, report) = (
        running(source.report(source.leader()?)?)?,
        own.report(name)?,
    );
    let then = report.newer_postgres.map(u64::from).or(running(report))?;
    let [old, new] = [then, now].map(|number| format!("{}.{}", number / 10_000, number % 10_000));
    (then < now).then(|| Difference {
        kind: Kind::Setting,
        text: format!(
            "if {name} led, PostgreSQL would go back from {new} to {old}, and lose its fixes. Upgrade the packages there, \
             and run `gardenctl roll`"
        ),
    })
}

/// Compares the profile of `name` with that of the leader.
fn compare(facts: &Facts, name: &MemberName, then: &Profile) -> Option<Vec<Difference>> {
    let leader = facts.leader()?;
    let now = facts.profiles.get(leader)?;
    let mut found = Vec::new();
    let mut add = |kind, text: String| {
        found.push(Difference {
            kind,
            text: format!("if {name} led, {text}"),
        })
    };
    let is_pending = |profile: &Profile| {
        profile
            .settings
            .get("archive_mode")
            .is_some_and(|mode| mode.pending)
    };
    if now.archives && !then.archives && !is_pending(now) && !is_pending(then) {
        add(
            Kind::Defect,
            String::from(
                "no WAL would be archived. Set archive_mode and archive_command for all members with `gardenctl edit-config`",
            ),
        );
    }
    for defect in then.defects.difference(&now.defects) {
        add(Kind::Defect, defect.clone());
    }
    if then.unchecked_databases > 0 {
        let count = then.unchecked_databases;
        add(
            Kind::Unchecked,
            format!(
                "a library or collation might be missing: {count} of the databases were not checked"
            ),
        );
    }
    let others = [
        settings(now, then),
        access_rules(leader, now, then),
        certificate(facts, now, then),
    ];
    for text in others.into_iter().flatten() {
        add(Kind::Setting, text);
    }
    Some(found)
}

/// What every change of leader would cost now, whoever takes over.
pub fn of_any_change(facts: &Facts) -> Vec<String> {
    let Some(leader) = facts.leader() else {
        return Vec::new();
    };
    let tables = facts
        .profiles
        .get(leader)
        .map(|profile| &profile.unlogged_tables)
        .filter(|tables| !tables.is_empty());
    let tables = tables.map(|tables| {
        format!(
            "unlogged tables are empty on the new leader: {}",
            some_of(tables.iter())
        )
    });
    let limit = facts.config.native.unarchived_wal_max_mb;
    let archive = facts
        .report(leader)
        .filter(|_| !facts.repository_fails(leader))
        .and_then(|report| report.archiving.as_deref());
    let archive = archive.map(|trouble| {
        format!("{trouble}. The members keep up to {limit} MB of that WAL, and archive it later")
    });
    tables.into_iter().chain(archive).collect()
}

fn some_of(names: impl Iterator<Item = impl ToString>) -> String {
    const SHOWN: usize = 8;
    let mut names: Vec<String> = names.map(|name| name.to_string()).collect();
    let more = if names.len() > SHOWN {
        " and others"
    } else {
        ""
    };
    names.truncate(SHOWN);
    names.join(", ") + more
}

/// The logical slots of a primary that are neither copied nor ignored.
pub fn unmanaged_slots(facts: &Facts) -> Vec<String> {
    let leader = facts
        .leader()
        .filter(|_| facts.config.standby_cluster.is_none());
    let slots = leader.and_then(|leader| facts.report(leader)?.slots.clone());
    let slots = slots.into_iter().flatten();
    slots
        .filter(|slot| slot.logical && slot.is_usable() && slot.belongs_to(Owner::Unknown))
        .map(|slot| slot.name)
        .collect()
}

fn slots(facts: &Facts, leader: &MemberName, name: &MemberName) -> Option<Vec<Difference>> {
    let mut slots = facts.report(leader)?.slots.clone()?;
    let copies = facts.report(name)?.slots.as_ref()?;
    // An undeclared slot of the same name is left from an earlier leadership, and would repeat changes.
    let is_copied = |slot: &Slot| {
        copies.iter().any(|copy| {
            copy.name == slot.name && copy.is_usable() && !copy.belongs_to(Owner::Unknown)
        })
    };
    slots.retain(|slot| slot.logical && slot.is_usable() && !is_copied(slot));
    let difference = |slot: Slot| {
        let advice = match (slot.failover, slot.belongs_to(Owner::Cluster)) {
            (true, _) => String::from(
                "see PostgreSQL's log there. It completes a copy only after the consumer has advanced, and makes none with replicatefrom, or if you have switched off sync_replication_slots or hot_standby_feedback",
            ),
            (false, true) => format!(
                "see the agent's log there. The last synchronous standby takes its copy only with `gardenctl restart CLUSTER {name}`. Patroni and version 0.5.0 copy only what is in slots"
            ),
            (false, false) => {
                let text = format!(
                    "if {name} led, the logical slot {} would be gone. Remove it from ignore_slots, or add it to slots, with `gardenctl edit-config`",
                    slot.name
                );
                return Difference {
                    kind: Kind::LocalSlot,
                    text,
                };
            }
        };
        let text = format!(
            "{} is not on {name} yet, so a failover to that member would lose it. If this lasts, {advice}",
            slot.name
        );
        Difference {
            kind: Kind::MissingCopy,
            text,
        }
    };
    Some(slots.into_iter().map(difference).collect())
}

/// The settings of `own`, with an empty value for each custom parameter that only `other` has.
fn with_custom(own: &Profile, other: &Profile) -> BTreeMap<String, Setting> {
    let mut settings = own.settings.clone();
    if let (Some(ours), Some(theirs)) = (&own.custom_settings, &other.custom_settings) {
        // Where its library is loaded, a parameter has another form.
        let is_custom = |name: &&String| {
            !own.settings.contains_key(*name) && !other.settings.contains_key(*name)
        };
        for name in ours.keys().chain(theirs.keys()).filter(is_custom) {
            settings.insert(name.clone(), ours.get(name).cloned().unwrap_or_default());
        }
    }
    settings
}

fn settings(now: &Profile, then: &Profile) -> Option<String> {
    let (before, after) = (with_custom(now, then), with_custom(then, now));
    let mut altered = false;
    let change = |(name, old): (&String, &Setting)| {
        let new = after
            .get(name)
            .filter(|new| new.value != old.value && !new.pending && !old.pending)?;
        let by_hand = old.altered || new.altered;
        let is_reported = name.starts_with("archive_") && now.archives && !then.archives;
        if is_reported || (!by_hand && SIZING.iter().any(|part| name.contains(part))) {
            return None;
        }
        altered |= by_hand;
        Some(
            match old.value.starts_with('#') || new.value.starts_with('#') {
                true => name.clone(),
                false => format!("{name} ({} instead of {})", new.value, old.value),
            },
        )
    };
    let changes =
        Some(some_of(before.iter().filter_map(change))).filter(|changes| !changes.is_empty())?;
    let advice = match altered {
        true => {
            "ALTER SYSTEM is not replicated: use ALTER SYSTEM RESET, and `gardenctl edit-config`"
        }
        false => {
            "Unless that is intended, move them from the members' files to `gardenctl edit-config`"
        }
    };
    Some(format!("these settings would change: {changes}. {advice}"))
}

fn access_rules(leader: &MemberName, now: &Profile, then: &Profile) -> Option<String> {
    let digests = |profile: &Profile| {
        profile
            .access_rules
            .iter()
            .map(|(_, digest)| digest.clone())
            .collect::<Vec<_>>()
    };
    let (old, new) = (digests(now), digests(then));
    let only_in = |one: &Profile, other: &[String]| {
        some_of(
            one.access_rules
                .iter()
                .filter(|(_, digest)| !other.contains(digest))
                .map(|(line, _)| line),
        )
    };
    let how = match (only_in(now, &new).as_str(), only_in(then, &old).as_str()) {
        _ if old == new => return None,
        ("", "") => String::from("has its rules in another order"),
        ("", own) => format!("has more rules (line {own})"),
        (lacking, _) => format!("lacks rules of {leader} (line {lacking} there)"),
    };
    Some(format!(
        "logins would be judged differently, because its pg_hba.conf {how}. Give all members the same rules"
    ))
}

/// Reports missing names that are not those of a single host, and so are probably used by applications.
fn certificate(facts: &Facts, now: &Profile, then: &Profile) -> Option<String> {
    let hosts: BTreeSet<String> = facts
        .members()
        .filter_map(|(_, record)| {
            Some(crate::rest::cluster::host_and_port(record.conn_url.as_deref()?)?.0)
        })
        .collect();
    let is_shared = |name: &&String| {
        let is_own = hosts.contains(*name)
            || facts
                .members()
                .any(|(member, _)| name.split('.').next() == Some(member.as_str()));
        let holders = facts
            .profiles
            .values()
            .filter(|profile| profile.certificate_names.contains(*name));
        !is_own && (facts.profiles.len() == 2 || holders.count() > 1)
    };
    let lacking = now.certificate_names.difference(&then.certificate_names);
    let lacking = some_of(
        without_former_hosts(facts, &hosts, lacking.filter(is_shared).collect()).into_iter(),
    );
    (!lacking.is_empty() && !then.certificate_names.is_empty()).then(|| {
        format!(
            "clients that verify {lacking} would be refused. Renew its certificate with that name"
        )
    })
}

/// Removes the names of forgotten members, which older certificates still list. etcd does not keep their hosts, so these
/// are the addresses, if there is one for each such member, and the names that differ from a present host only in digits.
/// The worst case: an address that applications have taken over goes unchecked.
fn without_former_hosts<'n>(
    facts: &Facts,
    hosts: &BTreeSet<String>,
    mut names: Vec<&'n String>,
) -> Vec<&'n String> {
    let is_address = |name: &str| name.parse::<core::net::IpAddr>().is_ok();
    let alike = |one: &str, other: &str| {
        let stem = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "");
        !is_address(one) && stem(one) == stem(other)
    };
    let was_member = |name: &str| facts.view.forgotten.contains_key(&MemberName::from(name));
    if !names.iter().any(|name| was_member(name)) {
        return names;
    }
    let count = |test: &dyn Fn(&str) -> bool| names.iter().filter(|name| test(name)).count();
    let are_theirs =
        hosts.iter().any(|host| is_address(host)) && count(&is_address) == count(&was_member);
    names.retain(|name| match is_address(name) {
        true => !are_theirs,
        false => !was_member(name) && !hosts.iter().any(|host| alike(name, host)),
    });
    names
}
