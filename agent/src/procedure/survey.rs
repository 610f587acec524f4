//! Finds what would make a procedure fail on this member, before anything stops.

use super::state::{Places, State};
use super::{archive, directories, rehearsal};
use crate::backup::recovery::examine::texts;
use crate::backup::recovery::{self, Programs};
use crate::postgres::{PgContext, connect, pgdata};
use anyhow::{Context, Result, ensure};
use garden_config::layout::{Layout, Move};
use garden_config::{AgentConfig, LocalConfig, ReplicaMethod};
use nix::unistd::{AccessFlags, access};
use proto::core::seen::Upstream;
use proto::dcs::ClusterView;
use proto::procedure::{Goal, Report};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use tokio_postgres::Client;

const LOCKS: &str = "max_locks_per_transaction";

/// The longest directory whose sockets fit into `sockaddr_un`, in bytes.
const SOCKET_DIR_MAX: usize = 92;

/// What `pg_upgrade` refuses or loses, and a copy of the schema does not show.
const UPGRADE_OBSTACLES: &str = "
    SELECT format('commit or roll back the prepared transaction %L', gid) FROM pg_prepared_xacts
    UNION ALL SELECT format('database %I accepts no connections: allow them, or drop it', datname) FROM pg_database
        WHERE datname <> 'template0' AND (NOT datallowconn OR datconnlimit = -2)
    UNION ALL SELECT format('before version 17, pg_upgrade loses the position of subscription %I: drop it first', subname)
        FROM pg_subscription WHERE current_setting('server_version_num')::int < 170000";

/// Physical replication clients, which cannot follow the new data unless they are members.
const FOLLOWERS: &str =
    "SELECT r.application_name FROM pg_stat_replication r JOIN pg_stat_activity a USING (pid)
    WHERE a.datname IS NULL AND r.state IN ('streaming', 'catchup')";

const SLOTS: &str = "SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary";

/// The state of a member that has not begun, with its WAL directory. Does blocking I/O.
fn initial(config: &AgentConfig, new: Layout) -> State {
    let pg = &config.postgresql;
    let link = pg.data_dir.join("pg_wal");
    let mut options = pg.basebackup_options.iter().rev();
    let mut state = State::new(Layout::of(pg), new);
    state.wal_dir = match link.is_symlink() {
        true => fs::canonicalize(&link)
            .or_else(|_| fs::read_link(&link))
            .ok(),
        false => options.find_map(|option| Some(option.strip_prefix("--waldir=")?.into())),
    };
    state
}

/// For `doctor`: what would prevent a restore on a member that is configured for it.
pub async fn obstacles_to_a_restore(ctx: &PgContext) -> Vec<String> {
    let config = ctx.config();
    let find = move || {
        if config.commands.restore_method.is_none() && config.backup.repository.is_none() {
            return None;
        }
        let state = initial(&config, Layout::of(&config.postgresql));
        if State::read(&state.old.data_dir).ok()?.is_some() {
            return None;
        }
        let lack = room(&state, directories::size(&state.old.data_dir)).err();
        Some(
            [
                paths(&state),
                Vec::from_iter(lack.map(|err| format!("{err:#}"))),
            ]
            .concat(),
        )
    };
    let found = garden_client::disk::on_disk(find)
        .await
        .flatten()
        .unwrap_or_default();
    let advised = |text| {
        format!(
            "`gardenctl restore` would be refused: {text}. Correct that, or plan for docs/how-to/restore-by-hand.md"
        )
    };
    found.iter().map(advised).collect()
}

