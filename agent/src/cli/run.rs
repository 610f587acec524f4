//! Executes the command line of `garden-agent`.

use super::args::{self, Invocation};
use super::check;
use super::describe;
use super::exit::Exit;
use crate::journal::{self, Replayed};
use crate::log::GuardianLines;
use crate::member::Ending;
use garden_config::{Loader, LogConfig, env, generate, schema, validate};
use garden_ctl::manual;
use garden_guardian::supervise;
use garden_report::text::printable;
use nix::unistd::{Uid, User, geteuid};
use std::ffi::OsString;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

/// The number of tokio worker threads for the etcd watch, the REST API and PostgreSQL jobs, which
/// need little CPU. The main loop, lease renewal and blocking work have their own threads. A second
/// worker would only add wakeups, because it is woken together with the first.
const WORKERS: usize = 1;

/// Does what the command line asks for.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let invocation = match args::parse(arguments.iter().cloned()) {
        Ok(invocation) => invocation,
        Err(err) => {
            // Prints the help or the usage error. A failure to print cannot be reported.
            let _ = err.print();
            return ExitCode::from(u8::try_from(err.exit_code()).unwrap_or(2));
        }
    };
    match invocation {
        Invocation::Guardian(words) => {
            let lines = GuardianLines::new(&LogConfig::default());
            ExitCode::from(garden_guardian::main(&words, Box::new(lines)))
        }
        Invocation::FetchWal(args) => crate::postgres::fetch_wal::main(&args),
        Invocation::ArchivePush(args) => crate::backup::repository::gate::main(&args),
        Invocation::Checkup(args) => match crate::checkup::child::main(&args) {
            Ok(()) => Exit::Success.into(),
            Err(err) => failure(&*err),
        },
        Invocation::Survey => ended(super::survey::main()),
        Invocation::Staging(args) => ended(super::clone::main(&args)),
        Invocation::Recover(args) => ended(super::recover::main(&args)),
        Invocation::Replay(file) => replay(&file),
        Invocation::Version(line) => {
            println!("{line}");
            Exit::Success.into()
        }
        Invocation::PrintSchema => printed(print_schema()),
        Invocation::Completion(shell) => printed(manual::complete(args::command(), shell)),
        Invocation::Man(directory) => printed(manual::pages(args::command(), &directory)),
        // As pid 1 of a container, this process reaps orphans and forwards signals, and runs the agent as its child.
        Invocation::Run { config } if supervise::is_first_process() => {
            let log = log_section(config.as_deref()).unwrap_or_default();
            garden_guardian::note::print_with(Box::new(GuardianLines::new(&log)));
            ExitCode::from(supervise::run(arguments.get(1..).unwrap_or_default()))
        }
        Invocation::Run { config } => agent(config.as_deref()),
        Invocation::Validate {
            config,
            ignore_listen_port,
            print,
            startable,
        } => {
            let options = validate::ValidateOptions {
                ignore_listen_port,
                print,
                startable,
            };
            validated(config.as_deref(), options)
        }
        Invocation::GenerateSample { output } => {
            printed(generate::sample(output.as_deref(), &env::capture()))
        }
        Invocation::Generate { output, dsn } => printed(describe::run(
            output.as_deref(),
            dsn.as_deref(),
            &env::capture(),
        )),
    }
}

/// The status of a command that has printed its own output.
fn ended(outcome: anyhow::Result<()>) -> ExitCode {
    outcome.map_or_else(|err| failure(&*err), |()| Exit::Success.into())
}

/// `--validate-config`.
fn validated(path: Option<&Path>, options: validate::ValidateOptions) -> ExitCode {
    let local = match Loader::new(path, env::capture()).and_then(|loader| loader.load()) {
        Ok(local) => local,
        Err(err) => return failure(&err),
    };
    let config = local.effective(&local.bootstrap_dcs().unwrap_or_default());
    // `validate::run` reports the errors in the configuration itself.
    let outside = config.map_or_else(|_| Vec::new(), |(config, _)| check::problems(&config));
    if validate::run(&local, options, outside) {
        Exit::Success.into()
    } else {
        Exit::Failure.into()
    }
}

/// The `log` section of the configuration; `None` if the configuration is invalid.
fn log_section(path: Option<&Path>) -> Option<LogConfig> {
    let local = Loader::new(path, env::capture()).ok()?.load().ok()?;
    let (config, _) = local.effective(&serde_json::Map::new()).ok()?;
    Some(config.log)
}

fn failure(err: &dyn std::error::Error) -> ExitCode {
    eprintln!("{}", garden_guardian::note::chain(err));
    Exit::Failure.into()
}

