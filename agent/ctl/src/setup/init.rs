//! `init`: makes the secrets of a new cluster, and a bundle for each host. It needs neither root nor a network.

use super::authority::{Authority, HOST_DAYS, Names, secret, server_names};
use super::bundle::{self, Bundle, Etcd, FORMAT, set};
use super::files::{self, Access};
use super::host::{CERTS, ETC, TUNING};
use super::{make_certs, names, peers};
use crate::args::Init;
use crate::error::{CtlResult, says};
use crate::{prose, proxy, say};
use garden_config::Location;
use garden_config::backup::{S3, Syntax};
use garden_config::notify::{EXPECTED_URL, is_url};
use proto::dcs::hosts::Host;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The file that records the arguments, by which a repetition is recognised.
const ARGUMENTS: &str = "init.json";

const PASSPHRASE: &str = "backup.passphrase";

/// What all hosts have in common.
struct Cluster<'a> {
    args: &'a Init,
    hosts: Vec<Host>,
    /// `garden.backup` in the dynamic configuration.
    backup: Value,
    /// `garden.backup` in each member's file.
    own_backup: Value,
    /// `garden.notify` in each member's file.
    notify: Map<String, Value>,
    files: BTreeMap<String, String>,
    superuser: String,
    replication: String,
    restapi: String,
    pooler: String,
}

/// Writes the directory. It appears at once or not at all.
pub fn init(args: &Init) -> CtlResult<()> {
    let cluster = Cluster::new(args)?;
    let also: Names = names::addresses(&args.also.join(","))?;
    let dir = args
        .dir
        .clone()
        .unwrap_or_else(|| PathBuf::from(&args.name));
    let dir = std::path::absolute(&dir).map_err(files::failed("use", &dir))?;
    let mut arguments = json!({
        "name": args.name, "hosts": cluster.hosts, "also": also, "postgres": args.postgres,
        "backup": [cluster.backup, cluster.own_backup],
    });
    if !cluster.notify.is_empty() {
        set(&mut arguments, "", "notify", cluster.notify.clone());
    }
    let earlier = files::read_if_there(dir.join(ARGUMENTS))?;
    if earlier
        .and_then(|text| serde_json::from_str(&text).ok())
        .as_ref()
        == Some(&arguments)
    {
        say!("==> {} stays as it is", dir.display());
    } else if files::entries(&dir)?.is_empty() {
        let new = files::unfinished(&dir);
        files::remove(&new)?;
        files::make_dir(&new, 0o700)?;
        files::write(
            new.join(ARGUMENTS),
            format!("{arguments:#}\n"),
            Access::PRIVATE,
        )?;
        cluster.write(&new, also)?;
        files::rename(&new, &dir)?;
        say!("==> made {}", dir.display());
    } else {
        return says(
            format!(
                "{} is not empty, and was not made with these arguments",
                dir.display()
            ),
            "name a new directory with --dir. To change the hosts of a running cluster, use `gardenctl add` or `replace`",
        );
    }
    say!("Copy each bundle to its host, and run there as root:");
    for host in &cluster.hosts {
        say!("  {}: gardenctl join {}.bundle", host.address, host.name);
    }
    if cluster.notify.is_empty() {
        prose!(
            "Nobody will be told of a problem until you set garden.notify on the hosts, or scrape them with Prometheus."
        );
    } else {
        prose!("When the cluster runs, `gardenctl notify-test` sends a test message.");
    }
    prose!(
        "Then keep {} in a safe place, and on none of the hosts. New hosts need its ca.key, and no backup can be \
         restored without its {PASSPHRASE}. It also has ca.crt for applications, and postgres.password.",
        dir.display()
    );
    Ok(())
}

impl<'a> Cluster<'a> {
    fn new(args: &'a Init) -> CtlResult<Self> {
        let hosts = names::new_hosts(&args.hosts.join(","))?;
        if hosts.len() == 2 {
            return says(
                "two hosts cannot fail over, because etcd needs a majority",
                "name three hosts, or one for a trial",
            );
        }
        // Debian's own cluster has the directory `main`.
        if !names::is_plain(&args.name) || args.name == "main" || args.name.len() > 63 {
            return says(
                format!("{:?} cannot be the name of a cluster", args.name),
                "use at most 63 letters, digits, '_', '-' and '.', and not the name main",
            );
        }
        let mut files = BTreeMap::from([(PASSPHRASE.to_owned(), secret()? + "\n")]);
        let mut own_backup = json!({"passphrase_file": format!("{ETC}/{PASSPHRASE}")});
        let mut backup = match args.backup.as_str() {
            "none" => json!({"check": false}),
            repository => json!({"repository": repository}),
        };
        if let Some((shared, own)) = s3(args, &mut files)? {
            set(&mut backup, "", "s3", shared);
            set(&mut own_backup, "", "s3", own);
        }
        Ok(Self {
            args,
            hosts,
            backup,
            own_backup,
            notify: notify(args)?,
            files,
            superuser: secret()?,
            replication: secret()?,
            restapi: secret()?,
            pooler: secret()?,
        })
    }

