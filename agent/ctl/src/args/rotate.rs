//! The arguments of `rotate`.

use super::Force;
use clap::{ArgGroup, Args, Subcommand};
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
pub struct Rotate {
    #[command(subcommand)]
    pub step: RotateStep,
}

#[derive(Clone, Debug, Subcommand)]
pub enum RotateStep {
    /// Step 1, on the machine with the directory that init has written: generate the new secrets, and write DIR/rotation/NAME.rotation for each host
    Begin(RotateBegin),
    /// Step 2, on each host: prepare the host for the new secrets, while the former secrets stay in use. A new certificate authority restarts the host's etcd
    Prepare {
        /// This host's file from `rotate begin`
        file: PathBuf,
        #[command(flatten)]
        outage: EtcdOutage,
    },
    /// Step 3, on one host: make all hosts use the new secrets. With a new passphrase, also wait for the first backup and its trial restore
    Switch {
        #[command(flatten)]
        force: Force,
    },
    /// Step 4, on each host: stop accepting the former secrets. A new certificate authority restarts the host's etcd again
    Finish {
        /// Cancel the rotation, and keep the former secrets. Possible only before `rotate switch`
        #[arg(long)]
        cancel: bool,
        /// This host's file from `rotate begin`. Needed only with --cancel, if no host has run `rotate prepare`
        #[arg(requires = "cancel")]
        file: Option<PathBuf>,
        #[command(flatten)]
        outage: EtcdOutage,
    },
    /// Step 5, on the machine of step 1: delete the keys and passwords that are not in use from DIR. A replaced passphrase is kept in DIR/former
    End {
        /// The directory that init has written
        dir: PathBuf,
        /// The code that `rotate finish` has printed on the last host
        receipt: String,
    },
    /// On a host, if the directory that init has written is lost: write a new directory with the current secrets, except ca.key
    Save {
        /// The new directory
        dir: PathBuf,
    },
}

#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("secrets").required(true).multiple(true)))]
pub struct RotateBegin {
    /// The directory that init has written
    pub dir: PathBuf,
    /// All current hosts of the cluster, as NAME=ADDRESS,...
    #[arg(required = true)]
    pub hosts: Vec<String>,
    /// Replace the passwords of the superuser, the replication user, the REST API and PgBouncer's console
    #[arg(long, group = "secrets")]
    pub passwords: bool,
    /// Replace the certificate authority and all certificates. The former ca.key is not needed
    #[arg(long, group = "secrets")]
    pub authority: bool,
    /// Replace the passphrase of the backups. This needs a new repository, named with --backup
    #[arg(long, group = "secrets", requires = "backup")]
    pub passphrase: bool,
    /// The new, empty repository for the new passphrase
    #[arg(long, value_name = "REPOSITORY", requires = "passphrase")]
    pub backup: Option<String>,
}

/// `--accept-etcd-outage`.
#[derive(Clone, Copy, Debug, Args)]
pub struct EtcdOutage {
    /// Restart this host's etcd even if etcd has no quorum without it, for example because a host is lost or the certificates have expired
    #[arg(long)]
    pub accept_etcd_outage: bool,
}
