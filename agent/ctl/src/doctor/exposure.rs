//! Security checks: etcd without authentication, access rules that are not in force, and publicly readable passwords.

use super::Patient;
use super::notes::{Concern, Notes};
use crate::access::cluster::Cluster;
use garden_client::etcd::{EtcdClient, EtcdMember};
use garden_config::{ControlConfig, EtcdConfig};
use garden_report::diagnosis::Check;
use hyper::Uri;
use proto::dcs::Keyspace;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::JoinSet;

/// Timeout of the read without credentials.
const LIMIT: Duration = Duration::from_secs(1);

/// What a read without credentials has shown, unless it was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Open,
    /// The read has timed out, or could not be attempted.
    Unknown,
}

/// The non-loopback etcd addresses at which the cluster's keys can be read without a password or certificate. An
/// anonymous read is attempted, because configured credentials do not prove that etcd requires them.
pub async fn open_addresses(
    config: &ControlConfig,
    cluster: &Cluster,
    servers: &[EtcdMember],
) -> Vec<(Access, String)> {
    if cluster.etcd_away.is_some() {
        return Vec::new();
    }
    let advertised = servers.iter().flat_map(|server| &server.urls);
    let urls: BTreeSet<&String> = advertised.chain(&config.etcd.endpoints).collect();
    let mut attempts = JoinSet::new();
    for url in urls {
        let anonymous = EtcdConfig {
            endpoints: vec![url.clone()],
            use_proxies: true,
            cacert: config.etcd.cacert.clone(),
            ..EtcdConfig::default()
        };
        let (url, keyspace) = (
            url.clone(),
            Keyspace::new(&config.namespace, &cluster.scope),
        );
        attempts.spawn(async move {
            let etcd = match reachable_by_others(&url).await {
                Some(true) => EtcdClient::open(&anonymous, keyspace).ok(),
                Some(false) => return None,
                None => None,
            };
            let Some(etcd) = etcd else {
                return Some((Access::Unknown, url));
            };
            match etcd.may_read(LIMIT).await {
                Some(true) => Some((Access::Open, url)),
                Some(false) => None,
                None => Some((Access::Unknown, url)),
            }
        });
    }
    let mut open: Vec<_> = attempts.join_all().await.into_iter().flatten().collect();
    open.sort();
    open
}

/// Whether the URL resolves to an address other than loopback; `None` if the lookup fails.
async fn reachable_by_others(url: &str) -> Option<bool> {
    // etcd may advertise a Unix socket, which has no host to look up.
    if url.starts_with("unix") {
        return Some(false);
    }
    let url: Uri = url.parse().ok()?;
    let host = url.host()?.trim_start_matches('[').trim_end_matches(']');
    let mut addresses = garden_client::dns::lookup(host, 0)
        .await
        .ok()?
        .addresses
        .into_iter();
    Some(addresses.any(|address| !address.ip().to_canonical().is_loopback()))
}

/// Reports an etcd without authentication. Whoever can write `/config` can run commands on the members, for example
/// with `archive_command`.
pub fn etcd(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::EtcdAccess;
    let with = |wanted: Access| {
        let found = patient
            .open_etcd
            .iter()
            .filter(|(access, _)| *access == wanted);
        Vec::from_iter(found.map(|(_, url)| url.as_str())).join(", ")
    };
    let (open, unknown) = (with(Access::Open), with(Access::Unknown));
    if !open.is_empty() {
        let text = format!(
            "etcd at {open} needs neither a password nor a client certificate, so whoever reaches it can run commands on the \
             members. Start etcd with TLS and --client-cert-auth, or enable its authentication, and complete section etcd3"
        );
        notes.add(CHECK, patient.exposure(), text);
    } else if !unknown.is_empty() {
        let text = format!(
            "not checked at {unknown} (no response, or the address cannot be resolved or used)"
        );
        notes.add(CHECK, Concern::Unchecked, text);
    } else {
        let text = "no address other than loopback could be read without credentials";
        notes.pass(CHECK, patient.keys(), text);
    }
}

/// Reports dynamic settings that a member's file overrides. A parameter may differ on purpose; an access rule such as
/// `pg_hba` must not.
pub fn overrides(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Overrides;
    let mut found: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let reports = patient.reports();
    for (name, report) in reports.members {
        for key in report.overridden.iter().flatten() {
            found.entry(key).or_default().push(name.as_str());
        }
    }
    for (key, members) in found {
        let (level, advice) = match controls_access(key) {
            true => (patient.exposure(), "Remove"),
            false => (Concern::Warn, "Unless that is intended, remove"),
        };
        let text = format!(
            "{key} of the dynamic configuration is not in force on {}, whose own file has another value. {advice} the key \
             from the file and run `gardenctl reload {}`, or remove it from the dynamic configuration",
            members.join(", "),
            patient.cluster.scope
        );
        notes.add(CHECK, level, text);
    }
    notes.else_pass(
        CHECK,
        reports.evidence,
        "no member reports that its file overrides a shared setting",
    );
}

/// Reports access rules (`pg_hba`, `pg_ident`, `allowlist`) that a member ignores because they are invalid.
pub fn unread_rules(patient: &Patient<'_>, notes: &mut Notes) {
    let reports = patient.reports();
    for (name, report) in reports.members {
        for key in report.unread_rules.iter().flatten() {
            let text = format!(
                "{key} is not in force on {name}, because it is not a list with one entry in each item. Check that the \
                 entries are complete, write them as a list, and run `gardenctl reload {}`",
                patient.cluster.scope
            );
            notes.add(Check::AccessRules, patient.exposure(), text);
        }
    }
}

fn controls_access(key: &str) -> bool {
    let key = key.strip_prefix("postgresql.").unwrap_or(key);
    key.starts_with("pg_hba") || key.starts_with("pg_ident") || key == "parameters.ssl"
}

/// Credentials that were written into the dynamic configuration, where they have no effect.
pub fn shared_credentials(patient: &Patient<'_>, notes: &mut Notes) {
    let Some(document) = patient.cluster.view.config.document() else {
        return;
    };
    for (section, key) in [
        ("postgresql", "authentication"),
        ("restapi", "authentication"),
        ("ctl", "authentication"),
        ("etcd3", "password"),
        ("etcd", "password"),
    ] {
        let value = document.get(section).and_then(|section| section.get(key));
        if value.is_some_and(|value| !value.is_null()) {
            notes.warn(
                Check::Passwords,
                format!(
                    "{section}.{key} in the dynamic configuration has no effect, because credentials are read from each \
                     member's file only, and etcd shows it in plain text. Remove it with `gardenctl edit-config`, \
                     and change any password that it contains"
                ),
            );
        }
    }
}