/// The paths before and after the procedure.
pub(super) async fn planned(programs: &Programs, goal: Goal) -> Result<State> {
    let old = Layout::of(&programs.ctx.config().postgresql);
    let Goal::Upgrade(to) = goal else {
        return Ok(initial(&programs.ctx.config(), old));
    };
    let from = programs.ctx.major_version().await?;
    ensure!(from < to, "it runs PostgreSQL {from} already");
    let new = old.renumbered(from, to);
    let bin_dir = new.bin_dir.as_ref().filter(|_| new.bin_dir != old.bin_dir).with_context(|| {
        format!("set postgresql.bin_dir to a path with a directory that is named after the version, such as /usr/lib/postgresql/{from}/bin")
    })?;
    let installed = programs
        .at(&new, &new.data_dir)
        .ctx
        .major_version()
        .await
        .ok();
    ensure!(
        installed == Some(to),
        "install PostgreSQL {to}: its programs are not in {}",
        bin_dir.display()
    );
    Ok(initial(&programs.ctx.config(), new))
}

/// Fails unless the data directory's file system can take `bytes` more, and that of a separate WAL directory a second one.
pub(super) fn room(state: &State, bytes: u64) -> Result<()> {
    let wal = state
        .wal_dir
        .iter()
        .map(|dir| (dir, directories::size(dir)));
    for (dir, bytes) in wal.chain([(&state.old.data_dir, bytes)]) {
        recovery::fits(dir, bytes)?;
    }
    Ok(())
}

/// Checks this member.
pub(super) async fn survey(
    programs: &Programs,
    local: &LocalConfig,
    goal: Goal,
    view: &ClusterView,
) -> Result<Report> {
    let mut state = planned(programs, goal).await?;
    let mut report = Report {
        bytes: directories::size(&state.old.data_dir),
        obstacles: paths(&state),
        ..Report::default()
    };
    report
        .obstacles
        .extend(settings(&programs.ctx.config(), local, &state, goal)?);
    let primary = match connect::superuser_to(&programs.ctx, None, "garden-agent procedure").await {
        Ok(client) => server(programs, &client, &state, view, &mut report).await?,
        // A restore must also work when no server starts any more.
        Err(_) if !goal.is_upgrade() => false,
        Err(err) => return Err(err).context("PostgreSQL does not accept the agent"),
    };
    if goal.is_upgrade() && !primary {
        report.obstacles.extend(refused_clone(programs, view).await);
    }
    let copied = if primary && goal.is_upgrade() {
        0
    } else {
        report.bytes
    };
    report
        .obstacles
        .extend(room(&state, copied).err().map(|err| format!("{err:#}")));
    if goal.is_upgrade() && report.obstacles.is_empty() {
        let moved = Move {
            from: state.old.clone(),
            to: state.new.clone(),
        };
        let shown = moved
            .changes()
            .filter(|(key, _, to)| *key != "config_dir" || *to != state.new.data_dir);
        report
            .notes
            .extend(shown.map(|(key, _, to)| format!("{key} becomes {}.", to.display())));
        let from = programs.ctx.major_version().await?;
        let locks = programs
            .ctx
            .config()
            .postgresql
            .parameters
            .get(LOCKS)
            .cloned();
        report
            .notes
            .extend(fewer_locks(from, goal, locks.filter(|_| primary)));
        rehearsal::rehearse(programs, &mut state, primary, &mut report)
            .await
            .context("the rehearsal has failed")?;
    }
    Ok(report)
}

/// From version 19 on, the lock table cannot grow beyond its configured size. The agent doubles only its own default.
fn fewer_locks(from: u32, goal: Goal, configured: Option<Value>) -> Option<String> {
    let value = configured?.as_i64()?;
    (from < 19 && matches!(goal, Goal::Upgrade(19..))).then(|| {
        format!(
            "From PostgreSQL 19 on, {LOCKS} = {value} allows about half as many locks. To keep their number, first run \
             `gardenctl edit-config -p {LOCKS}={}` and `gardenctl roll`.",
            value.saturating_mul(2)
        )
    })
}

