//! What many agents cost one etcd. Only the agent's etcd driver runs: no PostgreSQL, no rules, no REST API.
//!
//! ```sh
//! cargo bench -p garden-agent --bench etcd_load -- clusters 2000
//! taskset -c 0 cargo bench -p garden-agent --bench etcd_load -- logins 20
//! ```

mod clusters;
mod load;
mod logins;
mod members;
mod share;

use clap::{Parser, Subcommand};
use std::process::ExitCode;
use std::time::Duration;

/// What many agents cost one etcd.
#[derive(Parser)]
struct Args {
    #[command(subcommand)]
    what: What,
    /// Cargo adds this.
    #[arg(long, global = true, hide = true)]
    bench: bool,
}

#[derive(Subcommand)]
enum What {
    /// COUNT idle clusters of three members use one etcd of three servers for a minute. Exit code 1 if etcd cannot
    /// sustain the load.
    Clusters {
        count: usize,
        /// Freeze all servers for this many seconds, and measure once the clusters are stable again.
        #[arg(long, value_name = "SECONDS")]
        stall: Option<u64>,
    },
    /// COUNT agents log in to an etcd that was just restarted, while a thread keeps one core busy.
    Logins { count: usize },
    /// One process with some of the clusters.
    #[command(hide = true)]
    Share {
        first: usize,
        endpoints: Vec<String>,
    },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match Args::parse().what {
        What::Clusters { count, stall } => {
            if let Err(why) = clusters::measure(count, stall.map(Duration::from_secs)).await {
                println!("this etcd does not carry {count} clusters: {why}");
                return ExitCode::FAILURE;
            }
        }
        What::Logins { count } => logins::measure(count).await,
        What::Share { first, endpoints } => share::run(first, endpoints).await,
    }
    ExitCode::SUCCESS
}
