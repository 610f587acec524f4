//! `monitoring`: the configuration and the alert rules of Prometheus for one cluster.

use crate::access::session::Session;
use crate::args::{Group, Monitoring, Neighbour};
use crate::error::{CtlError, CtlResult, says};
use crate::output::console;
use crate::{say, sayn};
use garden_config::{CtlConfig, yaml};
use garden_report::metrics::targets::{Job, Roster, Target, groups};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;

const OF_AGENTS: &str = include_str!("../../../../deploy/monitoring/alerts.yml");
const OF_NEIGHBOURS: &str = include_str!("../../../../deploy/monitoring/alerts-stack.yml");

const DASHBOARDS: [(&str, &str); 2] = [
    (
        "garden-dashboard.json",
        include_str!("../../../../deploy/monitoring/dashboard.json"),
    ),
    (
        "garden-dashboard-stack.json",
        include_str!("../../../../deploy/monitoring/dashboard-stack.json"),
    ),
];

/// The rules are the same for all clusters.
const RULES_FILE: &str = "garden-alerts.yml";

/// The shortest `for` of a rule is about one such interval.
const SCRAPE_INTERVAL: &str = "10s";

/// Prints the configuration and the rules as two YAML documents, or writes them into a directory.
pub async fn monitoring(session: &Session, args: Monitoring) -> CtlResult<()> {
    let named = args.cluster_name.as_deref();
    let cluster = session.glance(named, Group { group: None }).await?;
    let (scope, ctl) = (&cluster.scope, &session.config().ctl);
    let mut roster = Roster::default();
    roster.update(&cluster.view, &cluster.config);
    let mut agents = roster.targets([]);
    agents.retain(|target| target.job == Job::Agent);
    if agents.is_empty() {
        return says(
            format!("cluster {scope} has no members"),
            "start the agents first; `gardenctl list` shows them",
        );
    }
    let is_secure = agents.iter().any(|agent| agent.scheme == "https");
    let authority = ctl.cacert.as_deref().filter(|_| is_secure && !ctl.insecure);
    let authority_file = format!("{scope}-ca.crt");
    let tls = tls_config(ctl, authority.map(|_| authority_file.as_str()));
    let document = configuration(scope, &agents, &tls, &args.without);
    let mut files = vec![
        (
            format!("{scope}-prometheus.yml"),
            yaml::to_string(&document),
        ),
        (RULES_FILE.to_owned(), rules()),
    ];
    let Some(directory) = &args.directory else {
        for (name, text) in files {
            say!("--- # {name}");
            sayn!("{text}");
        }
        if let Some(path) = authority {
            console::note(&format!(
                "copy {} to {authority_file} beside Prometheus' configuration",
                path.display()
            ));
        }
        return Ok(());
    };
    if let Some(path) = authority {
        files.push((authority_file, certificates(path)?));
    }
    files.extend(DASHBOARDS.map(|(name, text)| (name.to_owned(), text.to_owned())));
    write(directory, &files)
}

fn tls_config(ctl: &CtlConfig, authority_file: Option<&str>) -> Value {
    match authority_file {
        Some(file) => json!({ "ca_file": file }),
        None if ctl.insecure => json!({"insecure_skip_verify": true}),
        None => Value::Null,
    }
}

