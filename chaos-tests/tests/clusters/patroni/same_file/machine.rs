//! A node with everything that its configuration file needs: directories, certificates and scripts. Also runs its
//! processes.

use super::adapt::{self, Leaf, Place};
use anyhow::{Context, Result, bail};
use chaos_tests::binaries::server_account;
use chaos_tests::process::{self, Launch, Process};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

const STAND_IN: &str = include_str!("stand-in.sh");
/// Programs that configuration files name without a directory.
const TOOLS: [&str; 4] = ["envdir", "pgbackrest", "wal-g", "barman-wal-restore"];

/// The programs of one of the two clusters.
#[derive(Debug)]
pub struct Programs<'a> {
    pub agent: &'a Path,
    pub ctl: PathBuf,
    /// The directory of PostgreSQL's programs.
    pub postgres: &'a Path,
}

pub struct Machine<'a> {
    pub name: String,
    pub place: Place,
    pub config: PathBuf,
    /// The values in the adapted file.
    pub leaves: Vec<Leaf>,
    programs: &'a Programs<'a>,
    network: Arc<File>,
    env: BTreeMap<String, String>,
    agent: Option<Process>,
    commands: u32,
}

/// Creates a directory that other users may enter.
pub fn new_directory() -> Result<PathBuf> {
    // The name is short, because the path of a socket may have at most 107 bytes.
    let name: String = std::iter::repeat_with(fastrand::lowercase)
        .take(6)
        .collect();
    let dir = std::env::temp_dir().join(format!("gf-{name}"));
    std::fs::create_dir(&dir).context("make a directory")?;
    std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o755))?;
    Ok(dir)
}

impl<'a> Machine<'a> {
    pub fn new(
        text: &str,
        place: Place,
        programs: &'a Programs<'a>,
        network: Arc<File>,
    ) -> Result<Self> {
        let root = place.root.clone();
        std::fs::create_dir_all(root.join("bin"))?;
        let typed = adapt::leaves(text)?;
        let mut text = adapt::adapted(text, &typed, &place);
        if adapt::at(&typed, "watchdog.device").is_none() {
            // Both programs would open the watchdog of the machine. Of two sections, the last one counts.
            text.push_str("watchdog: {mode: 'off'}\n");
        }
        let leaves = adapt::leaves(&text).context("the adapted file")?;
        let config = root.join("patroni.yml");
        std::fs::write(&config, &text)?;
        std::fs::write(root.join("calls"), "")?;
        certificates(&root, &place)?;
        furnish(&root, &leaves, programs.postgres)?;
        accounts(&root, &leaves)?;
        for name in TOOLS {
            stand_in(&root, &root.join("bin").join(name))?;
        }
        let user = server_account()?.context("the user postgres")?;
        let mut give = Command::new("chown");
        give.args(["-R", &format!("{}:{}", user.uid, user.gid)])
            .arg(&root);
        process::tool(give, "")?;
        let path = format!(
            "{}/bin:{}:/usr/local/bin:/usr/bin:/bin",
            root.display(),
            programs.postgres.display()
        );
        let mut env = BTreeMap::from([
            ("PATH".to_owned(), path),
            ("HOME".to_owned(), root.display().to_string()),
        ]);
        if !text.contains("password:") {
            // If the file has no passwords, they come from the environment, as in a systemd unit.
            for role in ["SUPERUSER", "REPLICATION", "REWIND"] {
                env.insert(format!("PATRONI_{role}_PASSWORD"), format!("{role}-secret"));
            }
        }
        let name = adapt::at(&leaves, "name").or_else(|| adapt::at(&leaves, "postgresql.name"));
        let name = name.context("the file names no member")?.to_owned();
        Ok(Self {
            name,
            place,
            config,
            leaves,
            programs,
            network,
            env,
            agent: None,
            commands: 0,
        })
    }

    fn launch(
        &self,
        program: &Path,
        args: Vec<OsString>,
        log: &Path,
        limit: Option<Duration>,
    ) -> Result<Ended> {
        let user = server_account()?;
        let launch = Launch {
            program,
            args,
            env: self.env.clone(),
            cwd: &self.place.root,
            log,
            user: user.as_ref(),
            network: Some(self.network.as_raw_fd()),
        };
        match limit {
            None => Process::spawn(&launch).map(Ended::Runs),
            Some(limit) => {
                let (status, output) = process::run(&launch, limit)?;
                Ok(Ended::With(status.code(), output))
            }
        }
    }

