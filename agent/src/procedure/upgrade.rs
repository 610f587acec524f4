//! Runs `initdb` and `pg_upgrade`, in the same way for the rehearsal and for the real upgrade.

use super::state::{Staged, State};
use super::{config_files, directories};
use crate::backup::recovery::Programs;
use crate::backup::recovery::{PORT, Private, tail};
use crate::postgres::tool::{self, Tool};
use crate::postgres::{conf, connect, pgdata};
use anyhow::{Context, Result, bail};
use garden_config::layout::Layout;
use proto::procedure::Report;
use std::fs;
use std::path::Path;

/// The options of `initdb` that `pg_upgrade` needs to be equal. They come from the server, because `bootstrap.initdb`
/// need not have created it. The user comes first.
const OPTIONS: &str = "SELECT array_remove(ARRAY[
        '--username=' || (SELECT rolname FROM pg_roles WHERE oid = 10),
        '--encoding=' || pg_encoding_to_char(encoding), '--lc-collate=' || datcollate, '--lc-ctype=' || datctype,
        '--wal-segsize=' || pg_size_bytes(current_setting('wal_segment_size')) / 1048576,
        CASE WHEN current_setting('data_checksums') = 'on' THEN '--data-checksums' END,
        CASE WHEN current_setting('data_directory_mode') = '0750' THEN '--allow-group-access' END
    ]::text[], NULL) FROM pg_database WHERE datname = 'template0'";

/// How many lines of `pg_upgrade`'s files an error quotes.
const QUOTED_LINES: usize = 8;

/// Reads the options of `initdb` from the running server.
pub(super) async fn initdb_options(programs: &Programs) -> Result<Vec<String>> {
    let client = connect::superuser_to(&programs.ctx, None, "garden-agent procedure").await?;
    Ok(client.query_one(OPTIONS, &[]).await?.try_get(0)?)
}

/// The user that has created the cluster, as whom `pg_upgrade` must connect.
pub(super) fn install_user(state: &State) -> Result<&str> {
    let user = state
        .initdb
        .first()
        .and_then(|option| option.strip_prefix("--username="));
    user.context("the options of initdb are not known")
}

/// A private server with the programs of `layout` and the member's present configuration.
pub(super) fn server(programs: &Programs, state: &State, layout: &Layout, dir: &Path) -> Private {
    let old = programs.at(&state.old, dir).ctx.config();
    Private {
        programs: programs.at(layout, dir),
        work: state.work(),
        config_file: conf::main_file(&old.postgresql),
        as_member: false,
        install_user: install_user(state).ok().map(str::to_owned),
    }
}

/// A private server with all files of `layout`, as the member would start it.
pub(super) fn server_as_member(programs: &Programs, state: &State, layout: &Layout) -> Private {
    let programs = programs.at(layout, &layout.data_dir);
    Private {
        config_file: conf::main_file(&programs.ctx.config().postgresql),
        programs,
        work: state.work(),
        as_member: true,
        install_user: None,
    }
}

/// Starts and stops the upgraded data once, after the commit. If its last checkpoint has `wal_level = minimal`, a
/// member whose first start is interrupted cannot recover.
pub(super) async fn seal(programs: &Programs, state: &State) -> Result<()> {
    let dir = &state.new.data_dir;
    let has_been_a_member = [pgdata::STATE_FILE, "standby.signal"]
        .iter()
        .any(|name| dir.join(name).exists());
    if has_been_a_member || !dir.join("PG_VERSION").exists() {
        return Ok(());
    }
    let server = server_as_member(programs, state, &state.new);
    server.start(&[]).await?;
    server.stop().await
}

/// Creates the empty cluster in the staged directory.
async fn initdb_staged(programs: &Programs, state: &State) -> Result<()> {
    let new = server(programs, state, &state.new, &state.staging());
    new.stop().await?;
    directories::remove_staged(state)?;
    let wal = state
        .wal()
        .map(|wal| format!("--waldir={}", wal.staging.display()));
    initdb(&new, state, wal.as_deref().as_slice()).await
}

/// Replaces the server's data directory with a new cluster.
pub(super) async fn initdb(server: &Private, state: &State, more: &[&str]) -> Result<()> {
    server.discard().await?;
    let programs = &server.programs;
    let fixed = [
        "--auth-local=peer",
        "--auth-host=scram-sha-256",
        "--locale=C",
    ];
    let mut args = [&fixed, more].concat();
    args.extend(state.initdb.iter().map(String::as_str));
    if programs.ctx.major_version().await? >= 18 && !args.contains(&"--data-checksums") {
        args.push("--no-data-checksums");
    }
    programs.doing("running initdb");
    programs
        .run(
            programs
                .tool("initdb", &args)
                .arg("-D")
                .arg(programs.ctx.data_dir()),
        )
        .await
        .map(drop)
}

