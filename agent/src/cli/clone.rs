//! `garden-agent clone`: writes the configuration of a staging cluster, and becomes its agent.
//!
//! The new file is built from nothing. It takes only paths, the superuser's name and the repository's keys from the
//! original, so that no password, callback, pooler or command can come along. The repository is named only for the
//! bootstrap, so the new cluster has no archive. `recovery::staging` treats the data.

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use garden_client::etcd::EtcdClient;
use garden_config::layout::with_suffix;
use garden_config::{AgentConfig, Loader, LocalConfig, env, merge, yaml};
use proto::dcs::Keyspace;
use proto::procedure::Label;
use serde_json::{Map, Value, json};
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf, absolute};
use std::process::Command;
use std::time::Duration;

/// How long etcd may take to show that the name is free.
const ETCD_LIMIT: Duration = Duration::from_secs(10);

/// The keys of `garden.backup` that are needed to read the repository.
const ACCESS: [&str; 4] = ["s3", "passphrase", "passphrase_file", "options"];

/// The arguments.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct Args {
    /// The configuration of a member of the original cluster, or a file with only its garden.backup
    original: PathBuf,
    /// The configuration file to create
    file: PathBuf,
    /// The name of the new cluster, and of its member
    #[arg(long, default_value = "staging")]
    name: String,
    /// Keep the commits up to this time. Default: all
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
    /// Follow this timeline of the archive instead of the history of the repository's owner
    #[arg(long, value_name = "NUMBER")]
    timeline: Option<u32>,
    /// If the archive ends before the target or has a gap, keep the data up to there
    #[arg(long)]
    accept_short: bool,
    /// Use only this backup, as `gardenctl backup list` names it. Default: the newest sound one before the target
    #[arg(long, value_name = "LABEL")]
    backup: Option<Label>,
    /// If no sound backup reaches the target, use a damaged one, and keep its damaged pages
    #[arg(long)]
    accept_damage: bool,
    /// Run this SQL script before any client can connect
    #[arg(long, value_name = "FILE")]
    after: Option<PathBuf>,
    /// The repository. Default: the original's garden.backup.repository
    #[arg(long, value_name = "REPOSITORY")]
    from: Option<String>,
    /// The stanza in the repository. Default: the original's garden.backup.stanza, or its scope
    #[arg(long, value_name = "NAME")]
    stanza: Option<String>,
    /// The etcd of the new cluster. For TLS, write https:// before it
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:2379")]
    etcd: String,
    /// The address of PostgreSQL
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5432")]
    listen: String,
    /// The address of the REST API
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8008")]
    rest: String,
    /// The data directory, which must be empty or absent. Default: the original's path
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The directory of PostgreSQL's programs. Default: the original's path
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// Set a key of the new file, such as etcd3.cacert=/etc/ca.crt. Can be repeated
    #[arg(long, short, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Only write the file
    #[arg(long)]
    no_start: bool,
}

/// Runs the command. Unless `--no-start` is given, it returns only after a failure.
pub fn main(args: &Args) -> Result<()> {
    ensure!(
        args.no_start || !nix::unistd::geteuid().is_root(),
        "root must not run PostgreSQL: run this command as its user, as with `runuser -u postgres --`"
    );
    ensure!(
        args.original.exists(),
        "{} does not exist",
        args.original.display()
    );
    let original = Loader::new(Some(&args.original), env::capture())?.load_any()?;
    let text = yaml::to_string_wide(&document(args, &original)?, 200);
    let mut options = OpenOptions::new();
    let created = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&args.file);
    let mut created =
        created.with_context(|| format!("could not create {}", args.file.display()))?;
    let written = created
        .write_all(text.as_bytes())
        .and_then(|()| created.sync_all());
    if let Err(err) = written.map_err(Into::into).and_then(|()| check(&args.file)) {
        fs::remove_file(&args.file)?;
        return Err(err);
    }
    let file = absolute(&args.file)?;
    println!("Wrote {}, which has the new passwords.", file.display());
    if args.no_start {
        println!(
            "To create and run the cluster: garden-agent {}",
            file.display()
        );
        return Ok(());
    }
    Err(agent()?.arg(file).exec()).context("could not start the agent")
}

/// This program, without the variables that would override the new file.
fn agent() -> Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg0("garden-agent");
    for name in env::capture().keys() {
        command.env_remove(name);
    }
    Ok(command)
}

fn password() -> Result<String> {
    let mut bytes = [0; 18];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes))
}

/// The address under which others reach a listener.
fn reachable(listen: &str) -> Result<String> {
    Ok(match listen.rsplit_once(':') {
        Some(("" | "*" | "0.0.0.0" | "[::]", port)) => {
            format!("{}:{port}", nix::unistd::gethostname()?.to_string_lossy())
        }
        _ => listen.to_owned(),
    })
}

