//! Checks of the configuration file and of the keys in etcd.

use super::Patient;
use super::evidence::Evidence;
use super::notes::{Concern, Notes};
use crate::keys::edit::slips;
use garden_report::cluster_table::identity;
use garden_report::diagnosis::{Check, Origin};
use proto::core::judge::failsafe;
use proto::dcs::{ConfigRecord, Initialize};
use std::collections::BTreeMap;

/// Reports the warnings about the configuration file.
pub fn configuration(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::LocalConfiguration;
    for note in &patient.notes {
        notes.warn(CHECK, note.clone());
    }
    notes.else_pass(CHECK, Evidence::first_hand(), "every key is known");
}

/// Reports etcd keys whose values cannot be parsed.
pub fn records(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Records;
    let view = &patient.cluster.view;
    for garbled in &view.garbled {
        // The cluster cannot operate without these two keys. Other unreadable keys are treated as absent.
        let stops = matches!(garbled.key.as_str(), "record" | "config");
        let level = if stops { Concern::Fail } else { Concern::Warn };
        let text = format!(
            "/{}: {}. Correct or delete this key with etcdctl",
            garbled.key, garbled.problem
        );
        notes.add(CHECK, level, text);
    }
    let count = patient.cluster.snapshot.entries.len();
    notes.else_pass(
        CHECK,
        patient.keys(),
        format!("{count} keys at revision {}, all readable", view.revision),
    );
}

/// Reports missing members whose consent the leader would need to stay primary during an etcd outage (failsafe mode).
pub fn member_list(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::MemberList;
    let parked = patient.cluster.parked();
    for name in failsafe::missing(&patient.cluster.view, &patient.cluster.config) {
        if parked.contains(&name) {
            let text = format!("{name} is parked, so an outage of etcd would stop the primary");
            notes.warn(CHECK, text).of(&name).from(Origin::Work);
            continue;
        }
        notes.warn(
            CHECK,
            format!(
                "{name} is missing, so an outage of etcd would stop the primary. Start its agent, or run `gardenctl \
                 forget {name}` if its PostgreSQL is stopped and will not return"
            ),
        ).of(&name);
    }
    notes.else_pass(
        CHECK,
        patient.keys().and(patient.statuses().evidence),
        "no missing member would stop the primary in an outage of etcd",
    );
}

/// Checks the system identifier in `/initialize`.
pub fn identifier(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Identifier;
    let (concern, text) = match &patient.cluster.view.initialize {
        Some(Initialize::System(id)) => return notes.pass(CHECK, patient.keys(), id.to_string()),
        None if patient.cluster.etcd_away.is_some() => (Concern::Unchecked, "not checked, because etcd does not answer".into()),
        Some(Initialize::Bootstrapping(_)) => (
            Concern::Warn,
            "the cluster is being created. If this lasts, see the log of the bootstrapping member".into(),
        ),
        Some(Initialize::Invalid(_)) => {
            let text = identity(&patient.cluster.snapshot);
            (Concern::Fail, format!("/initialize in etcd has {text:?} instead of a number: write the system identifier that pg_controldata shows"))
        }
        None => (
            Concern::Fail,
            "the cluster has not been created, or etcd has forgotten it: `gardenctl explain` says what to do".into(),
        ),
    };
    notes.add(CHECK, concern, text);
}

/// Reports invalid or ineffective settings in the dynamic configuration.
pub fn dynamic(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Dynamic;
    let cluster = patient.cluster;
    if cluster.view.config == ConfigRecord::Absent && cluster.etcd_away.is_none() {
        notes.warn(
            CHECK,
            "/config is missing in etcd, so the defaults are in force. The leader writes the key when it has started",
        );
    }
    let document = cluster.complete_config();
    let refused = super::refused_settings::check(patient, notes);
    let mut slips = document.map(slips).unwrap_or_default();
    slips.retain(|slip| !refused.contains(slip));
    for slip in slips {
        notes.warn(
            CHECK,
            format!("{slip}. `gardenctl edit-config` corrects it"),
        );
    }
    for (parameter, members) in left_out(patient) {
        notes.warn(
            CHECK,
            format!(
                "PostgreSQL of {} does not take the parameter {parameter}, so it is left out: correct its name or its \
                 value with `gardenctl edit-config`, or in postgresql.parameters of patroni.yml",
                members.join(", ")
            ),
        );
    }
    let timing = cluster.config.timing;
    let lease = match cluster.config.native.record_lease {
        true => format!(
            "; without Patroni members the usual lease is {} s",
            cluster.config.native.lease_ms as f64 / 1e3
        ),
        false => String::new(),
    };
    notes.else_pass(
        CHECK,
        patient
            .keys()
            .and(patient.reports().evidence.of_current_agents()),
        format!(
            "ttl {} s, loop_wait {} s, retry_timeout {} s{lease}",
            timing.ttl().as_secs(),
            timing.loop_wait().as_secs(),
            timing.retry_timeout().as_secs()
        ),
    );
}

/// The configured parameters that PostgreSQL has rejected, each with the members that report it.
fn left_out<'p>(patient: &'p Patient<'_>) -> BTreeMap<&'p str, Vec<&'p str>> {
    let mut found: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, report) in patient.reports().members {
        let invalid = report.invalid_values.as_deref().unwrap_or_default();
        let unknown = report.left_out.iter().flatten();
        for parameter in unknown.filter(|parameter| !invalid.contains(parameter)) {
            found.entry(parameter).or_default().push(name.as_str());
        }
    }
    found
}

/// Reports an unfinished site switchover, and an upgrade or a restore until its `--finish`.
pub fn procedure(patient: &Patient<'_>, notes: &mut Notes) {
    if let Some(text) = crate::access::site_notes::unfinished(patient.cluster) {
        notes.warn(Check::SiteSwitchover, text).from(Origin::Work);
    }
    if let Some((text, is_parked)) = crate::procedure::unfinished(patient.cluster) {
        let concern = if is_parked {
            Concern::Fail
        } else {
            Concern::Warn
        };
        notes
            .add(Check::Procedure, concern, text)
            .from(Origin::Work);
    }
}
