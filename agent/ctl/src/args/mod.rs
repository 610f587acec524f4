//! The command line: the commands of `patronictl`, and additional ones.

mod backup;
mod commands;
mod maintenance;
mod monitoring;
mod patch;
mod procedures;
mod rotate;
mod setup;
mod sites;
mod values;

pub use backup::*;
pub use commands::*;
pub use maintenance::*;
pub use monitoring::*;
pub use patch::*;
pub use procedures::*;
pub use rotate::*;
pub use setup::*;
pub use sites::*;

use crate::manual::{Completion, Man};
use clap::{Args, Parser, Subcommand, ValueEnum};
use std::path::PathBuf;

/// Inspects and controls clusters of garden-agent or Patroni
#[derive(Debug, Parser)]
#[command(
    name = "gardenctl",
    version,
    arg_required_else_help = true,
    subcommand_required = true,
    before_help = "If something is wrong: doctor, explain, list, events, timeline, lost\nFor maintenance: switchover, roll, patch, edit-config, pause",
    // As with patronictl, the last occurrence of an option wins: aliases and wrappers add options of their own.
    args_override_self = true,
    after_help = "Examples:\n  gardenctl -c /etc/garden-agent/patroni.yml list\n  gardenctl doctor\n  gardenctl switchover --help"
)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

/// Options before the command.
#[derive(Clone, Debug, Args)]
pub struct Global {
    /// Configuration file or directory. Default: ~/.config/patroni/patronictl.yaml, else the agent's own file in
    /// /etc/garden-agent or /etc/patroni
    #[arg(short = 'c', long, env = "PATRONICTL_CONFIG_FILE", value_name = "PATH")]
    pub config_file: Option<PathBuf>,
    /// Use this etcd instead of the configured one, without its TLS files and login: [etcd3://][host][:port][/namespace]
    #[arg(
        short = 'd',
        long = "dcs-url",
        visible_alias = "dcs",
        env = "DCS_URL",
        value_name = "URL"
    )]
    pub dcs_url: Option<String>,
    /// Accept any TLS certificate of the members
    #[arg(short = 'k', long)]
    pub insecure: bool,
}

impl Global {
    /// The options of a command that uses this configuration file.
    pub fn of_file(path: impl Into<PathBuf>) -> Self {
        Self {
            config_file: Some(path.into()),
            dcs_url: None,
            insecure: false,
        }
    }
}

