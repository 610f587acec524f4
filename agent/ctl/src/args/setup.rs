//! The arguments of the commands that set up hosts.

use clap::{ArgGroup, Args};
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("place").args(["backup", "restore_from"]).required(true).multiple(true)))]
#[command(group(ArgGroup::new("source").args(["restore_from", "passphrase_file"])))]
pub struct Init {
    /// The hosts, as NAME=ADDRESS,... The first three also run etcd
    #[arg(required = true)]
    pub hosts: Vec<String>,
    #[command(flatten)]
    pub repository: Repository,
    /// Name of the cluster. Default: garden
    #[arg(long, conflicts_with = "restore_from")]
    pub name: Option<String>,
    /// The new directory for the secrets and the bundles. Default: the name of the cluster
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Another name or address under which applications reach the cluster. May be a list, or repeated
    #[arg(long, value_name = "NAME")]
    pub also: Vec<String>,
    /// Major version of PostgreSQL. Default: the newest that a host has, or that of the backups
    #[arg(long, value_name = "VERSION", value_parser = clap::value_parser!(u32).range(14..100))]
    pub postgres: Option<u32>,
    /// The URL that is told of problems, such as a webhook of Slack or Discord, or a topic of ntfy
    #[arg(
        long,
        value_name = "URL",
        env = "GARDEN_NOTIFY_WEBHOOK",
        hide_env_values = true
    )]
    pub notify_webhook: Option<String>,
    /// A shell command that gets each message on its standard input, for example to send a mail
    #[arg(
        long,
        value_name = "COMMAND",
        env = "GARDEN_NOTIFY_COMMAND",
        hide_env_values = true
    )]
    pub notify_command: Option<String>,
    /// The URL that is requested every minute while clients are served
    #[arg(
        long,
        value_name = "URL",
        env = "GARDEN_NOTIFY_HEARTBEAT",
        hide_env_values = true
    )]
    pub notify_heartbeat: Option<String>,
    #[command(flatten)]
    pub restore: Rebuild,
}

/// The options with which `init` brings a cluster back.
#[derive(Clone, Debug, Args)]
pub struct Rebuild {
    /// Restore the cluster of this directory, which an earlier init has written, with its secrets
    #[arg(long, value_name = "DIR")]
    pub restore_from: Option<PathBuf>,
    /// Restore with only the passphrase of the backups and --backup, under a new authority
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
    /// Confirm that no host of the old cluster can start again. The new cluster takes its backups over
    #[arg(long, requires = "source")]
    pub old_cluster_is_gone: bool,
    /// Restore beside the old cluster. The copy only reads the backups, runs no job or subscription, and sends no message
    #[arg(long, requires = "source", conflicts_with_all = ["old_cluster_is_gone"])]
    pub rehearsal: bool,
    /// Keep the commits up to this time. Default: all that were archived
    #[arg(long, value_name = "TIME", requires = "source")]
    pub to: Option<String>,
    /// If the archive ends before the target or has a gap, keep the data up to there
    #[arg(long, requires = "source")]
    pub accept_short: bool,
    /// If no sound backup reaches the target, use a damaged one, and keep its damaged pages
    #[arg(long, requires = "source")]
    pub accept_damage: bool,
}

impl Rebuild {
    /// Whether `init` is to restore a cluster.
    pub fn is_asked(&self) -> bool {
        self.restore_from.is_some() || self.passphrase_file.is_some()
    }
}

#[derive(Clone, Debug, Args)]
pub struct CheckKept {
    /// The directory that init has written
    pub dir: PathBuf,
    #[command(flatten)]
    pub repository: Repository,
    /// If the check succeeds, record the options in the directory
    #[arg(long)]
    pub save: bool,
}

