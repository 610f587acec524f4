//! The bundle of a later host. This host is its model, so it has the present passwords and the operator's changes.

use super::hba;
use super::plan::Plan;
use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::error::{CtlResult, says};
use crate::proxy::{HAPROXY_CFG, PGBOUNCER_INI};
use crate::setup::bundle::{Bundle, Etcd, FORMAT, set, set_etcd_hosts};
use crate::setup::host::{self, CERTS, CONFIG, ETC, SERVER_CERTIFICATE, TUNING};
use crate::setup::{authority, files, names, peers};
use garden_config::yaml;
use proto::dcs::hosts::Host;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

/// This host.
pub struct Model {
    /// Its name and address.
    pub me: Host,
    /// Its `patroni.yml`.
    config: Value,
    /// It has the certificates of `init` or `make-certs`.
    pub has_tls: bool,
}

impl Model {
    /// Reads this host's configuration.
    pub fn read() -> CtlResult<Self> {
        if !files::exists(CONFIG)? {
            return says(
                format!("there is no {CONFIG}"),
                "run this command on a remaining host of the cluster",
            );
        }
        let local = host::local_config()?;
        let mut config = yaml::from_str(&files::read(CONFIG)?)
            .or_else(|err| says(format!("{CONFIG}: {err}"), "correct it"))?;
        // After an upgrade, the file may still name the former version.
        for key in ["bin_dir", "data_dir"] {
            if let Some(path) = local
                .doc()
                .get("postgresql")
                .and_then(|section| section.get(key))
            {
                set(&mut config, "/postgresql", key, path.clone());
            }
        }
        let text = |pointer: &str| config.pointer(pointer).and_then(Value::as_str);
        let certificate = text("/restapi/certfile");
        if certificate.is_some_and(|file| file != SERVER_CERTIFICATE) {
            return says(
                format!(
                    "restapi.certfile is not {SERVER_CERTIFICATE}, so the new host's certificates cannot be made"
                ),
                "set up the new host with `gardenctl install`",
            );
        }
        Ok(Self {
            me: host::identity(&config)?,
            has_tls: certificate.is_some() || config.to_string().contains(CERTS),
            config,
        })
    }

    /// The bundle of the new host, still without its certificates.
    pub fn bundle(
        &self,
        session: &Session,
        cluster: &Cluster,
        plan: &Plan,
        site: Option<&str>,
    ) -> CtlResult<Bundle> {
        let (new, dynamic) = (&plan.new, json!(cluster.view.config.document()));
        let own_rules = self
            .config
            .pointer("/postgresql/pg_hba")
            .and_then(Value::as_array);
        if own_rules.is_some_and(|rules| hba::extended(rules, &self.me, new).len() > rules.len()) {
            return says(
                format!(
                    "postgresql.pg_hba in {CONFIG} does not admit {}",
                    new.address
                ),
                "nothing was changed. Add its rules on each host, or move that list to `gardenctl edit-config`",
            );
        }
        if self.config.get("site").is_some() && site.is_none() {
            return says(
                "the members have sites",
                "name that of the new host with --site",
            );
        }
        let mut config = moved(&self.config, new);
        if let Some(site) = site {
            set(&mut config, "", "site", site);
        }
        if plan.own_etcd {
            set_etcd_hosts(
                &mut config,
                &peers::client_hosts(&session.config().etcd.endpoints, &plan.peers),
            );
        }
        // `join` checks the repository in use, not the first one.
        let backup = dynamic.pointer("/garden/backup").cloned();
        set(
            &mut config,
            "/bootstrap/dcs/garden",
            "backup",
            backup.unwrap_or_else(|| json!({})),
        );
        Ok(Bundle {
            has_new_secrets: false,
            garden_bundle: FORMAT,
            host: new.clone(),
            origin: plan.lost.as_ref().map_or(String::from("added"), |lost| {
                format!("replaces {}", lost.name)
            }),
            hosts: plan.remaining.iter().chain([new]).cloned().collect(),
            etcd: if plan.own_etcd {
                Etcd::IfNeeded
            } else {
                Etcd::Elsewhere
            },
            haproxy: files::exists(HAPROXY_CFG)?,
            pgbouncer: files::exists(PGBOUNCER_INI)?,
            files: named_files(&format!("{config}{dynamic}"))?,
            certs: BTreeMap::new(),
            config,
        })
    }
}

/// The configuration with the name and the addresses of another host, and without this host's tags.
fn moved(config: &Value, new: &Host) -> Value {
    let mut config = config.clone();
    set(&mut config, "", "name", new.name.clone());
    if let Value::Object(document) = &mut config {
        document.shift_remove("tags");
    }
    let address = |host: &str| {
        let bare = host.trim().trim_matches(['[', ']']).parse::<IpAddr>();
        let is_anywhere = bare.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified());
        match is_anywhere || ["*", "", "localhost"].contains(&host.trim()) {
            true => host.to_owned(),
            false => new.in_url(),
        }
    };
    for section in ["restapi", "postgresql"] {
        for key in ["listen", "connect_address", "proxy_address"] {
            if let Some(Value::String(text)) = config.pointer_mut(&format!("/{section}/{key}")) {
                let (hosts, port) = text.split_at(
                    text.rfind(':')
                        .filter(|_| !text.ends_with(']'))
                        .unwrap_or(text.len()),
                );
                let mut hosts: Vec<String> = hosts.split(',').map(address).collect();
                hosts.dedup();
                *text = hosts.join(",") + port;
            }
        }
    }
    config
}

/// The files in `/etc/garden-agent` whose paths are in the text, other than those that each host has its own of.
fn named_files(text: &str) -> CtlResult<BTreeMap<String, String>> {
    let mut found = BTreeMap::new();
    for rest in text.split(&format!("{ETC}/")).skip(1) {
        let is_in_name = |c: char| c.is_ascii_alphanumeric() || "_.-/".contains(c);
        let name = rest.split(|c| !is_in_name(c)).next().unwrap_or_default();
        let path = Path::new(ETC).join(name);
        let is_own = [CONFIG, TUNING].map(Path::new).contains(&path.as_path())
            || name
                .strip_prefix("certs/")
                .is_some_and(|file| authority::FILES.contains(&file));
        if !is_own && path.is_file() && name.split('/').all(names::is_plain) {
            found.insert(name.to_owned(), files::read(path)?);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_new_host_gets_its_own_addresses_and_no_tags() {
        let config = json!({
            "name": "a", "tags": {"nofailover": true},
            "restapi": {"listen": "0.0.0.0:8008", "connect_address": "a.test:8008"},
            "postgresql": {"listen": "127.0.0.1,10.0.0.1:5432", "connect_address": "10.0.0.1"},
        });
        let new = names::new_hosts("d=10.0.0.4").expect("a host");
        let expected = json!({
            "name": "d",
            "restapi": {"listen": "0.0.0.0:8008", "connect_address": "10.0.0.4:8008"},
            "postgresql": {"listen": "127.0.0.1,10.0.0.4:5432", "connect_address": "10.0.0.4"},
        });
        assert_eq!(moved(&config, &new[0]), expected);
    }
}
