//! The directories that the agent must write, and the programs that it must run.

use crate::postgres::context::PgContext;
use crate::postgres::pgdata::{kept, own_files};
use garden_config::layout::{not_writable, pgpass_dir, with_suffix};
use garden_config::value::shell_words;
use garden_config::{PostgresConfig, ReplicaMethod};
use garden_report::rest::preflight::{Problem, Topic};
use nix::unistd::{AccessFlags, access};

/// Checks the directories and programs. Does blocking I/O.
pub(super) fn problems(ctx: &PgContext) -> Vec<Problem> {
    let config = ctx.config();
    let pg = &config.postgresql;
    let mut found = directories(pg);
    found.extend(journal(pg));
    found.extend(replacement(pg));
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
    let wanted = [
        ("postgresql.data_dir", Some(pg.data_dir.as_path())),
        ("postgresql.config_dir", Some(pg.config_dir.as_path())),
        ("postgresql.pgpass", pgpass_dir(pg)),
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
        "the journal {} cannot be written, so the decisions are lost when the agent restarts, and this member's own files in a \
         rewind or reinit: {why}, and restart the agent",
        path.display()
    );
    Some(Problem::new(Topic::Journal, text))
}

/// Finds what would stop a rewind or a clone halfway, on this member or from it, or would lose this member's files.
fn replacement(pg: &PostgresConfig) -> Vec<Problem> {
    let dir = &pg.data_dir;
    let unreadable = own_files::unreadable_for_copy(dir).map(|file| {
        format!(
            "PostgreSQL cannot read {}, so no member can be rewound or cloned from this one. Correct its owner or mode, \
             or move it out of the data directory",
            file.display()
        )
    });
    let obstacle = unreadable.or_else(|| kept::obstacle(pg));
    let mut found = Vec::from_iter(obstacle.map(|text| Problem::new(Topic::Rewind, text)));
    if kept::is_on_another_disk(dir) {
        let text = format!(
            "{} is on another file system than data_dir. It holds the journal, rescued WAL, and this member's own files \
             during a rewind or reinit, so it must have room for them and outlast a reboot or a container. Use a directory \
             below the volume's root as data_dir, or make that path a link to the volume",
            with_suffix(dir, "garden").display()
        );
        found.push(Problem::new(Topic::Journal, text));
    }
    found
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
    is_plain
        && (program.starts_with('/') || !program.contains('/'))
        && garden_config::programs::find(program).is_none()
}