/// The commands.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Show the members of a cluster and their state
    #[command(after_help = "Examples:\n  gardenctl list\n  gardenctl list demo -W")]
    List(List),
    /// Show the members as a replication tree
    #[command(after_help = "Example:\n  gardenctl topology")]
    Topology(Topology),
    /// Print host and port of a member's PostgreSQL
    #[command(after_help = "Example:\n  psql \"$(gardenctl dsn demo --role replica)\"")]
    Dsn(Dsn),
    /// Run SQL on a member
    #[command(
        after_help = "Example:\n  gardenctl query demo -c 'SELECT pg_is_in_recovery()' --member node2"
    )]
    Query(Query),
    /// Restart PostgreSQL
    #[command(
        after_help = "Examples:\n  gardenctl restart demo node2\n  gardenctl restart demo --pending\n  gardenctl restart demo node2 --scheduled 'sunday 03:00'"
    )]
    Restart(Restart),
    /// Apply pending restarts and newly installed PostgreSQL binaries to all members, one at a time
    #[command(
        after_help = "Examples:\n  gardenctl roll --dry-run\n  gardenctl roll demo --all --force"
    )]
    Roll(Roll),
    /// After a package update, restart this host's services or reboot it. The hosts take turns
    #[command(after_help = "Examples:\n  gardenctl patch\n  gardenctl patch --reboot")]
    Patch(Patch),
    /// Upgrade PostgreSQL to a new major version, with a way back
    #[command(after_help = "Example:\n  gardenctl upgrade --to 18 --check")]
    Upgrade(Upgrade),
    /// Make, list and prove the backups in garden.backup.repository
    #[command(
        after_help = "Examples:\n  gardenctl backup now --full\n  gardenctl backup list\n  gardenctl backup verify"
    )]
    Backup(Backup),
    /// Restore the whole cluster to a point in time, with a way back
    #[command(after_help = "Example:\n  gardenctl restore --to '2026-11-25 04:05:06+01'")]
    Restore(Restore),
    /// Make a stopped cluster continue with the data directory that pg_upgrade has made
    #[command(
        after_help = "Example:\n  gardenctl adopt-upgrade --data-dir /var/lib/postgresql/17/garden"
    )]
    AdoptUpgrade(AdoptUpgrade),
    /// Make the agents read their configuration files again
    #[command(after_help = "Example:\n  gardenctl reload demo")]
    Reload(Reload),
    /// Reinitialize a standby: replace its data with a new clone
    #[command(after_help = "Example:\n  gardenctl reinit demo node3 --wait")]
    Reinit(Reinit),
    /// Make a standby the leader, without losing a commit
    #[command(
        after_help = "Examples:\n  gardenctl switchover demo --candidate node2\n  gardenctl switchover demo --scheduled 'sunday 03:00'"
    )]
    Switchover(Switchover),
    /// Promote a standby, even if there is no leader. Commits may be lost
    #[command(after_help = "Example:\n  gardenctl failover demo --candidate node2")]
    Failover(Failover),
    /// Cancel restarts or a switchover that are scheduled or being prepared
    #[command(
        after_help = "Examples:\n  gardenctl flush demo switchover\n  gardenctl flush demo node2 restart"
    )]
    Flush(Flush),
    /// Switch automatic failover off, for maintenance
    #[command(after_help = "Example:\n  gardenctl pause demo --wait")]
    Pause(Pause),
    /// Switch automatic failover on again
    #[command(after_help = "Example:\n  gardenctl resume demo --wait")]
    Resume(Resume),
    /// Show the dynamic configuration, which all members share
    #[command(after_help = "Example:\n  gardenctl show-config")]
    ShowConfig(OneCluster),
    /// Change the dynamic configuration, which all members share
    #[command(
        after_help = "Examples:\n  gardenctl edit-config -p work_mem=64MB\n  gardenctl edit-config -s synchronous_mode=true"
    )]
    EditConfig(EditConfig),
    /// Show the history of failovers and switchovers
    #[command(after_help = "Example:\n  gardenctl history")]
    History(History),
    /// Show the version of this program and, if a cluster is named, those of its members
    #[command(after_help = "Example:\n  gardenctl version demo")]
    Version(Version),
    /// Prepare a new cluster, or the restore of a lost one: its secrets, and a bundle for each host
    #[command(
        after_help = "Examples:\n  gardenctl init node1=10.0.0.1,node2=10.0.0.2,node3=10.0.0.3 --backup /mnt/backups\n  gardenctl init node4=10.0.0.4,node5=10.0.0.5,node6=10.0.0.6 --restore-from garden --rehearsal"
    )]
    Init(Box<Init>),
    /// Prove that the directory of init opens the backups. It needs no host of the cluster
    #[command(after_help = "Example:\n  gardenctl check-kept garden")]
    CheckKept(CheckKept),
    /// Set up this host from its bundle, and start its services. Run it as root
    #[command(after_help = "Examples:\n  gardenctl join node1.bundle\n  gardenctl join --etcd")]
    Join(Join),
    /// Remove a lost host from the cluster and from etcd, and write the bundle with which a new host joins. Run it on a remaining host
    #[command(
        after_help = "Example:\n  gardenctl replace node1 --with node4=10.0.0.4 --ca-key garden/ca.key"
    )]
    Replace(Replace),
    /// Remove a host from the cluster and from etcd, without replacing that host. Run it on a remaining host
    #[command(after_help = "Example:\n  gardenctl retire node3")]
    Retire(Retire),
    /// Prepare the cluster for an additional host, and write the bundle with which that host joins. Run it on a host of the cluster
    #[command(after_help = "Example:\n  gardenctl add node4=10.0.0.4 --ca-key garden/ca.key")]
    Add(Add),
    /// Replace the passwords, the certificate authority or the passphrase of the backups, in five steps
    #[command(
        after_help = "Example:\n  gardenctl rotate begin garden node1=10.0.0.1,node2=10.0.0.2,node3=10.0.0.3 --passwords --authority"
    )]
    Rotate(Rotate),
    /// Set up single services on this host, with files of your own
    #[command(
        after_help = "Example:\n  gardenctl install --now --haproxy-for node1=10.0.0.1,node2=10.0.0.2,node3=10.0.0.3"
    )]
    Install(Install),
    /// Make or renew the certificates that `install --certs` takes
    #[command(
        after_help = "Example:\n  gardenctl make-certs --renew garden node1=10.0.0.1,node2=10.0.0.2,node3=10.0.0.3"
    )]
    MakeCerts(MakeCerts),
    /// Remove a permanently lost member from the cluster, and drop its replication slot
    #[command(after_help = "Example:\n  gardenctl forget node3")]
    Forget(Forget),
    /// Keep the servers of this host's HAProxy equal to the members; garden-follow.service runs it
    #[command(after_help = "Example:\n  gardenctl follow-members")]
    FollowMembers(FollowMembers),
    /// Delete everything that etcd holds about a cluster
    #[command(after_help = "Example:\n  gardenctl remove demo")]
    Remove(Remove),
    /// Copy the keys of a paused cluster between the v2 and v3 stores of etcd
    #[command(after_help = "Example:\n  gardenctl copy-keys demo")]
    CopyKeys(CopyKeys),
    /// Print the settings that garden-agent would not apply, given the dynamic configuration on standard input (for migrate-node)
    #[command(
        hide = true,
        after_help = "Example:\n  gardenctl show-config | gardenctl unapplied-settings"
    )]
    UnappliedSettings,
    /// Move the primary to the standby cluster in another site, without losing a commit
    #[command(
        after_help = "Example:\n  gardenctl switchover-site --to site-b.yml --host 10.1.0.1,10.1.0.2 --primary-slot-name site_a"
    )]
    SwitchoverSite(SwitchoverSite),
    /// Turn a cluster into a standby cluster of another one
    #[command(
        after_help = "Example:\n  gardenctl demote-cluster demo --host 192.0.2.10 --port 5432"
    )]
    DemoteCluster(DemoteCluster),
    /// Turn a standby cluster into an independent one
    #[command(after_help = "Example:\n  gardenctl promote-cluster demo")]
    PromoteCluster(PromoteCluster),
    /// Show what has happened: failovers, switchovers, repairs, backups, changed members and settings
    #[command(
        after_help = "Examples:\n  gardenctl events --since yesterday\n  gardenctl events --since 12h --format json"
    )]
    Events(Events),
    /// Show the steps of the last change of leader, in milliseconds, and the automatic reinits
    #[command(after_help = "Examples:\n  gardenctl timeline\n  gardenctl timeline --all")]
    Timeline(Timeline),
    /// Show which commits each change of leader has lost
    #[command(
        after_help = "Examples:\n  gardenctl lost\n  gardenctl lost --format json\n  gardenctl lost --approve node1"
    )]
    Lost(Lost),
    /// Explain the role of each member, and what happens if the leader is lost
    #[command(after_help = "Examples:\n  gardenctl explain\n  gardenctl explain node2")]
    Explain(Explain),
    /// Check a cluster for current and imminent problems
    #[command(
        after_help = "Examples:\n  gardenctl doctor\n  gardenctl doctor --all\n  gardenctl doctor --commits"
    )]
    Doctor(Doctor),
    /// Release the reserved disk space on the members whose disks are nearly full, so that a table can be dropped
    #[command(after_help = "Example:\n  gardenctl release-reserve")]
    ReleaseReserve(ReleaseReserve),
    /// Make the members send a test message and a heartbeat to the receivers in garden.notify
    #[command(
        after_help = "Examples:\n  gardenctl notify-test\n  gardenctl notify-test demo node1"
    )]
    NotifyTest(NotifyTest),
    /// Print the scrape configuration and the alert rules of Prometheus for a cluster
    #[command(
        after_help = "Examples:\n  gardenctl monitoring\n  gardenctl monitoring --directory monitoring"
    )]
    Monitoring(Monitoring),
    /// Print the completion script of a shell
    #[command(
        after_help = "Example:\n  gardenctl completion bash > /etc/bash_completion.d/gardenctl"
    )]
    Completion(Completion),
    /// Write the manual pages into a directory
    #[command(after_help = "Example:\n  gardenctl man /usr/local/share/man/man1")]
    Man(Man),
}