fn printed<E: std::error::Error + 'static>(outcome: Result<(), E>) -> ExitCode {
    match outcome {
        Ok(()) => Exit::Success.into(),
        Err(err) => failure(&err),
    }
}

/// Prints the JSON schema of the configuration.
fn print_schema() -> std::io::Result<()> {
    let text = serde_json::to_string_pretty(&schema::schema())?;
    writeln!(std::io::stdout().lock(), "{text}")
}

fn agent(path: Option<&Path>) -> ExitCode {
    crate::hangup::catch();
    // Read now, because the path is lost when a package replaces the file.
    let program = std::env::current_exe();
    let environment = env::capture();
    let loaded = Loader::new(path, environment).and_then(|loader| {
        let local = loader.load()?;
        let (config, _) = local.effective(&serde_json::Map::new())?;
        Ok((loader, local, config))
    });
    let (loader, local, config) = match loaded {
        Ok(loaded) => loaded,
        Err(err) => return failure(&err),
    };
    // Check this before any file is written, because PostgreSQL could not use files owned by root.
    if geteuid().is_root() {
        eprintln!("{}", not_as_root(&config.postgresql.data_dir));
        return Exit::Failure.into();
    }
    let telemetry = match crate::log::init(&config.log) {
        Ok(telemetry) => Arc::new(telemetry),
        Err(err) => return failure(&err),
    };
    let mut problems = check::problems(&config);
    // An existing member must survive the upgrade that finds such a mistake.
    if !config.postgresql.data_dir.join("PG_VERSION").exists() {
        problems.extend(config.postgresql.mistaken_logins());
    }
    for problem in &problems {
        tracing::error!(critical = true, "{problem}");
    }
    if !problems.is_empty() {
        return finish(telemetry, Exit::Failure.code());
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKERS)
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(err) => return failure(&err),
    };
    let ended = runtime.block_on(crate::member::run(loader, local, Arc::clone(&telemetry)));
    // Do not wait for background tasks: a task that hangs, for example on a disk, must not block
    // the exit.
    runtime.shutdown_background();
    let code = match ended {
        Ok(Ending::Exit(code)) => code,
        Ok(Ending::Again) => {
            let _ = finish(telemetry, 0);
            return failure(&execute_again(program));
        }
        Err(err) => {
            tracing::error!(critical = true, "{}", garden_guardian::note::chain(&err));
            Exit::Failure.code()
        }
    };
    finish(telemetry, code)
}

/// Replaces this process, so that a service manager sees no exit. Returns only after a failure.
fn execute_again(program: std::io::Result<PathBuf>) -> std::io::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let program = program.unwrap_or_else(|_| name.clone().into());
    std::process::Command::new(program)
        .arg0(name)
        .args(arguments)
        .exec()
}

fn not_as_root(data_dir: &Path) -> String {
    let owner = std::fs::metadata(data_dir).map(|meta| Uid::from_raw(meta.uid()));
    let owner = owner.ok().filter(|owner| !owner.is_root());
    let owner = owner.and_then(|owner| User::from_uid(owner).ok().flatten());
    let owner = owner.map_or_else(|| String::from("postgres"), |user| user.name);
    format!(
        "root must not run PostgreSQL or its agent: start it as {owner}, with systemd or with \
         `runuser -u {owner} -- garden-agent FILE`"
    )
}

/// Flushes the log.
fn finish(telemetry: Arc<crate::log::TelemetryGuard>, code: u8) -> ExitCode {
    // Abandoned background tasks may still hold a reference. Dropping the last reference then flushes the log.
    match Arc::try_unwrap(telemetry).map(crate::log::TelemetryGuard::shutdown) {
        Ok(Err(_)) if code == 0 => Exit::LogLost.into(),
        _ => ExitCode::from(code),
    }
}

fn replay(file: &PathBuf) -> ExitCode {
    let text = match std::fs::read_to_string(file) {
        Ok(text) => text,
        Err(err) => {
            eprintln!("{}: {err}", file.display());
            return Exit::Failure.into();
        }
    };
    let mut same = true;
    for outcome in journal::replay(&text) {
        match outcome {
            Replayed::Same { reason } => println!("same     {}", printable(&reason)),
            Replayed::SameRule { reason } => {
                same = false;
                println!("DIFFERS in details, same rule: {}", printable(&reason));
            }
            Replayed::Differs { recorded, now } => {
                same = false;
                let (recorded, now) = (printable(&recorded), printable(&now));
                println!("DIFFERS\n  recorded: {recorded}\n  now: {now}");
            }
            Replayed::Unreadable { line, problem } => {
                same = false;
                let problem = printable(&problem);
                println!("line {line} is not a journal entry of this version: {problem}");
            }
        }
    }
    if same {
        Exit::Success.into()
    } else {
        Exit::Failure.into()
    }
}