fn document(args: &Args, original: &LocalConfig) -> Result<Value> {
    let old = Value::Object(original.doc().clone());
    ensure!(
        old["scope"] != args.name.as_str(),
        "{} is the name of the original cluster: choose another --name",
        args.name
    );
    let mut backup = Map::new();
    for section in [&old["bootstrap"]["dcs"]["garden"], &old["garden"]] {
        if let Some(keys) = section["backup"].as_object() {
            merge::patch(&mut backup, keys);
        }
    }
    let method = method(args, &backup, &old["scope"])?;
    backup.retain(|key, _| ACCESS.contains(&key.as_str()));
    backup.insert("check".into(), false.into());
    let data_dir = args.data_dir.clone().or_else(|| original.data_dir());
    let data_dir = absolute(data_dir.context("the data directory is not known: add --data-dir")?)?;
    let bin_dir = args.bin_dir.as_deref().map(absolute).transpose()?;
    let pg = &old["postgresql"];
    let superuser = pg["authentication"]["superuser"]["username"].as_str();
    let rules = [
        "local all all peer",
        "host all,replication all all scram-sha-256",
    ];
    let mut new = json!({
        "scope": args.name,
        "name": args.name,
        "etcd3": {"hosts": args.etcd},
        "restapi": {
            "listen": args.rest,
            "connect_address": reachable(&args.rest)?,
            "authentication": {"username": "admin", "password": password()?},
        },
        "watchdog": {"mode": "off"},
        "garden": {"bootstrap_exit_status": true, "compact_etcd": false, "backup": backup, "notify": {"check": false}},
        "bootstrap": {"method": "backup", "backup": method, "dcs": {"postgresql": {"pg_hba": rules}}},
        "postgresql": {
            "listen": args.listen,
            "connect_address": reachable(&args.listen)?,
            "data_dir": data_dir.to_string_lossy(),
            "bin_dir": bin_dir.map_or(pg["bin_dir"].clone(), |dir| dir.to_string_lossy().into()),
            "pgpass": with_suffix(&data_dir, "pgpass").to_string_lossy(),
            "authentication": {
                "superuser": {"username": superuser.unwrap_or("postgres"), "password": password()?},
                "replication": {"username": "replicator", "password": password()?},
            },
            "parameters": {"unix_socket_directories": pg["parameters"]["unix_socket_directories"]},
        },
    });
    remove_nulls(&mut new);
    for setting in &args.set {
        set(&mut new, setting)?;
    }
    Ok(new)
}

/// Applies one `--set`. No error quotes the value, which may be a password.
fn set(document: &mut Value, setting: &str) -> Result<()> {
    /// No key is deeper, and `merge::set` recurses.
    const DEPTH: usize = 8;
    let (key, text) = setting
        .split_once('=')
        .context("write --set as KEY=VALUE")?;
    let path = merge::split_path(key.trim());
    ensure!(path.len() <= DEPTH, "{key} is no key of the configuration");
    let value = yaml::from_str(text).unwrap_or_else(|_| text.into());
    if let Some(document) = document.as_object_mut() {
        merge::set(document, &path, value);
    }
    Ok(())
}

/// The section `bootstrap.backup`.
fn method(args: &Args, backup: &Map<String, Value>, scope: &Value) -> Result<Value> {
    let from = args
        .from
        .as_deref()
        .or_else(|| backup.get("repository")?.as_str());
    let stanza = args
        .stanza
        .as_deref()
        .or_else(|| backup.get("stanza").unwrap_or(scope).as_str());
    let after = args.after.as_deref().map(absolute).transpose()?;
    if let Some(script) = &after {
        fs::read(script).with_context(|| format!("could not read {}", script.display()))?;
    }
    // The file is read later, when `10 minutes ago` would be another time.
    let to = match args.to.as_deref().map(super::recover::target).transpose()? {
        Some(crate::backup::recovery::Target::Time(time)) => Some(time.to_string()),
        _ => None,
    };
    Ok(json!({
        "from": from.context("the original's file does not name its repository: add --from")?,
        "stanza": stanza.context("the original's file has no scope: add --stanza")?,
        "to": to,
        "timeline": args.timeline,
        "accept_short": args.accept_short.then_some(true),
        "backup": args.backup,
        "accept_damage": args.accept_damage.then_some(true),
        "staging": true,
        "after": after.as_deref().map(Path::to_string_lossy),
    }))
}

fn remove_nulls(value: &mut Value) {
    if let Value::Object(map) = value {
        map.retain(|_, value| !value.is_null());
        map.values_mut().for_each(remove_nulls);
    }
}

/// Fails unless the agent would create a new cluster from this file.
fn check(file: &Path) -> Result<()> {
    let local = Loader::new(Some(file), env::Captured::new())?.load_any()?;
    let (config, warnings) = local.effective(&local.bootstrap_dcs().unwrap_or_default())?;
    for warning in local.notes().iter().chain(&warnings) {
        eprintln!("Warning: {warning}");
    }
    let dir = &config.postgresql.data_dir;
    let is_empty = match fs::read_dir(dir) {
        Ok(entries) => entries
            .flatten()
            .all(|entry| entry.file_name() == "lost+found"),
        Err(err) if err.kind() == ErrorKind::NotFound => true,
        Err(err) => bail!("could not read {}: {err}", dir.display()),
    };
    ensure!(
        is_empty,
        "{} is not empty: choose another --data-dir",
        dir.display()
    );
    check_name(&config)?;
    let method = config
        .bootstrap
        .iter()
        .flat_map(|bootstrap| &bootstrap.method);
    let mut dry_run = agent()?;
    dry_run
        .args(["recover", "--bootstrap", "--dry-run", "--into"])
        .arg(dir)
        .arg(absolute(file)?);
    let status = dry_run
        .args(method.flat_map(|method| &method.command))
        .status()?;
    ensure!(
        status.success(),
        "no backup can be recovered, so nothing was created"
    );
    Ok(())
}

/// An agent joins a cluster that etcd knows, instead of creating one.
fn check_name(config: &AgentConfig) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let snapshot = runtime.block_on(async {
        let etcd = EtcdClient::open(
            &config.etcd,
            Keyspace::new(&config.namespace, &config.scope),
        )?;
        etcd.read(ETCD_LIMIT).await
    });
    let snapshot = snapshot.context(
        "the new cluster's etcd cannot be read: name it with --etcd, and give its certificates or login with --set etcd3.KEY=VALUE",
    )?;
    ensure!(
        snapshot.entries.is_empty(),
        "etcd has a cluster {} already: choose another --name",
        config.scope
    );
    Ok(())
}