/// `--group`, which every command takes.
#[derive(Clone, Copy, Debug, Args)]
pub struct Group {
    /// Citus group of a cluster that runs Patroni
    #[arg(long, value_name = "N")]
    pub group: Option<i64>,
}

/// The arguments of a command that takes only an optional cluster name.
#[derive(Clone, Debug, Args)]
pub struct OneCluster {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    #[command(flatten)]
    pub group: Group,
}

/// `--force`.
#[derive(Clone, Copy, Debug, Args)]
pub struct Force {
    /// Do not ask for confirmation
    #[arg(long)]
    pub force: bool,
}

/// The options that repeat a command.
#[derive(Clone, Copy, Debug, Args)]
pub struct Watch {
    /// Repeat every 2 seconds
    #[arg(short = 'W')]
    pub repeat: bool,
    /// Repeat at this interval
    #[arg(short = 'w', long, value_name = "SECONDS")]
    pub watch: Option<f64>,
}

/// Output formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// A human-readable table.
    Pretty,
    /// Fields separated by tabs.
    Tsv,
    /// One line of JSON.
    Json,
    /// YAML.
    Yaml,
    /// YAML.
    Yml,
}

/// The role of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// The member that holds the leader lock.
    Leader,
    /// The leader, except in a standby cluster.
    Primary,
    /// The leader of a standby cluster.
    StandbyLeader,
    /// All but the leader.
    Replica,
    /// All but the leader.
    Standby,
    /// All members.
    Any,
}