/// Every agent is asked for the targets. The agents are also static targets, so that they raise their alert if
/// Prometheus starts while all of them are down.
fn configuration(
    scope: &str,
    agents: &BTreeSet<Target>,
    tls: &Value,
    without: &[Neighbour],
) -> Value {
    let with_tls = |mut section: Value| {
        if !tls.is_null() {
            section["tls_config"] = tls.clone();
        }
        section
    };
    let source = |agent: &Target| {
        let url = format!("{}://{}/garden/targets", agent.scheme, agent.address);
        with_tls(json!({"url": url, "refresh_interval": "30s"}))
    };
    let mut job = with_tls(json!({
        "job_name": format!("garden-{scope}"),
        "scrape_interval": SCRAPE_INTERVAL,
        // The agents' series have the label `scope` already.
        "honor_labels": true,
        "static_configs": groups(scope, agents),
        "http_sd_configs": Vec::from_iter(agents.iter().map(source)),
    }));
    let dropped = |neighbour: &Neighbour| {
        let job = match neighbour {
            Neighbour::Etcd => Job::Etcd,
            Neighbour::Haproxy => Job::Haproxy,
        };
        json!({"action": "drop", "source_labels": ["job"], "regex": job.label()})
    };
    if !without.is_empty() {
        job["relabel_configs"] = without.iter().map(dropped).collect();
    }
    json!({"rule_files": [RULES_FILE], "scrape_configs": [job]})
}

/// The groups of both files, with their comments.
fn rules() -> String {
    let more = OF_NEIGHBOURS.split_once("\ngroups:\n");
    format!("{OF_AGENTS}{}", more.map_or("", |(_, groups)| groups))
}

/// The certificates of a PEM file. The copy is readable by all, so a key in the same file is left out.
fn certificates(path: &Path) -> CtlResult<String> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let bytes = std::fs::read(path).map_err(|source| CtlError::Io {
        what: format!("failed to read the authority {}", path.display()),
        source,
    })?;
    let text = String::from_utf8_lossy(&bytes);
    let bodies = text.split(BEGIN).skip(1);
    let bodies = bodies.filter_map(|rest| Some(rest.split_once(END)?.0));
    let found: String = bodies.map(|body| format!("{BEGIN}{body}{END}\n")).collect();
    if found.is_empty() {
        return says(
            format!("{} has no certificate", path.display()),
            "set ctl.cacert to the authority that has signed the agents' certificates",
        );
    }
    Ok(found)
}

fn write(directory: &Path, files: &[(String, String)]) -> CtlResult<()> {
    let failed = |path: &Path, source| CtlError::Io {
        what: format!("failed to write {}", path.display()),
        source,
    };
    std::fs::create_dir_all(directory).map_err(|source| failed(directory, source))?;
    for (name, text) in files {
        let path = directory.join(name);
        std::fs::write(&path, text).map_err(|source| failed(&path, source))?;
        say!("{}", path.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_printed_rules_are_all_groups_of_both_files() {
        let groups = |text: &str| {
            let document = yaml::from_str(text).expect("YAML");
            document["groups"].as_array().expect("groups").clone()
        };
        let both = [groups(OF_AGENTS), groups(OF_NEIGHBOURS)].concat();
        assert_eq!(groups(&rules()), both);
    }

    #[test]
    fn discovery_and_scrapes_both_verify_the_agents() {
        let agents = BTreeSet::from([Target {
            job: Job::Agent,
            scheme: "https",
            address: String::from("a:8008"),
        }]);
        let tls = json!({"ca_file": "x-ca.crt"});
        let document = configuration("x", &agents, &tls, &[Neighbour::Haproxy]);
        let job = &document["scrape_configs"][0];
        let source = &job["http_sd_configs"][0];
        assert_eq!(source["url"], "https://a:8008/garden/targets");
        assert_eq!((&job["tls_config"], &source["tls_config"]), (&tls, &tls));
        assert_eq!(job["relabel_configs"][0]["regex"], "haproxy");
    }

    #[test]
    fn a_key_beside_the_authority_is_not_copied() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let block = |kind: &str| format!("-----BEGIN {kind}-----\nQUJD\n-----END {kind}-----\n");
        let (key, certificate) = (block("PRIVATE KEY"), block("CERTIFICATE"));
        std::fs::write(&file, format!("\u{feff}{key}{certificate}{key}")).expect("written");
        assert_eq!(certificates(file.path()).expect("found"), certificate);
        std::fs::write(&file, key).expect("written");
        assert!(certificates(file.path()).is_err());
    }
}