    pub fn start(&mut self) -> Result<()> {
        let args = vec![self.config.clone().into_os_string()];
        let log = self.place.root.join("agent.log");
        if let Ended::Runs(process) = self.launch(self.programs.agent, args, &log, None)? {
            self.agent = Some(process);
        }
        Ok(())
    }

    /// Stops the agent, and returns whether it has ended in time.
    pub fn stop(&mut self, limit: Duration) -> Result<bool> {
        let Some(mut agent) = self.agent.take() else {
            return Ok(true);
        };
        agent.signal(nix::sys::signal::Signal::SIGTERM)?;
        Ok(agent.wait(limit).is_some())
    }

    /// Runs a program on this node as the servers' user. Returns its status and its output.
    pub fn run(
        &mut self,
        program: &Path,
        args: &[&str],
        env: &[(&str, &str)],
    ) -> Result<(Option<i32>, String)> {
        self.commands += 1;
        let log = self.place.root.join(format!("bin/.{}.out", self.commands));
        let _ = std::fs::remove_file(&log);
        let before = self.env.clone();
        self.env.extend(
            env.iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
        );
        let args = args.iter().map(OsString::from).collect();
        let ended = self.launch(program, args, &log, Some(Duration::from_secs(150)));
        self.env = before;
        match ended? {
            Ended::With(code, output) => Ok((code, output)),
            Ended::Runs(_) => bail!("a command without an end"),
        }
    }

    /// Runs the control tool with this node's file.
    pub fn ctl(&mut self, args: &[&str]) -> Result<(Option<i32>, String)> {
        let config = self.config.display().to_string();
        let all = [&["-c", &config], args].concat();
        let ctl = self.programs.ctl.clone();
        self.run(&ctl, &all, &[])
    }

    pub fn psql(&self) -> PathBuf {
        self.programs.postgres.join("psql")
    }
}

enum Ended {
    Runs(Process),
    With(Option<i32>, String),
}

/// Creates the files and directories that the configuration names.
fn furnish(root: &Path, leaves: &[Leaf], postgres: &Path) -> Result<()> {
    let data = adapt::at(leaves, "postgresql.data_dir")
        .unwrap_or_default()
        .trim_end_matches('/');
    if let Some(bin) =
        adapt::at(leaves, "postgresql.bin_dir").filter(|bin| Path::new(bin).starts_with(root))
    {
        std::fs::create_dir_all(bin)?;
        for program in std::fs::read_dir(postgres)?.flatten() {
            symlink(program.path(), Path::new(bin).join(program.file_name()))?;
        }
    }
    for (keys, value) in leaves {
        let key = keys
            .iter()
            .rev()
            .find(|key| !key.is_empty())
            .map_or("", String::as_str);
        let command = [
            "command",
            "post_init",
            "post_bootstrap",
            "pre_promote",
            "before_stop",
        ]
        .iter()
        .any(|end| key.ends_with(end));
        let command = command || keys.iter().any(|key| key == "callbacks");
        for (_, path) in adapt::paths(value) {
            let path = Path::new(path.trim_end_matches('/'));
            let file = kind(key);
            // A self-signed certificate, in one file with its key.
            if file == Some("node.crt") && path.exists() {
                let both = [
                    std::fs::read(root.join("node.crt"))?,
                    std::fs::read(root.join("ca.crt"))?,
                ];
                std::fs::write(path, both.concat())?;
            }
            if !path.starts_with(root) || path.exists() {
                continue;
            }
            std::fs::create_dir_all(path.parent().context("a path")?)?;
            let directory = key.contains("dir") && !Path::new(data).starts_with(path);
            match file {
                Some(file) => {
                    std::fs::copy(root.join(file), path)?;
                }
                None if command && path != Path::new(data) => stand_in(root, path)?,
                None if directory => std::fs::create_dir_all(path)?,
                None => {}
            }
        }
    }
    keys_beside_certificates(root, leaves)?;
    let configuration =
        adapt::at(leaves, "postgresql.config_dir").filter(|dir| dir.trim_end_matches('/') != data);
    if let Some(dir) = configuration.map(Path::new) {
        // The directory looks as Debian's packages create it, except for `data_directory`. Patroni copies this file to
        // the other node, whose directories have other names in this test, and PostgreSQL would not start there.
        let at = dir.display();
        let text = format!("hba_file = '{at}/pg_hba.conf'\nident_file = '{at}/pg_ident.conf'\n");
        std::fs::write(dir.join("postgresql.conf"), text)?;
        std::fs::write(dir.join("pg_hba.conf"), "local all all trust\n")?;
        std::fs::write(dir.join("pg_ident.conf"), "")?;
    }
    Ok(())
}

