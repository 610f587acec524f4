//! The agent's program and unit.

use super::CONFIG;
use super::systemd::{self, AGENT, UNITS};
use crate::error::CtlResult;
use crate::output::console;
use crate::setup::files::{self, Access, failed};
use garden_config::{Loader, LocalConfig};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const PACKAGED: &str = "/usr/bin/garden-agent";

/// Where the program is installed without a package, its second name, and the symbols of `put-programs`.
const LOCAL: [&str; 3] = [
    "/usr/local/bin/garden-agent",
    "/usr/local/bin/gardenctl",
    "/usr/lib/debug/usr/local/bin/garden-agent.debug",
];

/// Whether this program is from the package, which also has the units that run it.
pub(super) fn is_packaged() -> bool {
    std::env::current_exe().is_ok_and(|own| own.starts_with("/usr/bin"))
}

/// Copies `garden-agent` from a directory, or else this program, to `/usr/local/bin`.
pub(super) fn put_programs(dir: Option<&Path>) -> CtlResult<()> {
    let from = dir.map_or(PathBuf::from("/proc/self/exe"), |dir| {
        dir.join("garden-agent")
    });
    let [agent, ctl, _] = LOCAL.map(Path::new);
    files::put(
        agent,
        fs::read(&from).map_err(failed("read", &from))?,
        Access::PROGRAM,
    )?;
    let inode = |path: &Path| fs::metadata(path).map(|found| found.ino()).ok();
    if inode(agent) != inode(ctl) {
        let link = files::unfinished(ctl);
        files::remove(&link)?;
        fs::hard_link(agent, &link).map_err(failed("write", ctl))?;
        files::rename(&link, ctl)?;
    }
    Ok(())
}

/// Removes what was installed without a package.
pub fn remove_programs() -> CtlResult<()> {
    LOCAL.iter().try_for_each(files::remove)
}

/// The agent's configuration, without the variables of this shell.
pub fn local_config() -> CtlResult<LocalConfig> {
    Ok(Loader::new(Some(Path::new(CONFIG)), Default::default())?.load()?)
}

/// Installs the agent's unit, and makes it wait for the volumes of the data directory, its WAL and its tablespaces.
pub fn agent_unit() -> CtlResult<()> {
    if !is_packaged() {
        systemd::put_unit(AGENT)?;
        let readme = Path::new("/usr/local/share/doc/garden-agent");
        files::make_dir(readme, 0o755)?;
        let text = include_str!("../../../../../deploy/systemd/README.md");
        files::put(readme.join("README.md"), text, Access::PUBLIC)?;
    }
    let written = local_config().ok().and_then(|local| {
        let dir = local.doc().get("postgresql")?.get("data_dir")?.as_str()?;
        Some(PathBuf::from(dir)).filter(|dir| dir.is_absolute())
    });
    let Some(dir) = written else {
        console::complain(&format!(
            "warning: found no absolute data_dir in {CONFIG}. Add RequiresMountsFor=DATA_DIR with: systemctl edit garden-agent"
        ));
        return Ok(());
    };
    let drop_ins = Path::new(UNITS).join(format!("{}.d", AGENT.name));
    files::make_dir(&drop_ins, 0o755)?;
    files::put(
        drop_ins.join("data-dir.conf"),
        drop_in(&dir)?,
        Access::PUBLIC,
    )
}

fn drop_in(dir: &Path) -> CtlResult<String> {
    let mut paths = vec![dir.to_owned(), dir.join("pg_wal")];
    paths.extend(files::entries(dir.join("pg_tblspc"))?);
    // systemd does not follow symbolic links, and a link may lead to a volume that is not mounted now.
    let paths: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
    let arguments: Vec<&str> = ["-m", "--"]
        .into_iter()
        .chain(paths.iter().map(|path| &**path))
        .collect();
    let resolved = systemd::demand("realpath", &arguments)?;
    let dir = dir.to_string_lossy();
    let mounts: BTreeSet<&str> = resolved.lines().chain([&*dir]).collect();
    let mounts: String = mounts
        .iter()
        .flat_map(|path| ["RequiresMountsFor=\"", *path, "\"\n"])
        .collect();
    let text = format!(
        "[Unit]\n{mounts}[Service]\nEnvironment=\"POSTMASTER_PID_FILE={dir}/postmaster.pid\"\n"
    );
    Ok(text.replace('%', "%%"))
}

/// What the agent finds wrong with its configuration, one line each. An etcd that was just installed cannot respond yet,
/// so `expects_etcd` leaves that out.
pub fn problems(expects_etcd: bool) -> CtlResult<Vec<String>> {
    let [local, ..] = LOCAL;
    let program = if is_packaged() { PACKAGED } else { local };
    let arguments = [
        "-u",
        "postgres",
        "--",
        program,
        "--validate-config",
        "--ignore-listen-port",
        CONFIG,
    ];
    let output = systemd::run("/sbin/runuser", &arguments)?;
    if output.status.success() {
        return Ok(Vec::new());
    }
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let is_expected =
        |line: &&str| expects_etcd && line.starts_with("etcd") && line.contains("not reachable");
    Ok(said
        .lines()
        .filter(|line| !is_expected(line))
        .map(str::to_owned)
        .collect())
}
