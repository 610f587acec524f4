//! The directories that the agent must write, and the programs that it must run.

use crate::postgres::context::PgContext;
use garden_config::value::shell_words;
use garden_config::{PostgresConfig, ReplicaMethod};
use garden_report::rest::preflight::{Problem, Topic};
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use std::path::Path;

/// Checks the directories and programs. Does blocking I/O.
pub(super) fn problems(ctx: &PgContext) -> Vec<Problem> {
    let config = ctx.config();
    let pg = &config.postgresql;
    let mut found = directories(pg);
    found.extend(journal(pg));
    found.extend(scripts(pg));
    for (name, purpose) in programs(pg) {
        let path = ctx.bin(name);
        if let Err(why) = access(&path, AccessFlags::X_OK) {
            let text = format!(
                "{name}, which is needed {purpose}, cannot be run as {} ({}). Install it, or correct postgresql.bin_dir \
                 or postgresql.bin_name",
                path.display(),
                why.desc()
            );
            found.push(Problem::new(Topic::Program, text));
        }
    }
    found
}

fn directories(pg: &PostgresConfig) -> Vec<Problem> {
    let mut users = [&pg.superuser, &pg.replication]
        .into_iter()
        .chain(&pg.rewind);
    let has_password = users.any(|user| user.password.is_some());
    let wanted = [
        ("postgresql.data_dir", Some(pg.data_dir.as_path())),
        ("postgresql.config_dir", Some(pg.config_dir.as_path())),
        (
            "postgresql.pgpass",
            pg.pgpass.parent().filter(|_| has_password),
        ),
    ];
    let mut seen = Vec::new();
    let mut found = Vec::new();
    for (key, dir) in wanted {
        let Some(dir) = dir.filter(|dir| !seen.contains(dir)) else {
            continue;
        };
        seen.push(dir);
        if let Some(why) = not_writable(dir) {
            let text = format!(
                "the agent needs to write the directory of {key} to start PostgreSQL or follow a new leader, but {why}"
            );
            found.push(Problem::new(Topic::Directory, text));
        }
    }
    found
}

fn journal(pg: &PostgresConfig) -> Option<Problem> {
    let path = crate::journal::path(&pg.data_dir);
    let why = not_writable(path.parent()?).or_else(|| not_writable(&path))?;
    let text = format!(
        "the journal {} cannot be written, so the decisions are lost when the agent restarts: {why}, and restart the agent",
        path.display()
    );
    Some(Problem::new(Topic::Journal, text))
}

/// Why `path` can be neither written nor created, and what to do.
fn not_writable(path: &Path) -> Option<String> {
    let existing = path.ancestors().find(|path| path.exists())?;
    let why = access(existing, AccessFlags::W_OK).err()?;
    let advice = match why {
        Errno::EROFS => {
            "Add it to ReadWritePaths of the agent's systemd unit, or mount it for writing"
        }
        _ if existing == path => "Give it to the agent's user",
        _ => "Create the missing directory for the agent's user",
    };
    let (existing, why) = (existing.display(), why.desc());
    Some(format!("{existing} is not writable ({why}). {advice}"))
}

/// The programs that this configuration needs later, each with its purpose.
fn programs(pg: &PostgresConfig) -> Vec<(&'static str, &'static str)> {
    let mut programs = vec![
        ("postgres", "for each start"),
        ("pg_controldata", "for each start"),
        (
            "pg_waldump",
            "to compare the WAL of an old leader with that of the new one",
        ),
    ];
    if pg.use_pg_rewind {
        programs.push(("pg_rewind", "for an old leader to rejoin"));
    }
    let methods = &pg.create_replica_methods;
    if methods.is_empty() || methods.contains(&ReplicaMethod::Basebackup) {
        programs.push(("pg_basebackup", "to reinitialize this member"));
    }
    programs
}

/// Finds the operator's scripts that cannot be run. Most of them are first needed in a failover.
fn scripts(pg: &PostgresConfig) -> Vec<Problem> {
    let mut commands: Vec<(String, Option<&str>)> = vec![
        ("pre_promote".into(), pg.pre_promote.as_deref()),
        ("before_stop".into(), pg.before_stop.as_deref()),
    ];
    commands.extend(
        pg.callbacks
            .iter()
            .map(|(name, command)| (format!("the callback {name}"), Some(command.as_str()))),
    );
    for name in ["archive_command", "restore_command"] {
        let command = pg.parameters.get(name).or(pg.recovery_conf.get(name));
        commands.push((name.into(), command.and_then(|value| value.as_str())));
    }
    let first = |(key, command): (String, Option<&str>)| {
        Some((key, shell_words(command?)?.into_iter().next()?))
    };
    let mut programs: Vec<(String, String)> = commands.into_iter().filter_map(first).collect();
    for method in &pg.create_replica_methods {
        if let ReplicaMethod::Custom(method) = method {
            programs.extend(method.command.first().map(|program| {
                (
                    format!("the replica method {}", method.name),
                    program.clone(),
                )
            }));
        }
    }
    let problem = |(key, program)| {
        Problem::new(
            Topic::Setting,
            format!(
                "{key} needs the program {program}, which is missing or not executable. Install it, or correct the setting"
            ),
        )
    };
    programs
        .into_iter()
        .filter(|(_, program)| is_missing(program))
        .map(problem)
        .collect()
}

/// Words that only a shell understands, and relative paths, are not judged.
fn is_missing(program: &str) -> bool {
    const SHELL: [&str; 14] = [
        ".", "case", "cd", "command", "eval", "exec", "exit", "export", "for", "if", "set",
        "umask", "until", "while",
    ];
    let is_plain = program
        .chars()
        .all(|c| c.is_alphanumeric() || "/_-.".contains(c))
        && !SHELL.contains(&program);
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    is_plain
        && (program.starts_with('/') || !program.contains('/'))
        && std::env::split_paths(&path)
            .all(|dir| access(&dir.join(program), AccessFlags::X_OK).is_err())
}