    fn write(&self, dir: &Path, also: Names) -> CtlResult<()> {
        let authority = Authority::generate()?;
        let kept = [
            ("ca.key", authority.key()),
            ("ca.crt", authority.pem.clone()),
            (make_certs::ALSO, make_certs::lines(&also)),
            (
                PASSPHRASE,
                self.files.get(PASSPHRASE).cloned().unwrap_or_default(),
            ),
            ("postgres.password", format!("{}\n", self.superuser)),
        ];
        for (name, text) in kept {
            files::write(dir.join(name), text, Access::PRIVATE)?;
        }
        let (server, token) = (server_names(&self.hosts, also), secret()?);
        let members: Vec<Host> = self.hosts.iter().take(peers::FOUNDERS).cloned().collect();
        for host in &self.hosts {
            let etcd = match members.contains(host) {
                true => Etcd::Founder {
                    members: members.clone(),
                    token: token.clone(),
                },
                false => Etcd::Elsewhere,
            };
            let bundle = Bundle {
                garden_bundle: FORMAT,
                host: host.clone(),
                origin: String::from("init"),
                hosts: self.hosts.clone(),
                etcd,
                haproxy: true,
                pgbouncer: true,
                config: self.config(host, &members),
                certs: authority.issue(host, &server, HOST_DAYS)?,
                files: self.files.clone(),
            };
            bundle.write(&dir.join(format!("{}.bundle", host.name)))?;
        }
        Ok(())
    }

    /// The host's `patroni.yml`.
    fn config(&self, host: &Host, etcd: &[Host]) -> Value {
        let (name, address) = (&self.args.name, host.in_url());
        let file = |name: &str| format!("{CERTS}/{name}");
        let login = |user: &str, password: &str| json!({"username": user, "password": password, "sslmode": "verify-full", "sslrootcert": file("ca.crt")});
        let (rest, postgres) = match host.address.contains(':') {
            true => ("[::]:8008", "*:5432"),
            false => ("0.0.0.0:8008", "0.0.0.0:5432"),
        };
        let etcd: Vec<String> = etcd
            .iter()
            .map(|host| format!("{}:2379", host.in_url()))
            .collect();
        let mut config = json!({
            "scope": name,
            "name": host.name,
            "etcd3": {
                "hosts": etcd, "protocol": "https",
                "cacert": file("ca.crt"), "cert": file("client.crt"), "key": file("client.key"),
            },
            "restapi": {
                "listen": rest, "connect_address": format!("{address}:8008"),
                "authentication": {"username": "admin", "password": self.restapi},
                "certfile": file("server.crt"), "keyfile": file("server.key"), "cafile": file("ca.crt"),
                "verify_client": "optional",
            },
            "ctl": {"cacert": file("ca.crt"), "certfile": file("client.crt"), "keyfile": file("client.key")},
            "bootstrap": {
                "dcs": self.dynamic(),
                "initdb": [{"encoding": "UTF8"}, {"locale": "C.UTF-8"}, "data-checksums"],
                "post_bootstrap": "sh -c 'psql -X -c \"CREATE EXTENSION IF NOT EXISTS pg_buffercache; \
                    CREATE EXTENSION IF NOT EXISTS pg_prewarm; CREATE EXTENSION IF NOT EXISTS pg_stat_statements\" \"$0\"'",
            },
            "postgresql": {
                "listen": postgres, "connect_address": format!("{address}:5432"),
                "pgpass": format!("/var/lib/postgresql/.pgpass-{name}"),
                "custom_conf": TUNING,
                "authentication": {
                    "superuser": login("postgres", &self.superuser),
                    "replication": login("replicator", &self.replication),
                },
                "parameters": {"unix_socket_directories": "/var/run/postgresql"},
            },
            "garden": {
                "backup": self.own_backup,
                "pooler_authentication": {"username": proxy::POOLER_USER, "password": self.pooler},
            },
        });
        if !self.notify.is_empty() {
            set(&mut config, "/garden", "notify", self.notify.clone());
        }
        if let Some(version) = self.args.postgres {
            bundle::use_postgres(&mut config, name, version);
        }
        config
    }