/// A section that names a certificate and no key has both in one file.
fn keys_beside_certificates(root: &Path, leaves: &[Leaf]) -> Result<()> {
    for section in ["ctl", "restapi"] {
        let file = |key: &str| adapt::at(leaves, &format!("{section}.{key}"));
        if let (Some(certificate), None) = (file("certfile"), file("keyfile")) {
            let both = [
                std::fs::read(certificate)?,
                std::fs::read(root.join("node.key"))?,
            ];
            std::fs::write(certificate, both.concat())?;
        }
    }
    Ok(())
}

/// The kind of file that a setting names: a certificate, a key or a CA.
fn kind(key: &str) -> Option<&'static str> {
    match key {
        "cacert" | "cafile" | "ssl_ca_file" | "sslrootcert" => Some("ca.crt"),
        "certfile" | "cert" | "ssl_cert_file" | "sslcert" => Some("node.crt"),
        "keyfile" | "key" | "ssl_key_file" | "sslkey" => Some("node.key"),
        _ => None,
    }
}

fn stand_in(root: &Path, path: &Path) -> Result<()> {
    std::fs::write(
        path,
        STAND_IN.replace("@ROOT@", &root.display().to_string()),
    )?;
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o755))?;
    Ok(())
}

/// Creates the roles that a script would create or restore.
fn accounts(root: &Path, leaves: &[Leaf]) -> Result<()> {
    let account = |role: &str, what: &str| {
        adapt::at(leaves, &format!("postgresql.authentication.{role}.{what}"))
    };
    let superuser = account("superuser", "username").unwrap_or("postgres");
    std::fs::write(root.join("superuser"), superuser)?;
    let quoted = |text: &str| text.replace('\'', "''");
    let mut sql = String::new();
    if let Some(password) = account("superuser", "password") {
        sql.push_str(&format!(
            "ALTER ROLE \"{superuser}\" PASSWORD '{}'\n",
            quoted(password)
        ));
    }
    for (role, rights) in [("replication", "REPLICATION"), ("rewind", "")] {
        if let (Some(name), Some(password)) = (account(role, "username"), account(role, "password"))
        {
            sql.push_str(&format!(
                "CREATE ROLE \"{name}\" LOGIN {rights} PASSWORD '{}'\n",
                quoted(password)
            ));
        }
    }
    std::fs::write(root.join("roles.sql"), sql).context("write the roles")
}

/// Makes `ca.crt`, `node.crt` and `node.key`: one CA for the whole test, and a certificate for this node.
pub fn certificates(root: &Path, place: &Place) -> Result<()> {
    std::fs::create_dir_all(root)?;
    let authority = root.parent().context("a directory")?;
    let key = [
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:prime256v1",
        "-nodes",
        "-days",
        "30",
    ];
    if !authority.join("ca.crt").exists() {
        let mut make = openssl(authority, &["req", "-x509"]);
        make.args(key).args([
            "-subj",
            "/CN=authority",
            "-keyout",
            "ca.key",
            "-out",
            "ca.crt",
        ]);
        process::tool(make, "")?;
    }
    // If the certificate had a common name, etcd would not accept a password from the client. Both nodes are in it, because
    // the dynamic configuration names the files of the first one, and both read them.
    let [first, second] = place.nodes;
    let names = format!(
        "subjectAltName=IP:{},IP:{first},IP:{second},IP:127.0.0.1,DNS:localhost",
        place.address
    );
    let mut make = openssl(
        root,
        &["req", "-x509", "-CA", "../ca.crt", "-CAkey", "../ca.key"],
    );
    make.args(key).args([
        "-subj",
        "/O=node",
        "-addext",
        &names,
        "-addext",
        "basicConstraints=critical,CA:FALSE",
    ]);
    make.args(["-keyout", "node.key", "-out", "node.crt"]);
    process::tool(make, "")?;
    std::fs::copy(authority.join("ca.crt"), root.join("ca.crt"))?;
    std::fs::set_permissions(root.join("node.key"), PermissionsExt::from_mode(0o600))?;
    Ok(())
}

fn openssl(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new("openssl");
    command.args(args).current_dir(dir);
    command
}