/// Runs `pg_upgrade --link`, and returns the seconds that it took.
pub(super) async fn pg_upgrade(old: &Private, new: &Private, state: &State) -> Result<f64> {
    let (programs, port) = (&new.programs, PORT.to_string());
    let jobs = std::thread::available_parallelism()
        .map_or(1, |cores| cores.get().min(8))
        .to_string();
    let (old_options, new_options) = (
        old.options(&[]).await?,
        new.options(&["archive_mode=off"]).await?,
    );
    let user = install_user(state)?;
    let args = [
        "--link",
        "-j",
        &jobs,
        "-U",
        user,
        "-p",
        &port,
        "-P",
        &port,
        "-o",
        &old_options,
        "-O",
        &new_options,
    ];
    let mut command = Tool {
        cwd: Some(state.work()),
        ..programs.tool("pg_upgrade", &args)
    }
    .arg("-s")
    .arg(state.work());
    for (server, bin, data) in [(old, "-b", "-d"), (new, "-B", "-D")] {
        let config = server.programs.ctx.config();
        let bin_dir = config
            .postgresql
            .bin_dir
            .as_ref()
            .context("postgresql.bin_dir is not set")?;
        command = command
            .arg(bin)
            .arg(bin_dir)
            .arg(data)
            .arg(&config.postgresql.data_dir);
    }
    programs.doing("running pg_upgrade");
    let output = tool::run_until(command, &programs.cancel).await?;
    if !output.status.success() {
        let words = output.last_words();
        // The steps that have passed say nothing about the failure.
        let words = words
            .rsplit("  ok | ")
            .next()
            .unwrap_or_default()
            .split_whitespace()
            .filter(|word| *word != "|");
        let words = Vec::from_iter(words).join(" ");
        let cause = words.split(" Consult the last").next().unwrap_or_default();
        let quotes = details(&programs.ctx.data_dir().join("pg_upgrade_output.d"));
        bail!("pg_upgrade: {}{quotes}", headline(cause, &quotes));
    }
    Ok(output.took.as_secs_f64())
}

/// What `pg_upgrade` has printed, unless `pg_restore` names the cause. The server's log also has harmless errors, and those
/// of the sessions that ended after the first failure.
fn headline(printed: &str, quotes: &str) -> String {
    let of_restore = quotes
        .lines()
        .filter(|line| line.contains("pg_restore: error:"));
    let mut errors = of_restore.filter_map(|line| line.split_once("ERROR:"));
    match errors.next() {
        Some((_, error)) => format!(
            "the new version refuses the schema: {}. Check that it has your extensions, and that it is the latest minor \
             release: one that is older than the present version's may not know all that this has stored",
            error.trim()
        ),
        None => printed.to_owned(),
    }
}

/// The findings and errors in `pg_upgrade`'s files, which are removed with the new data directory.
fn details(dir: &Path) -> String {
    let quote = |entry: fs::DirEntry| {
        let path = entry.path();
        let is_list = match path.extension().and_then(|end| end.to_str()) {
            _ if path.is_dir() => return details(&path),
            Some("txt") => true,
            Some("log") => false,
            _ => return String::new(),
        };
        let matters = |line: &&str| {
            is_list
                || ["ERROR:", "FATAL:", "TOC entry"]
                    .iter()
                    .any(|mark| line.contains(mark))
        };
        let text = tail(&path);
        text.lines()
            .filter(matters)
            .take(QUOTED_LINES)
            .flat_map(|line| ["\n    ", line])
            .collect()
    };
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(quote)
        .collect()
}

/// Creates the empty cluster while clients still work.
pub(super) async fn create(programs: &Programs, state: &mut State) -> Result<()> {
    state.initdb = initdb_options(programs).await?;
    state.set_staged(Staged::Nothing)?;
    initdb_staged(programs, state).await?;
    state.set_staged(Staged::Empty)
}

/// Stops the servers that an interrupted `pg_upgrade` has left.
pub(super) async fn stop_servers(programs: &Programs, state: &State) -> Result<()> {
    server_as_member(programs, state, &state.new).stop().await?;
    server(programs, state, &state.old, &state.old.data_dir)
        .stop()
        .await?;
    server(programs, state, &state.new, &state.staging())
        .stop()
        .await
}

/// Upgrades the parked leader's data into the staged directory. The old data stays usable until the new one is started.
pub(super) async fn convert(programs: &Programs, state: &mut State) -> Result<Report> {
    let old = server(programs, state, &state.old, &state.old.data_dir);
    let new = server(programs, state, &state.new, &state.staging());
    match &state.staged {
        Staged::Upgraded(report) => return Ok(report.clone()),
        Staged::Empty => {}
        Staged::Nothing | Staged::Restored(..) => {
            stop_servers(programs, state).await?;
            directories::enable(&state.old.data_dir)?;
            initdb_staged(programs, state).await?;
        }
    }
    state.set_staged(Staged::Nothing)?;
    copy_altered_settings(state, &new)?;
    let seconds = pg_upgrade(&old, &new, state).await?;
    sync_last_checkpoint(&state.staging()).context("could not sync the upgraded data")?;
    config_files::into_staging(state)?;
    let report = Report {
        seconds,
        identity: Some(new.programs.identity().await?),
        ..Report::default()
    };
    state.set_staged(Staged::Upgraded(report.clone()))?;
    Ok(report)
}

/// After it has synced the directory, `pg_upgrade` runs the server once more with `fsync = off`.
fn sync_last_checkpoint(dir: &Path) -> std::io::Result<()> {
    let wal = dir.join("pg_wal");
    for entry in fs::read_dir(&wal)? {
        fs::File::open(entry?.path())?.sync_all()?;
    }
    fs::File::open(wal)?.sync_all()?;
    fs::File::open(dir.join("global/pg_control"))?.sync_all()
}

/// Gives a new cluster the settings of `ALTER SYSTEM`, such as libraries to preload.
pub(super) fn copy_altered_settings(state: &State, server: &Private) -> Result<()> {
    let name = "postgresql.auto.conf";
    let file = state.old.data_dir.join(name);
    if file.exists() {
        fs::copy(file, server.programs.ctx.data_dir().join(name))?;
    }
    Ok(())
}