/// Where the backups are. With a kept directory, an option replaces the recorded value.
#[derive(Clone, Debug, Args)]
pub struct Repository {
    /// Where backups are kept: a directory that all hosts share, s3://bucket/path, or none
    #[arg(long, value_name = "REPOSITORY")]
    pub backup: Option<String>,
    /// The name of the cluster in the repository. Default: its own
    #[arg(long, value_name = "NAME")]
    pub stanza: Option<String>,
    /// The S3 server, as host or host:port. Default: Amazon's
    #[arg(long, value_name = "HOST")]
    pub s3_endpoint: Option<String>,
    /// The region of the bucket
    #[arg(long, value_name = "REGION")]
    pub s3_region: Option<String>,
    /// A file with the access key
    #[arg(long, value_name = "FILE")]
    pub s3_key_file: Option<PathBuf>,
    /// A file with the secret key
    #[arg(long, value_name = "FILE")]
    pub s3_secret_file: Option<PathBuf>,
    /// A file with the CAs that sign the S3 server's certificate
    #[arg(long, value_name = "FILE")]
    pub s3_ca_file: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = false)]
pub struct Join {
    /// The file with this host's configuration and secrets, which init, replace or add has written
    pub bundle: Option<PathBuf>,
    /// Only add this host to etcd: after its etcd data was lost or moved away, or if etcd has fewer than three members or an even number
    #[arg(long)]
    pub etcd: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Replace {
    /// The member whose host is lost
    pub lost: String,
    /// Name and IP address of the new host. Both may be those of the lost host
    #[arg(long, value_name = "NAME=ADDRESS")]
    pub with: String,
    #[command(flatten)]
    pub bundle: NewBundle,
}

#[derive(Clone, Debug, Args)]
pub struct Add {
    /// Name and IP address of the new host
    #[arg(value_name = "NAME=ADDRESS")]
    pub host: String,
    #[command(flatten)]
    pub bundle: NewBundle,
}

/// What `replace` and `add` share.
#[derive(Clone, Debug, Args)]
pub struct NewBundle {
    /// The file ca.key from init or make-certs, or - for standard input. Required if the cluster uses TLS. The key signs the new certificates, and is not stored
    #[arg(long, value_name = "FILE")]
    pub ca_key: Option<PathBuf>,
    /// Where the bundle is written. Default: NAME.bundle
    #[arg(long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// The site of the new host. Required if this host's configuration sets site
    #[arg(long, value_name = "NAME")]
    pub site: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct Install {
    /// This host's directory from make-certs. Enables TLS for the other options
    #[arg(long, value_name = "DIR")]
    pub certs: Option<PathBuf>,
    /// The agent, with this patroni.yml. A file that is already installed is kept
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The member NAME of etcd. MEMBERS is a list such as node1=10.0.0.1,node2=10.0.0.2,node3=10.0.0.3
    #[arg(long, num_args = 2.., value_names = ["NAME", "MEMBERS"], action = clap::ArgAction::Set)]
    pub etcd: Vec<String>,
    /// With --etcd: join a running etcd, after `etcdctl member add`
    #[arg(long, requires = "etcd")]
    pub join: bool,
    /// HAProxy for these members: port 5000 for writes, 5001 for reads
    #[arg(long, value_name = "MEMBERS", num_args = 1.., action = clap::ArgAction::Set)]
    pub haproxy_for: Option<Vec<String>>,
    /// HAProxy with your own haproxy.cfg
    #[arg(long, value_name = "FILE", conflicts_with = "haproxy_for")]
    pub haproxy: Option<PathBuf>,
    /// Start what was installed
    #[arg(long)]
    pub now: bool,
    /// Without the package: the directory from which garden-agent is copied. Default: that of this program
    #[arg(long, value_name = "DIR")]
    pub programs: Option<PathBuf>,
    /// Stop and remove the units and programs that were installed. Configuration and data stay
    #[arg(long)]
    pub uninstall: bool,
}

#[derive(Clone, Debug, Args)]
pub struct MakeCerts {
    /// The directory with ca.key, which is made if it is missing. DIR/NAME is for the member NAME
    pub dir: PathBuf,
    /// The members, as NAME=ADDRESS,...
    #[arg(required = true)]
    pub members: Vec<String>,
    /// Another name or address under which applications reach PostgreSQL. May be a list or repeated, and is kept in DIR/also
    #[arg(long, value_name = "NAME")]
    pub also: Vec<String>,
    /// How long the members' certificates are valid
    #[arg(long, default_value = "1825", value_parser = super::values::count::<u32>(proto::typed::Unit::Days, 1..=999_999))]
    pub days: u32,
    /// Replace the certificates of the named members. The authority stays
    #[arg(long)]
    pub renew: bool,
}