/// A standby may stream over a connection that it could not open again.
async fn refused_clone(programs: &Programs, view: &ClusterView) -> Option<String> {
    let name = view.leader_name()?;
    let leader = Upstream::Member {
        name: name.clone(),
        conn_url: view.member(name)?.conn_url.clone()?,
    };
    let error = connect::replication(&programs.ctx, &leader, connect::Role::Replication)
        .await
        .err()?;
    Some(format!(
        "it could not log in to {name} for its clone: {error}"
    ))
}

/// Fails if the agent would restart with other paths or commands, as it does when it is parked.
pub(super) fn is_reloaded(config: &AgentConfig, local: &LocalConfig) -> Result<()> {
    let (in_files, _) = local.effective(&serde_json::Map::new())?;
    ensure!(
        Layout::of(&in_files.postgresql) == Layout::of(&config.postgresql)
            && in_files.commands == config.commands,
        "the agent's configuration files have changed: run `gardenctl reload`"
    );
    Ok(())
}

fn existing(path: &Path) -> &Path {
    path.ancestors().find(|dir| dir.exists()).unwrap_or(path)
}

/// What keeps the directories from being exchanged by renaming them.
pub(super) fn paths(state: &State) -> Vec<String> {
    let (old, new) = (&state.old, &state.new);
    let has_entries =
        |dir: &Path| fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
    let device = |path: &Path| fs::metadata(existing(path)).map(|meta| meta.dev()).ok();
    let mut found = Vec::new();
    let mut refuse = |wrong: bool, path: &Path, why: &str| {
        let text = format!("{} {why}", path.display());
        if wrong && !found.contains(&text) {
            found.push(text);
        }
    };
    let data = &old.data_dir;
    let is_fixed = |at: &Places| at.old.is_symlink() || device(&at.old) != device(&at.before);
    for at in state.places() {
        refuse(
            is_fixed(&at),
            &at.old,
            "is a mount point or a symbolic link, so it cannot be renamed",
        );
    }
    refuse(
        has_entries(&data.join("pg_tblspc")),
        data,
        "has tablespaces, which are not supported",
    );
    refuse(
        state
            .wal_dir
            .as_ref()
            .is_some_and(|wal| wal.starts_with(data)),
        data,
        "contains the directory to which its pg_wal links, which is not supported",
    );
    refuse(
        device(&state.before()) != device(&new.data_dir) && !is_fixed(&state.data()),
        &new.data_dir,
        "would be on another file system",
    );
    refuse(
        state.work().as_os_str().len() > SOCKET_DIR_MAX,
        &state.work(),
        "is too long a path for a socket",
    );
    if let Some(file) = pgdata::own_files::unreadable(data) {
        refuse(true, &file, "must be readable for the agent");
    }
    let mut created: Vec<_> = state.places().flat_map(Places::unused).collect();
    for (from, to) in [(data, &new.data_dir), (&old.config_dir, &new.config_dir)] {
        if from != to {
            created.push(to.clone());
        }
    }
    for dir in &created {
        refuse(
            dir.exists(),
            dir,
            "exists: move it away, or remove it if it is not needed",
        );
        let parent = existing(dir);
        refuse(
            access(parent, AccessFlags::W_OK).is_err(),
            parent,
            "must be writable for the agent",
        );
    }
    found
}

fn settings(
    config: &AgentConfig,
    local: &LocalConfig,
    state: &State,
    goal: Goal,
) -> Result<Vec<String>> {
    let mut found = Vec::new();
    if let Err(err) = is_reloaded(config, local) {
        found.push(format!("{err:#}"));
    } else if !goal.is_upgrade() {
        found.extend(match &config.commands.restore_method {
            None if config.backup.repository.is_none() && config.backup.problem.is_none() => Some(super::restore::NO_SOURCE.to_owned()),
            Some(method) if !method.reveal().contains("DATA_DIR") => Some(
                "set garden.restore_method to a command that restores a backup from before $TARGET_TIME into $DATA_DIR".to_owned(),
            ),
            _ => None,
        });
    }
    if State::read(&state.old.data_dir)?.is_some() {
        found.push(format!(
            "an earlier upgrade or restore has left {}.garden/procedure.json: remove it",
            state.old.data_dir.display()
        ));
    }
    if goal.is_upgrade() {
        found.extend(local.outdated_paths().iter().cloned());
        let is_debians = |method: &ReplicaMethod| matches!(method, ReplicaMethod::Custom(custom) if custom.command.iter().any(|word| word.ends_with("pg_clonecluster_patroni")));
        if config
            .postgresql
            .create_replica_methods
            .iter()
            .any(is_debians)
        {
            found.push("Debian's clone script is tied to the version in the cluster's name: remove postgresql.create_replica_method, and reload".to_owned());
        }
    }
    Ok(found)
}

