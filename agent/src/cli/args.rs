//! The command line of `garden-agent`, which is Patroni's plus a few subcommands.
//!
//! ```text
//! garden-agent [CONFIG]                                      run the agent
//! garden-agent --validate-config [-i] [-p] [CONFIG]          check, and print when asked
//! garden-agent --generate-sample-config [FILE]               write an example
//! garden-agent --generate-config [--dsn DSN] [FILE]          write the configuration of a server
//! garden-agent guardian …                                    the postmaster's parent (internal)
//! garden-agent fetch-wal …                                   the wrapper around restore_command (internal)
//! garden-agent archive-push …                                the archive_command of garden.backup (internal)
//! garden-agent survey                                        what a repository contains, for gardenctl (internal)
//! garden-agent clone ORIGINAL FILE …                         create a staging cluster from a backup
//! garden-agent recover [CONFIG] --into DIR …                 recover a backup, without a cluster
//! garden-agent replay FILE                                   repeat the decisions of a journal
//! garden-agent --print-schema                                a JSON schema of the file, for editors
//! garden-agent completion SHELL, garden-agent man DIR        for the shell, for man
//! ```

use clap::{Args, CommandFactory, Parser, Subcommand};
use garden_ctl::manual::{Completion, Man};
use proto::version::PATRONI_VERSION;
use proto::version::VERSION;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// What the process is asked to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// Run the agent.
    Run {
        /// The configuration file or directory.
        config: Option<PathBuf>,
    },
    /// Check the configuration and exit.
    Validate {
        /// The configuration file or directory.
        config: Option<PathBuf>,
        /// Do not report `listen` ports that are already in use.
        ignore_listen_port: bool,
        /// Print the merged configuration when it is fine.
        print: bool,
        /// Report as errors only the problems that prevent a start.
        startable: bool,
    },
    /// Write a sample configuration.
    GenerateSample {
        /// The output file; `None`: standard output.
        output: Option<PathBuf>,
    },
    /// Write the configuration of a running PostgreSQL.
    Generate {
        /// The output file; `None`: standard output.
        output: Option<PathBuf>,
        /// libpq connection string or URL.
        dsn: Option<String>,
    },
    /// Print the JSON schema of the configuration and exit.
    PrintSchema,
    /// Print the completion of a shell and exit.
    Completion(clap_complete::Shell),
    /// Write man pages and exit.
    Man(PathBuf),
    /// Print this line and exit.
    Version(String),
    /// Run the guardian with these arguments.
    Guardian(Vec<OsString>),
    /// Run a `restore_command` for PostgreSQL.
    FetchWal(crate::postgres::fetch_wal::Args),
    /// Archive a WAL file for PostgreSQL.
    ArchivePush(crate::backup::repository::gate::Args),
    /// Run the checks of `doctor` for the agent.
    Checkup(crate::checkup::child::Args),
    /// Print what a repository contains.
    Survey,
    /// Create a staging cluster.
    Staging(Box<super::clone::Args>),
    /// Recover a backup into a directory.
    Recover(super::recover::Args),
    /// Replay the decisions in a journal.
    Replay(PathBuf),
}

/// A high-availability agent for PostgreSQL that takes Patroni's place.
#[derive(Debug, Parser)]
#[command(
    name = "garden-agent",
    disable_version_flag = true,
    args_conflicts_with_subcommands = true,
    subcommand_precedence_over_arg = true,
    // As in Patroni, options may be repeated (wrapper scripts do that) and abbreviated.
    args_override_self = true,
    infer_long_args = true
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    arguments: Arguments,
}

