//! How other people set up their hosts. The habits come from public configurations for Patroni, and from the manuals of
//! PostgreSQL and Debian.

use super::play::RECOVERY_LIMIT;
use super::stage::Stage;
use super::{conditions, lasting};
use crate::binaries::server_account;
use crate::builder::directory;
use crate::netns::HUB;
use crate::{Cluster, Member, ports, process};
use anyhow::{Context, Result};
use clap::ValueEnum;
use serde_json::{Value, json};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The agents' superuser. The clients have another one, so that `pg_hba` can tell them apart.
pub const AGENT_USER: &str = "agent";

/// A way in which all hosts of a story differ from the plainest set-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Habit {
    /// `pg_hba` admits replication only from the other machines.
    NoLocalReplication,
    /// The agents log in with MD5 passwords.
    Passwords,
    /// PostgreSQL and the REST API listen on 0.0.0.0.
    ListenAll,
    /// The agents log in locally through a socket, with `peer` and a map.
    Sockets,
    /// The members publish names instead of addresses.
    HostNames,
    /// Each PostgreSQL has a key of its own, and the members verify each other.
    Tls,
    /// `data_dir` is a symbolic link from the beginning.
    LinkedData,
    /// In pause, the data was moved behind a symbolic link, and PostgreSQL was restarted by hand.
    MovedData,
    /// `pg_wal` is a symbolic link.
    LinkedWal,
    /// The configuration files are outside the data directory, and PostgreSQL has its own log, as on Debian.
    ConfigDir,
    /// All members use one WAL archive, with the commands of PostgreSQL's manual.
    Archive,
    NoSlots,
    NoRewind,
    /// Both settings `remove_data_directory_on_…` are on.
    RemovesData,
    /// `failsafe_mode: true`.
    Failsafe,
    /// With more than two members, the last one has the tags `nofailover`, `nosync` and `clonefrom`.
    Tags,
    /// All sessions have timeouts for statements, locks and idleness.
    Timeouts,
    /// `log` in the data directory links to a volume with `lost+found`.
    LinkedLog,
}

/// `postgresql.pg_hba`. SCRAM would cost more CPU time than all the rest of a story.
pub fn access_rules(habits: &[Habit], admits_agents: bool) -> Value {
    let has = |habit| habits.contains(&habit);
    let host = if has(Habit::Tls) { "hostssl" } else { "host" };
    let method = if has(Habit::Passwords) {
        "md5"
    } else {
        "trust"
    };
    let mut rules = vec![format!("host all,replication all {HUB}/32 trust")];
    if !admits_agents {
        rules.push(format!("local all {AGENT_USER} reject"));
        rules.push(format!("host all {AGENT_USER} all reject"));
    }
    if has(Habit::NoLocalReplication) {
        rules.push("local replication all reject".to_owned());
        rules.push("host replication all samehost reject".to_owned());
    }
    if has(Habit::Sockets) {
        rules.push("local all,replication all peer map=agents".to_owned());
    }
    rules.push(format!("{host} all,replication all all {method}"));
    rules.into()
}

/// The directory that `pg_wal` links to with [`Habit::LinkedWal`].
pub fn wal_dir(member: &Member) -> PathBuf {
    member.data_dir().with_file_name("wal")
}

/// Prepares the machines and their files, before the agents start.
pub fn adopt(cluster: &Cluster, habits: &[Habit]) -> Result<()> {
    for habit in habits {
        for member in cluster.members() {
            member.edit(&habit.prepare(cluster, member)?)?;
        }
    }
    if habits.contains(&Habit::HostNames) {
        name_hosts(cluster)?;
    }
    Ok(())
}