impl Role {
    /// The word on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Primary => "primary",
            Self::StandbyLeader => "standby-leader",
            Self::Replica => "replica",
            Self::Standby => "standby",
            Self::Any => "any",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn parsed(line: &str) -> Result<Command, clap::error::ErrorKind> {
        let words = std::iter::once("gardenctl").chain(line.split(' '));
        Cli::try_parse_from(words)
            .map(|cli| cli.command)
            .map_err(|err| err.kind())
    }

    #[test]
    fn the_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn options_may_follow_arguments_and_short_ones_change_their_meaning_after_the_command() {
        let Ok(Command::Query(query)) = parsed("-c file query garden -c SELECT -d db -f sql")
        else {
            panic!("query")
        };
        assert_eq!(query.command.as_deref(), Some("SELECT"));
        assert_eq!(query.dbname.as_deref(), Some("db"));
        let Ok(Command::Restart(restart)) = parsed("restart garden --force a b -r replica") else {
            panic!("restart")
        };
        assert_eq!(restart.member_names, ["a", "b"]);
        assert_eq!((restart.role, restart.force.force), (Role::Replica, true));
    }

    #[test]
    fn the_last_value_of_a_repeated_option_wins() {
        let Ok(Command::List(list)) = parsed("-c a -c b list -f json -f tsv -e -e") else {
            panic!("list")
        };
        assert_eq!((list.format, list.extended), (Format::Tsv, true));
        let Ok(Command::EditConfig(edit)) = parsed("edit-config -s a=1 -s b=2 --force --force")
        else {
            panic!("edit-config")
        };
        assert_eq!(edit.set, ["a=1", "b=2"], "lists are collected");
    }

    #[test]
    fn seconds_may_have_a_unit_and_lists_commas() {
        let Ok(Command::Roll(roll)) = parsed("roll --timeout 5MIN --member a,b --member c") else {
            panic!("roll")
        };
        assert_eq!(
            (roll.timeout, roll.members.join(" ")),
            (300, "a b c".into())
        );
        for line in [
            "roll --timeout 1h",
            "roll --timeout 1500ms",
            "roll --member a,",
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }

    #[test]
    fn every_command_has_an_example() {
        let command = Cli::command();
        for sub in command.get_subcommands() {
            let help = sub.get_after_help().map(ToString::to_string);
            let call = format!("gardenctl {}", sub.get_name());
            assert!(help.is_some_and(|text| text.contains(&call)), "{call}");
        }
    }

    #[test]
    fn options_that_patronictl_has_removed_are_usage_errors() {
        for line in [
            "failover --leader a",
            "failover --scheduled now",
            "switchover --master a",
            "dsn -r master",
            "list -f xml",
            "restart",
            "nothing",
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