#[derive(Debug, Args)]
struct Arguments {
    /// Configuration file, or a directory of them. Without it, PATRONI_CONFIGURATION or the PATRONI_* variables are
    /// read. With --generate-sample-config and --generate-config: the file to write
    configfile: Option<PathBuf>,
    /// Print the version and exit
    #[arg(long)]
    version: bool,
    /// Check the configuration and exit
    #[arg(long, group = "mode")]
    validate_config: bool,
    /// With --validate-config: accept ports that are in use
    #[arg(short, long)]
    ignore_listen_port: bool,
    /// With --validate-config: print the merged configuration without its passwords and commands
    #[arg(short, long)]
    print: bool,
    /// With --validate-config: fail only for problems that prevent a start, and report the others as warnings
    #[arg(long)]
    startable: bool,
    /// Write a sample configuration
    #[arg(long, group = "mode")]
    generate_sample_config: bool,
    /// Write the configuration of a running PostgreSQL
    #[arg(long, group = "mode")]
    generate_config: bool,
    /// Print the JSON schema of the configuration, which lets editors check it
    #[arg(long, group = "mode")]
    print_schema: bool,
    /// With --generate-config: connection string of the server. Without it, the PG* variables are used, as for psql
    #[arg(long, requires = "generate_config")]
    dsn: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// The process that owns the postmaster (started by the agent)
    #[command(hide = true, disable_help_flag = true)]
    Guardian {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// The wrapper around restore_command (started by PostgreSQL)
    #[command(hide = true)]
    FetchWal(crate::postgres::fetch_wal::Args),
    /// The archive_command of garden.backup (started by PostgreSQL)
    #[command(hide = true)]
    ArchivePush(crate::backup::repository::gate::Args),
    /// One run of doctor (started by the agent)
    #[command(hide = true)]
    Checkup(crate::checkup::child::Args),
    /// What a repository contains (started by gardenctl)
    #[command(hide = true)]
    Survey,
    /// Create a staging cluster from the backups of another cluster, and run its agent
    Clone(Box<super::clone::Args>),
    /// Recover a backup into a directory, without a cluster or etcd
    Recover(super::recover::Args),
    /// Replay the decisions in a journal, and report whether this version makes the same decisions
    Replay {
        /// File with entries of the journal
        file: PathBuf,
    },
    /// Print the completion script of a shell
    Completion(Completion),
    /// Write man pages into a directory
    Man(Man),
}

/// The definition of the command line.
pub fn command() -> clap::Command {
    Cli::command()
}

/// Parses the command line. The error is what clap should print, which may be the help.
pub fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Invocation, clap::Error> {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    let called_as = arguments.first().cloned();
    let Cli { command, arguments } = Cli::try_parse_from(arguments)?;
    match command {
        Some(Command::Guardian { arguments }) => return Ok(Invocation::Guardian(arguments)),
        Some(Command::FetchWal(args)) => return Ok(Invocation::FetchWal(args)),
        Some(Command::ArchivePush(args)) => return Ok(Invocation::ArchivePush(args)),
        Some(Command::Checkup(args)) => return Ok(Invocation::Checkup(args)),
        Some(Command::Survey) => return Ok(Invocation::Survey),
        Some(Command::Clone(args)) => return Ok(Invocation::Staging(args)),
        Some(Command::Recover(args)) => return Ok(Invocation::Recover(args)),
        Some(Command::Replay { file }) => return Ok(Invocation::Replay(file)),
        Some(Command::Completion(args)) => return Ok(Invocation::Completion(args.shell)),
        Some(Command::Man(args)) => return Ok(Invocation::Man(args.directory)),
        None => {}
    }
    if arguments.version {
        return Ok(Invocation::Version(version(
            called_as.as_deref().map(Path::new),
        )));
    }
    let config = arguments.configfile;
    Ok(if arguments.validate_config {
        let (ignore_listen_port, print) = (arguments.ignore_listen_port, arguments.print);
        Invocation::Validate {
            config,
            ignore_listen_port,
            print,
            startable: arguments.startable,
        }
    } else if arguments.generate_sample_config {
        Invocation::GenerateSample { output: config }
    } else if arguments.print_schema {
        Invocation::PrintSchema
    } else if arguments.generate_config {
        Invocation::Generate {
            output: config,
            dsn: arguments.dsn,
        }
    } else {
        Invocation::Run { config }
    })
}

/// Scripts take the last word of `patroni --version` for a version number; a link named `patroni` to
/// this program must satisfy them.
fn version(called_as: Option<&Path>) -> String {
    let name = called_as
        .and_then(Path::file_stem)
        .and_then(|name| name.to_str());
    match name {
        Some("patroni") => format!("patroni {PATRONI_VERSION}"),
        _ => format!("garden-agent {VERSION} (compatible with Patroni {PATRONI_VERSION})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Invocation, String> {
        parse(line.split(' ').map(OsString::from)).map_err(|e| e.to_string())
    }

    #[test]
    fn patronis_arguments_mean_the_same() {
        let config = Some(PathBuf::from("a.yml"));
        assert_eq!(
            parsed("garden-agent a.yml"),
            Ok(Invocation::Run {
                config: config.clone()
            })
        );
        assert_eq!(parsed("garden-agent"), Ok(Invocation::Run { config: None }));
        let validate = |ignore_listen_port, print| {
            Ok(Invocation::Validate {
                config: config.clone(),
                ignore_listen_port,
                print,
                startable: false,
            })
        };
        assert_eq!(parsed("g --validate-config a.yml"), validate(false, false));
        assert_eq!(
            parsed("g a.yml --validate-config -i -p"),
            validate(true, true)
        );
        assert_eq!(
            parsed("g --generate-sample-config a.yml"),
            Ok(Invocation::GenerateSample {
                output: config.clone()
            })
        );
        assert_eq!(
            parsed("g --generate-config --dsn host=x"),
            Ok(Invocation::Generate {
                output: None,
                dsn: Some(String::from("host=x"))
            })
        );
    }

    /// Wrapper scripts repeat options, and users abbreviate them as Patroni allows.
    #[test]
    fn options_can_be_repeated_and_shortened() {
        let config = Some(PathBuf::from("a.yml"));
        let validated = |ignore_listen_port, print| {
            Ok(Invocation::Validate {
                config: config.clone(),
                ignore_listen_port,
                print,
                startable: false,
            })
        };
        assert_eq!(parsed("g --validate a.yml"), validated(false, false));
        assert_eq!(
            parsed("g --validate-config -i -i --ignore -p --print a.yml"),
            validated(true, true)
        );
        assert_eq!(parsed("g -i -p a.yml"), Ok(Invocation::Run { config }));
        let dsn = Some(String::from("b"));
        assert_eq!(
            parsed("g --generate-config --dsn a --dsn b"),
            Ok(Invocation::Generate { output: None, dsn })
        );
    }

    #[test]
    fn schema_completion_and_man_commands_are_parsed() {
        assert_eq!(parsed("g --print-schema"), Ok(Invocation::PrintSchema));
        assert_eq!(
            parsed("g completion zsh"),
            Ok(Invocation::Completion(clap_complete::Shell::Zsh))
        );
        assert_eq!(parsed("g man x"), Ok(Invocation::Man(PathBuf::from("x"))));
        assert!(parsed("g --print-schema --validate-config").is_err());
    }

    #[test]
    fn switches_that_exclude_each_other_are_refused() {
        for line in [
            "g --validate-config --generate-config",
            "g --dsn x a.yml",
            "g a.yml b.yml",
            "g --nonsense",
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }

    #[test]
    fn subcommands_are_told_apart_from_files() {
        let arguments = ["--data-dir", "/x", "--help"].map(OsString::from).to_vec();
        assert_eq!(
            parsed("g guardian --data-dir /x --help"),
            Ok(Invocation::Guardian(arguments))
        );
        assert_eq!(
            parsed("g replay f.json"),
            Ok(Invocation::Replay(PathBuf::from("f.json")))
        );
        assert!(parsed("g ./replay").is_ok_and(|i| matches!(i, Invocation::Run { .. })));
    }

    #[test]
    fn called_as_patroni_the_version_output_ends_with_patronis_version() {
        let version = |line: &str| match parsed(line) {
            Ok(Invocation::Version(text)) => text,
            other => panic!("{other:?}"),
        };
        assert_eq!(version("/usr/bin/patroni --version"), "patroni 5.0.0");
        let ours = version("garden-agent --version");
        assert!(
            ours.starts_with("garden-agent ") && ours.contains("Patroni 5.0.0"),
            "{ours}"
        );
    }
}