/// Checks the running server, and returns whether it is a primary.
async fn server(
    programs: &Programs,
    client: &Client,
    state: &State,
    view: &ClusterView,
    report: &mut Report,
) -> Result<bool> {
    let query = format!(
        "SELECT NOT pg_is_in_recovery(), {}, current_setting('archive_command')",
        archive::ARCHIVES
    );
    let row = client.query_one(&query, &[]).await?;
    let (primary, archives, command): (bool, bool, String) =
        (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
    let (config, upgrades) = (programs.ctx.config(), state.old != state.new);
    for name in texts(client, FOLLOWERS)
        .await?
        .iter()
        .filter(|name| view.member(&name.as_str().into()).is_none())
    {
        match upgrades {
            true => report.obstacles.push(format!("{name} replicates from it and is no member: stop it, and create it again afterwards")),
            false => report.notes.push(format!("{name} replicates from it and is no member; create it again afterwards.")),
        }
    }
    if primary {
        report.lost_slots = texts(client, SLOTS).await?;
    }
    if !upgrades {
        return Ok(primary);
    }
    if primary {
        report
            .obstacles
            .extend(texts(client, UPGRADE_OBSTACLES).await?);
    }
    if programs.ctx.major_version().await? >= 17 {
        let kept = report.lost_slots.drain(..);
        report.notes.extend(kept.map(|slot| format!("The consumer of slot {slot} must be connected and caught up, or the upgrade goes back.")));
    }
    // The new leader upgrades the stanza of `garden.backup`, and the agent writes its own commands again.
    let archives = archives && !crate::backup::repository::is_gate(&command);
    if archives && config.commands.new_archive.is_none() {
        report.obstacles.push("the names of WAL files begin again after an upgrade: set garden.new_archive to a command that prepares the archive".to_owned());
    }
    if archives && config.commands.new_archive.is_some() {
        report.notes.push("garden.new_archive runs only on the leader, and cannot be rehearsed. If its program does not support the new version, the upgrade goes back after the whole pause.".to_owned());
    }
    let old = state.old.data_dir.to_string_lossy();
    if state.old.data_dir != state.new.data_dir {
        if archives && command.contains("pgbackrest") && !command.contains("PWD") {
            report.obstacles.push("the data directory will move: add --pg1-path=$PWD to pgBackRest's archive_command and restore_command".to_owned());
        }
        let names_it = |text: &str| text.contains(&format!("{old}/"));
        let fixed = config
            .postgresql
            .parameters
            .iter()
            .filter(|(_, value)| value.as_str().is_some_and(names_it));
        report.obstacles.extend(fixed.map(|(name, _)| {
            format!("the data directory will move: give parameter {name} a relative path")
        }));
    }
    Ok(primary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_explicit_lock_limit_is_named_in_an_upgrade_across_version_19() {
        let note = |from, to, value: Option<i64>| {
            fewer_locks(from, Goal::Upgrade(to), value.map(Value::from))
        };
        assert!(note(15, 19, Some(64)).is_some_and(|text| text.contains("=128`")));
        for silent in [
            note(18, 19, None),
            note(17, 18, Some(64)),
            note(19, 20, Some(64)),
        ] {
            assert_eq!(silent, None);
        }
    }
}
