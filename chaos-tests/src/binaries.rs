//! The programs of a cluster, and the user that runs them.

use crate::process::Launch;
use anyhow::{Context, Result, bail};
use nix::unistd::{User, geteuid};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The user that runs the servers if the tests run as root, because PostgreSQL refuses to run as root.
pub const SERVER_USER: &str = "postgres";
/// Time limit for copying an installation of PostgreSQL, which has about 100 MB.
const COPY_LIMIT: Duration = Duration::from_secs(120);

/// The paths of all programs.
#[derive(Clone, Debug)]
pub struct Binaries {
    /// `garden-agent`, or `patroni` for comparison.
    pub agent: PathBuf,
    /// `gardenctl`, or `patronictl`.
    pub ctl: PathBuf,
    /// Directory of `postgres`, `initdb`, `pg_rewind`, …
    pub postgres: PathBuf,
    /// etcd server.
    pub etcd: PathBuf,
    /// HAProxy.
    pub haproxy: PathBuf,
    /// The released `patroni`, for clusters in which some members run it; see [`patroni`].
    pub patroni: Option<PathBuf>,
}

impl Binaries {
    /// Uses `GARDEN_AGENT_BIN`, `GARDEN_CTL_BIN`, `GARDEN_POSTGRES` (a directory), `GARDEN_ETCD_BIN` and
    /// `GARDEN_HAPROXY_BIN`. Without them it looks for our own programs beside the running one, and for the others
    /// where Debian installs them.
    ///
    /// # Errors
    /// When one of them is missing. The message says which one, and how to get it.
    pub fn find() -> Result<Self> {
        let agent = chosen("GARDEN_AGENT_BIN").or_else(|| beside("garden-agent"));
        let agent = agent.context("garden-agent is not built: cargo build -p garden-agent")?;
        let ctl = chosen("GARDEN_CTL_BIN").or_else(|| {
            let patronictl = agent.with_file_name("patronictl");
            if is_patroni(&agent) {
                Some(patronictl)
            } else {
                beside("gardenctl")
            }
        });
        let ctl = ctl.context("gardenctl is not built: cargo build -p garden-agent")?;
        let postgres = chosen("GARDEN_POSTGRES").or_else(newest_debian_postgres);
        let postgres =
            postgres.context("no PostgreSQL found: install postgresql, or set GARDEN_POSTGRES")?;
        let etcd = chosen("GARDEN_ETCD_BIN").or_else(|| on_path("etcd"));
        let haproxy = chosen("GARDEN_HAPROXY_BIN").or_else(|| on_path("haproxy"));
        let found = Self {
            agent,
            ctl,
            postgres,
            etcd: etcd.context("no etcd found: install etcd-server")?,
            haproxy: haproxy.context("no haproxy found: install haproxy")?,
            patroni: None,
        };
        found.checked()
    }

    /// Uses the PostgreSQL binaries in this directory.
    ///
    /// # Errors
    /// When there is no `postgres` in the directory.
    pub fn with_postgres(mut self, directory: &Path) -> Result<Self> {
        self.postgres = directory
            .canonicalize()
            .unwrap_or_else(|_| directory.to_path_buf());
        self.checked()
    }

    /// Adds the released Patroni, for the members that are to run it.
    pub fn with_patroni(mut self, program: PathBuf) -> Self {
        self.patroni = Some(program);
        self
    }

    /// Makes all members run the released Patroni; see [`patroni`].
    ///
    /// # Errors
    /// When Patroni is not installed.
    pub fn all_patroni(mut self) -> Result<Self> {
        self.agent = patroni()?;
        self.ctl = self.agent.with_file_name("patronictl");
        self.checked()
    }

    /// Whether this is the released Patroni, which has no guardian and no timeline command.
    pub fn is_patroni(&self) -> bool {
        is_patroni(&self.agent)
    }

    /// The directory of PostgreSQL's own libraries. Without it, a PostgreSQL that was unpacked somewhere would use the
    /// system's libpq in its WAL receiver, which may be an older one.
    pub(crate) fn libraries(&self) -> Option<PathBuf> {
        Self::libraries_beside(&self.postgres)
    }

    /// The library directory for the PostgreSQL programs in this directory.
    pub(crate) fn libraries_beside(postgres: &Path) -> Option<PathBuf> {
        let libraries = postgres.parent()?.join("lib");
        libraries.join("libpq.so.5").is_file().then_some(libraries)
    }

    fn checked(self) -> Result<Self> {
        let postgres = self.postgres.join("postgres");
        for program in [&self.agent, &self.ctl, &postgres, &self.etcd, &self.haproxy] {
            if !program.is_file() {
                bail!("{} does not exist", program.display());
            }
        }
        Ok(self)
    }