/// Does what the owner has done since the cluster began to run.
pub async fn live_in(stage: &Stage) -> Result<()> {
    let cluster = &stage.cluster;
    if stage.story.has(Habit::MovedData) {
        conditions::pause(stage).await?;
        for member in cluster.members() {
            move_data(member)?;
            cluster.pg_ctl(member, &["restart"])?;
        }
        stage.healthy(RECOVERY_LIMIT).await?;
        conditions::set_pause(stage, false).await?;
    }
    if stage.story.has(Habit::LinkedLog) {
        cluster.members().iter().try_for_each(link_log)?;
    }
    // The set-up is old, so no power cut loses it.
    for member in cluster.members() {
        nix::unistd::syncfs(std::fs::File::open(member.data_dir())?)?;
    }
    Ok(())
}

fn link_log(member: &Member) -> Result<()> {
    let volume = private_directory(&member.dir.join("log-volume"))?;
    std::fs::create_dir(volume.join("lost+found"))?;
    std::fs::set_permissions(volume.join("lost+found"), PermissionsExt::from_mode(0o700))?;
    Ok(symlink(volume, member.data_dir().join("log"))?)
}

fn move_data(member: &Member) -> Result<()> {
    let path = member.data_dir();
    let moved = path.with_file_name("moved");
    std::fs::rename(path.canonicalize()?, &moved)?;
    if path.is_symlink() {
        std::fs::remove_file(&path)?;
    }
    Ok(symlink(&moved, &path)?)
}

fn dynamic(settings: Value) -> Value {
    json!({ "bootstrap": { "dcs": settings } })
}

fn parameters(values: Value) -> Value {
    json!({ "postgresql": { "parameters": values } })
}

fn addresses(member: &Member, key: &str, host: &str) -> Value {
    json!({
        "restapi": { key: format!("{host}:{}", member.rest_port) },
        "postgresql": { key: format!("{host}:{}", member.postgres_port) },
    })
}

impl Habit {
    /// Creates the habit's files, and returns the change of the member's configuration.
    fn prepare(self, cluster: &Cluster, member: &Member) -> Result<Value> {
        let is_last = cluster.members().get(2..).and_then(<[_]>::last);
        let is_last = is_last.is_some_and(|last| last.name == member.name);
        Ok(match self {
            Self::Passwords => parameters(json!({ "password_encryption": "md5" })),
            Self::ListenAll => addresses(member, "listen", "0.0.0.0"),
            Self::HostNames => addresses(member, "connect_address", &member.name),
            Self::Sockets => json!({ "postgresql": {
                "use_unix_socket": true,
                "use_unix_socket_repl": true,
                "pg_ident": ([AGENT_USER, "replicator"].map(|role| format!("agents postgres {role}"))),
            }}),
            Self::Tls => certificate(cluster, member)?,
            Self::LinkedData => {
                let real = private_directory(&member.data_dir().with_file_name("linked"))?;
                symlink(real, member.data_dir())?;
                Value::Null
            }
            Self::LinkedWal => {
                let wal = private_directory(&wal_dir(member))?;
                json!({
                    "bootstrap": { "initdb": initdb(Some(&wal)) },
                    "postgresql": { "basebackup": { "waldir": wal } },
                })
            }
            Self::ConfigDir => config_dir(member)?,
            Self::Archive => archive(cluster)?,
            Self::NoSlots => dynamic(json!({ "postgresql": { "use_slots": false } })),
            Self::NoRewind => dynamic(json!({ "postgresql": { "use_pg_rewind": false } })),
            Self::RemovesData => dynamic(json!({ "postgresql": {
                "remove_data_directory_on_rewind_failure": true,
                "remove_data_directory_on_diverged_timelines": true,
            }})),
            Self::Failsafe => dynamic(json!({ "failsafe_mode": true })),
            Self::Tags if is_last => {
                json!({ "tags": { "nofailover": true, "nosync": true, "clonefrom": true } })
            }
            Self::Timeouts => parameters(json!({
                "statement_timeout": "8s",
                "lock_timeout": "2s",
                "idle_in_transaction_session_timeout": "10s",
                "idle_session_timeout": "60s",
            })),
            Self::NoLocalReplication | Self::Tags => Value::Null,
            Self::MovedData | Self::LinkedLog => Value::Null,
        })
    }
}

