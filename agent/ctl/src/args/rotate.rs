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
    /// Step 1, where the directory of init is kept: make the new secrets, and a file for each host
    Begin(RotateBegin),
    /// Step 2, on each host: accept the new secrets, too
    Prepare {
        /// This host's file from `rotate begin`
        file: PathBuf,
        #[command(flatten)]
        outage: EtcdOutage,
    },
    /// Step 3, on one host: make all hosts use the new secrets
    Switch {
        #[command(flatten)]
        force: Force,
    },
    /// Step 4, on each host: no longer accept the former secrets
    Finish {
        /// Keep the former secrets instead. Possible until `rotate switch`
        #[arg(long)]
        cancel: bool,
        /// With --cancel, if no host has prepared: this host's file from `rotate begin`
        #[arg(requires = "cancel")]
        file: Option<PathBuf>,
        #[command(flatten)]
        outage: EtcdOutage,
    },
    /// Step 5, where the directory of init is kept: delete the keys and passwords that are not in use
    End {
        /// The directory of init
        dir: PathBuf,
        /// What `rotate finish` has printed on the last host
        receipt: String,
    },
    /// On a host, after the directory of init was lost: write a new one, which lacks only ca.key
    Save {
        /// The new directory
        dir: PathBuf,
    },
}

#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("secrets").required(true).multiple(true)))]
pub struct RotateBegin {
    /// The directory of init
    pub dir: PathBuf,
    /// The present hosts, as NAME=ADDRESS,...
    #[arg(required = true)]
    pub hosts: Vec<String>,
    /// Replace the passwords of the superuser, the replication user, the REST API and PgBouncer's console
    #[arg(long, group = "secrets")]
    pub passwords: bool,
    /// Replace the certificate authority and all certificates. The former ca.key is not needed
    #[arg(long, group = "secrets")]
    pub authority: bool,
    /// Replace the passphrase of the backups
    #[arg(long, group = "secrets", requires = "backup")]
    pub passphrase: bool,
    /// The new, empty repository for the new passphrase
    #[arg(long, value_name = "REPOSITORY", requires = "passphrase")]
    pub backup: Option<String>,
}

/// `--accept-etcd-outage`.
#[derive(Clone, Copy, Debug, Args)]
pub struct EtcdOutage {
    /// Restart this host's etcd although the others are no majority, as after the loss of a host or an expiry
    #[arg(long)]
    pub accept_etcd_outage: bool,
}