    /// Copies programs into `dir` if the servers' user cannot reach them, for example in a checkout below `/root`. Our
    /// own programs are always copied, so that a new build does not disturb a cluster that was left running.
    ///
    /// # Errors
    /// When a program cannot be copied.
    pub fn staged_into(&self, dir: &Path) -> Result<Self> {
        let mut staged = self.clone();
        let bin = dir.join("bin");
        std::fs::create_dir_all(&bin).context("create the directory of the binaries")?;
        if !self.is_patroni() {
            staged.agent = copy(&self.agent, &bin)?;
            staged.ctl = copy(&self.ctl, &bin)?;
        }
        if !geteuid().is_root() {
            return Ok(staged);
        }
        for program in [&mut staged.etcd, &mut staged.haproxy] {
            if !reachable_by_all(program) {
                *program = copy(program, &bin)?;
            }
        }
        if !reachable_by_all(&self.postgres.join("postgres")) {
            staged.postgres = copy_installation(&self.postgres, &dir.join("pgsql"))?;
        }
        Ok(staged)
    }
}

/// The user under which the servers run: `postgres` if the tests run as root; otherwise `None`, which means the current
/// user.
///
/// # Errors
/// When the tests run as root and there is no such user.
pub fn server_account() -> Result<Option<User>> {
    if !geteuid().is_root() {
        return Ok(None);
    }
    let user = User::from_name(SERVER_USER).context("look up the user postgres")?;
    let user = user.context("PostgreSQL refuses to run as root and there is no user postgres")?;
    Ok(Some(user))
}

/// The released `patronictl`: the one that `GARDEN_PATRONICTL_BIN` names, or the one below `target/`.
///
/// # Errors
/// When it is not installed.
pub fn patronictl() -> Result<PathBuf> {
    released("GARDEN_PATRONICTL_BIN", "patronictl")
}

/// The released `patroni`: the one that `GARDEN_PATRONI` names, or the one below `target/`.
///
/// # Errors
/// When it is not installed.
pub fn patroni() -> Result<PathBuf> {
    released("GARDEN_PATRONI", "patroni")
}

fn released(variable: &str, name: &str) -> Result<PathBuf> {
    let installed = || {
        let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent()?;
        Some(workspace.join("target/cache/patroni/bin").join(name))
    };
    let found = chosen(variable).or_else(installed);
    let found = found.filter(|path| path.is_file());
    found.with_context(|| format!("there is no {name}; ./deploy/test --long patroni installs it"))
}

fn is_patroni(agent: &Path) -> bool {
    agent.file_name().is_some_and(|name| name == "patroni")
}

fn chosen(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

/// Our own programs are in the directory of this one, or above it if this is a test. How far above is up to Cargo.
fn beside(name: &str) -> Option<PathBuf> {
    let exe = std::env::current_exe().ok()?;
    exe.ancestors()
        .skip(1)
        .map(|dir| dir.join(name))
        .find(|path| path.is_file())
}

/// Also searches `sbin`, which is not in an ordinary user's `PATH`.
pub(crate) fn on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let usual = ["/usr/sbin", "/usr/bin", "/usr/local/sbin", "/usr/local/bin"].map(PathBuf::from);
    std::env::split_paths(&path)
        .chain(usual)
        .map(|dir| dir.join(name))
        .find(|p| p.is_file())
}

fn newest_debian_postgres() -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
    let versions = versions.filter_map(|entry| {
        let number: u32 = entry.file_name().to_str()?.parse().ok()?;
        let bin = entry.path().join("bin");
        bin.join("postgres").is_file().then_some((number, bin))
    });
    versions.max().map(|(_, bin)| bin)
}

fn copy(program: &Path, into: &Path) -> Result<PathBuf> {
    let name = program.file_name().context("a program without a name")?;
    let copied = into.join(name);
    std::fs::copy(program, &copied)
        .with_context(|| format!("copy {} to {}", program.display(), into.display()))?;
    std::fs::set_permissions(&copied, PermissionsExt::from_mode(0o755))
        .with_context(|| format!("make {} executable", copied.display()))?;
    Ok(copied)
}

/// Copies the whole installation, because `postgres` looks for `share` and `lib` relative to itself.
fn copy_installation(bin: &Path, to: &Path) -> Result<PathBuf> {
    let prefix = bin
        .parent()
        .context("the PostgreSQL directory has no parent")?;
    let (from, dest) = (prefix.as_os_str().to_owned(), to.as_os_str().to_owned());
    tool("/bin/cp", vec!["-a".into(), from, dest.clone()], to)?;
    tool("/bin/chmod", vec!["-R".into(), "a+rX".into(), dest], to)?;
    Ok(to.join(bin.file_name().unwrap_or_default()))
}

fn tool(program: &str, args: Vec<OsString>, beside: &Path) -> Result<()> {
    let log = beside.with_extension("log");
    let (program, env, cwd) = (Path::new(program), BTreeMap::new(), Path::new("/"));
    let launch = Launch {
        program,
        args,
        env,
        cwd,
        log: &log,
        user: None,
        network: None,
    };
    let (status, output) = crate::process::run(&launch, COPY_LIMIT)?;
    if !status.success() {
        bail!("{} exited with {status}: {output}", program.display());
    }
    Ok(())
}

/// Whether every user can reach, read and execute this file.
fn reachable_by_all(path: &Path) -> bool {
    let mode = |path: &Path| {
        path.metadata()
            .map(|meta| meta.permissions().mode())
            .unwrap_or(0)
    };
    let Ok(path) = path.canonicalize() else {
        return false;
    };
    mode(&path) & 0o005 == 0o005 && path.ancestors().skip(1).all(|dir| mode(dir) & 0o001 != 0)
}