/// `bootstrap.initdb`. Small WAL files make rewinds and clones quick.
pub fn initdb(wal_dir: Option<&Path>) -> Value {
    let mut options = vec![
        json!({ "locale": "C" }),
        json!({ "wal-segsize": "1" }),
        json!("data-checksums"),
    ];
    options.extend(wal_dir.map(|dir| json!({ "waldir": dir })));
    options.into()
}

fn give(path: &Path, mode: u32) -> Result<()> {
    let user = server_account()?.context("stories need root")?;
    chown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))?;
    Ok(std::fs::set_permissions(
        path,
        PermissionsExt::from_mode(mode),
    )?)
}

fn private_directory(path: &Path) -> Result<PathBuf> {
    std::fs::create_dir_all(path)?;
    give(path, 0o700)?;
    Ok(path.to_owned())
}

fn config_dir(member: &Member) -> Result<Value> {
    let dir = private_directory(&member.data_dir().with_file_name("etc"))?;
    for name in ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"] {
        std::fs::write(dir.join(name), "")?;
        give(&dir.join(name), 0o640)?;
    }
    let log = directory(&member.dir, "log", server_account()?.as_ref())?;
    Ok(json!({ "postgresql": {
        "config_dir": dir,
        "parameters": { "logging_collector": "on", "log_directory": log, "log_filename": "postgresql.log" },
    }}))
}

fn archive(cluster: &Cluster) -> Result<Value> {
    let dir = private_directory(&cluster.dir().join("archive"))?;
    let (dir, gate) = (dir.display(), lasting::archive_gate(cluster));
    let gate = gate.display();
    Ok(json!({ "postgresql": {
        "parameters": {
            "archive_mode": "on",
            "archive_timeout": "10s",
            "archive_command": format!(". {gate}; test ! -f {dir}/%f && cp %p {dir}/%f"),
        },
        "recovery_conf": { "restore_command": format!("restores=1; . {gate}; cp {dir}/%f %p") },
    }}))
}

/// The members trust a file with all their certificates.
fn certificate(cluster: &Cluster, member: &Member) -> Result<Value> {
    let (key, signed) = (member.dir.join("server.key"), member.dir.join("server.crt"));
    let (name, address) = (&member.name, ports::host(member.postgres_port));
    let names = format!("subjectAltName=DNS:{name},DNS:localhost,IP:{address},IP:127.0.0.1");
    let mut command = Command::new("openssl");
    command
        .args("req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256".split(' '))
        .args(["-subj", &format!("/CN={name}"), "-addext", &names]);
    command.arg("-keyout").arg(&key).arg("-out").arg(&signed);
    process::tool(command, "")?;
    give(&key, 0o600)?;
    let trusted = cluster.dir().join("trusted.crt");
    let earlier = std::fs::read(&trusted).unwrap_or_default();
    std::fs::write(&trusted, [earlier, std::fs::read(&signed)?].concat())?;
    let verified = json!({ "sslmode": "verify-full", "sslrootcert": trusted });
    Ok(json!({ "postgresql": {
        "parameters": { "ssl": "on", "ssl_cert_file": signed, "ssl_key_file": key },
        "authentication": { "superuser": verified, "replication": verified, "rewind": verified },
    }}))
}

fn name_hosts(cluster: &Cluster) -> Result<()> {
    let mut hosts = String::from("127.0.0.1 localhost\n");
    for member in cluster.members() {
        hosts += &format!("{} {}\n", ports::host(member.rest_port), member.name);
    }
    cover(cluster, "hosts", &hosts)
}

/// Replaces a file of `/etc` in the mount namespace of the story.
pub fn cover(cluster: &Cluster, name: &str, text: &str) -> Result<()> {
    let file = cluster.dir().join(name);
    std::fs::write(&file, text)?;
    let mut command = Command::new("mount");
    command.arg("--bind").arg(file).arg(format!("/etc/{name}"));
    process::tool(command, "").map(drop)
}
