//! The arguments of `monitoring`.

use clap::{Args, ValueEnum};
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
pub struct Monitoring {
    /// Cluster. Default: scope in the configuration
    pub cluster_name: Option<String>,
    /// Write the files into this directory, with the certificate authority and Grafana's dashboards
    #[arg(long, value_name = "DIR")]
    pub directory: Option<PathBuf>,
    /// Do not scrape these servers, separated by commas
    #[arg(long, value_enum, value_delimiter = ',', value_name = "SERVERS")]
    pub without: Vec<Neighbour>,
}

/// The servers beside the agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Neighbour {
    Etcd,
    Haproxy,
}