    /// The first dynamic configuration: what must be equal on all hosts, whatever their size.
    fn dynamic(&self) -> Value {
        let poolers: Vec<Value> = self
            .hosts
            .iter()
            .map(|host| proxy::pooler(&host.address))
            .collect();
        json!({
            "garden": {"backup": self.backup, "poolers": poolers},
            "postgresql": {
                "parameters": {
                    "max_connections": 200,
                    "max_worker_processes": 16,
                    // Each other host needs a slot and a sender, and a clone two more.
                    "max_wal_senders": 10.max(2 * self.hosts.len() + 2),
                    "max_replication_slots": 10.max(2 * self.hosts.len() + 2),
                    "ssl": "on",
                    "ssl_cert_file": format!("{CERTS}/server.crt"),
                    "ssl_key_file": format!("{CERTS}/server.key"),
                    "shared_preload_libraries": "pg_stat_statements",
                    // Otherwise the view would keep the password of an `ALTER ROLE`.
                    "pg_stat_statements.track_utility": "off",
                    "log_lock_waits": "on",
                    "log_temp_files": "100MB",
                    "log_min_duration_statement": "5s",
                    "log_parameter_max_length": 0,
                    "log_line_prefix": "%m [%p] %q%u@%d ",
                    "timezone": "UTC",
                    "log_timezone": "UTC",
                    "default_text_search_config": "pg_catalog.english",
                },
                // Clients come through HAProxy, which hides their addresses, so addresses would restrict nothing.
                "pg_hba": [
                    "local all all peer",
                    "hostnossl all,replication all all reject",
                    "hostssl replication replicator all scram-sha-256",
                    "hostssl all all all scram-sha-256",
                ],
            },
        })
    }
}

/// The receivers that were named. No error quotes one, because they are secrets.
fn notify(args: &Init) -> CtlResult<Map<String, Value>> {
    let mut section = Map::new();
    for (key, text) in [
        ("webhook", &args.notify_webhook),
        ("command", &args.notify_command),
        ("heartbeat", &args.notify_heartbeat),
    ] {
        let Some(text) = text
            .as_deref()
            .map(str::trim)
            .filter(|text| !text.is_empty())
        else {
            continue;
        };
        if key != "command" && !is_url(text) {
            return says(
                format!("--notify-{key}: expected {EXPECTED_URL}"),
                "nothing was written; see `gardenctl init --help`",
            );
        }
        section.insert(key.into(), text.into());
    }
    Ok(section)
}

