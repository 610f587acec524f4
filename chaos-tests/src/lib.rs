//! Tests real clusters with real faults. Three PostgreSQL servers, three etcd servers and an HAProxy run on 127.0.0.1.
//! A writer remembers which rows were acknowledged, and a checker counts those that are missing afterwards.
//!
//! The agent runs as a program of its own, and [`Binaries`] says which one. So the same tests can run `garden-agent`
//! and, for comparison, the released Patroni (`GARDEN_AGENT_BIN=.../patroni GARDEN_CTL_BIN=.../patronictl`).
//!
//! An example of a test:
//!
//! ```no_run
//! use chaos_tests::{Builder, Fault, Writer, cluster_test};
//! use std::time::{Duration, Instant};
//!
//! cluster_test("postmaster_killed", async {
//!     let cluster = Builder::from_environment()?.start().await?;
//!     let settled = cluster.settle(Duration::from_secs(60)).await?;
//!     let writer = Writer::through_haproxy(&cluster).await?;
//!     let fault = Instant::now();
//!     Fault::KillPostmaster(settled.leader).inject(&cluster)?;
//!     writer.wait_ack_after(fault, Duration::from_secs(60)).await?;
//!     let settled = cluster.settle(Duration::from_secs(120)).await?;
//!     let ledger = writer.stop().await;
//!     let verdict = chaos_tests::checker::check(&cluster, settled.leader, &[ledger]).await?;
//!     anyhow::ensure!(verdict.lost.is_empty(), "{verdict}");
//!     Ok(())
//! });
//! ```
//!
//! Read [`builder`], [`cluster`], [`member`], [`fault`], [`workload`] and [`checker`] first, then the servers
//! ([`etcd`], [`haproxy`]) and the cleaning up ([`process`], [`janitor`]).

mod advice;
pub mod backups;
pub mod bench;
pub mod binaries;
pub mod builder;
pub mod chaos;
pub mod checker;
pub mod clients;
pub mod cluster;
pub mod demo;
pub mod demo_state;
pub mod disks;
pub mod etcd;
pub mod etcd_api;
pub mod exclusivity;
pub mod fault;
pub mod haproxy;
pub mod history;
pub mod http;
pub mod janitor;
pub mod member;
pub mod mixed;
pub mod netns;
pub mod operate;
pub mod patroni_parity;
pub mod pgbench;
pub mod pgbouncer;
pub mod ports;
pub mod post_mortem;
pub mod power;
pub mod procedures;
pub mod process;
pub mod report;
pub mod s3;
pub mod session;
pub mod sites;
pub mod steps;
pub mod store;
pub mod stories;
pub mod systemd;
pub mod template;
pub mod throttle;
pub mod wait;
pub mod wire;
pub mod workload;

pub use binaries::Binaries;
pub use builder::Builder;
pub use cluster::{Cluster, Settled};
pub use fault::Fault;
pub use member::{Member, Software};
pub use workload::{Ledger, Writer};

use anyhow::Context;
use std::future::Future;

/// Runs one test, and prints the last lines of the logs if it fails.
///
/// # Panics
/// When the test fails.
pub fn cluster_test<F: Future<Output = anyhow::Result<()>>>(name: &str, body: F) {
    let _earlier = cluster::last_words();
    let outcome = runtime().and_then(|runtime| runtime.block_on(body));
    if let Err(error) = outcome {
        eprintln!("{}", cluster::last_words());
        panic!("{name}: {error:#}");
    }
}

/// Waits until no other measurement runs a cluster on this machine. The next one may begin when the returned value is dropped.
///
/// # Errors
/// When the file of the lock cannot be opened.
pub fn turn() -> anyhow::Result<std::fs::File> {
    let path = std::env::temp_dir().join("garden-chaos.lock");
    let file = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(&path);
    let file = file.with_context(|| format!("open {}", path.display()))?;
    file.lock()
        .context("wait for the other measurements on this machine")?;
    Ok(file)
}

/// The runtime for the tests. It has two threads, so that a writer continues while the test waits.
///
/// # Errors
/// When the threads cannot be started.
pub fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    runtime.context("start the runtime of the harness")
}