/// `garden.backup.s3` for the dynamic configuration and for the members' files. Adds the files that the latter names.
fn s3(args: &Init, bundled: &mut BTreeMap<String, String>) -> CtlResult<Option<(Value, Value)>> {
    let (mut shared, mut own) = (Map::new(), Map::new());
    for (key, value) in [("endpoint", &args.s3_endpoint), ("region", &args.s3_region)] {
        shared.extend(value.as_deref().map(|text| (key.to_owned(), text.into())));
    }
    let paths = [
        ("key", &args.s3_key_file),
        ("secret", &args.s3_secret_file),
        ("ca", &args.s3_ca_file),
    ];
    for (key, path) in paths {
        let Some(path) = path else { continue };
        let text = files::read(path)?.trim().replace("\r\n", "\n");
        if text.is_empty() || (key != "ca" && !Syntax::Line.accepts(&text)) {
            return says(
                format!("{} is empty, or has more than the key", path.display()),
                "put only the key into the file, in one line",
            );
        }
        bundled.insert(format!("s3.{key}"), text + "\n");
        own.insert(format!("{key}_file"), format!("{ETC}/s3.{key}").into());
    }
    let is_line = |value: &Value| {
        value
            .as_str()
            .is_some_and(|text| Syntax::Line.accepts(text))
    };
    let has_keys = args.s3_key_file.is_some() && args.s3_secret_file.is_some();
    let insecure = args.s3_endpoint.as_deref().and_then(S3::refusal);
    let problem = match args.backup.parse::<Location>() {
        Err(why) if args.backup != "none" => format!("--backup: {why}, or none"),
        Ok(Location::S3 { .. }) if !has_keys => {
            "S3 needs --s3-key-file and --s3-secret-file".into()
        }
        Ok(Location::S3 { .. }) if !shared.values().all(is_line) => {
            format!(
                "--s3-endpoint and --s3-region: expected {}",
                Syntax::Line.expected()
            )
        }
        Ok(Location::S3 { .. }) if let Some(why) = insecure => format!("--s3-endpoint: {why}"),
        Ok(Location::S3 { bucket, .. }) => {
            if bucket.contains('.') {
                crate::output::console::note(&format!(
                    "the name of the bucket {bucket} has a dot, which pgBackRest refuses before version 2.58. Debian 12 \
                     and 13 have older versions: install a newer one on each host, or use a bucket without a dot"
                ));
            }
            return Ok(Some((shared.into(), own.into())));
        }
        _ if shared.is_empty() && own.is_empty() => return Ok(None),
        _ => "the options --s3-… need --backup s3://bucket/path".into(),
    };
    says(problem, "nothing was written; see `gardenctl init --help`")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, Command};
    use clap::Parser;
    use std::os::unix::fs::PermissionsExt;

    fn run(dir: &Path, line: &str) -> CtlResult<()> {
        let dir = dir.to_string_lossy();
        let words = ["gardenctl", "init", "--dir", &dir]
            .into_iter()
            .chain(line.split(' '));
        let Command::Init(args) = Cli::try_parse_from(words)?.command else {
            panic!("another command")
        };
        init(&args)
    }

    const HOSTS: &str = "a=10.0.0.1,b=10.0.0.2,c=10.0.0.3,d=10.0.0.4";

    #[test]
    fn a_server_without_tls_is_refused() {
        let temp = tempfile::tempdir().expect("a directory");
        let (dir, key) = (temp.path().join("garden"), temp.path().join("key"));
        std::fs::write(&key, "key").expect("written");
        let line = format!(
            "{HOSTS} --backup s3://b --s3-endpoint http://s3.example.org --s3-key-file {0} --s3-secret-file {0}",
            key.display()
        );
        let error = run(&dir, &line).expect_err("refused").to_string();
        assert!(error.contains("HTTPS") && !dir.exists(), "{error}");
    }

    #[test]
    fn bundles_are_private_lack_the_authority_and_survive_a_repetition() {
        let temp = tempfile::tempdir().expect("a directory");
        let (dir, key) = (temp.path().join("garden"), temp.path().join("key"));
        std::fs::write(&key, "\u{feff}access-key\r\n").expect("written");
        let line = format!(
            "{HOSTS} --notify-webhook https://example.org/a --backup s3://b/p --s3-region r --s3-key-file {0} --s3-secret-file {0}",
            key.display()
        );
        run(&dir, &line).expect("made");
        let authority = files::read(dir.join("ca.key")).expect("read");
        let authority = authority.lines().nth(2).expect("a line");
        for path in files::entries(&dir).expect("listed") {
            assert_eq!(
                path.metadata().expect("there").permissions().mode() & 0o077,
                0,
                "{path:?}"
            );
            assert_eq!(
                files::read(&path).expect("read").contains(authority),
                path.ends_with("ca.key")
            );
        }
        let first = Bundle::read(&dir.join("a.bundle")).expect("a bundle");
        assert_eq!(first.files["s3.key"], "access-key\n");
        assert_eq!(
            first.config["garden"]["notify"],
            json!({"webhook": "https://example.org/a"})
        );
        let dynamic = first.config["bootstrap"]["dcs"]
            .as_object()
            .expect("an object");
        assert!(garden_config::dynamic::problems(dynamic).is_empty());
        assert!(garden_config::dynamic::unknown(dynamic).is_empty());
        assert_eq!(
            Bundle::read(&dir.join("d.bundle")).expect("a bundle").etcd,
            Etcd::Elsewhere
        );

        run(&dir, &line).expect("repeated");
        assert!(run(&dir, &format!("{HOSTS} --backup none")).is_err());
        assert_eq!(
            Bundle::read(&dir.join("a.bundle")).expect("a bundle").certs,
            first.certs
        );
    }

    #[test]
    fn bad_arguments_write_nothing() {
        let temp = tempfile::tempdir().expect("a directory");
        for line in [
            HOSTS,
            "a=10.0.0.1,b=10.0.0.2 --backup none",
            "a=10.0.0.1 --backup relative",
            "a=10.0.0.1 --backup s3://b/p",
            "a=10.0.0.1 --backup none --s3-region r",
            "a=10.0.0.1 --backup none --name ../x",
            "a=10.0.0.1 --backup none --also db:5000",
            "a=10.0.0.1 --backup none --notify-webhook ntfy.example.org/topic",
        ] {
            assert!(run(&temp.path().join("garden"), line).is_err(), "{line}");
            assert!(
                files::entries(temp.path()).expect("listed").is_empty(),
                "{line}"
            );
        }
    }
}
