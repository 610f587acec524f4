//! Repeats the first steps of a start that has failed, to read the message that went to the
//! standard error of the guardian (the postmaster's parent).
//!
//! `postgres -C shared_memory_size` reads the configuration, loads the libraries and the
//! certificate, prints a number and exits. It allocates no shared memory and starts no recovery.
//! PostgreSQL 14 only reads the configuration, so a missing library is not found, and `shared_buffers` stands for the size.

use super::last_fatal;
use crate::postgres::context::PgContext;
use garden_client::disk;
use proto::core::reason::{Cause, Diagnosis};
use std::ffi::OsString;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::time::Duration;

/// The timeout for `postgres -C`. It is short, because a failover may be waiting for this job.
const LIMIT: Duration = Duration::from_secs(1);

/// With the default block size of 8 kB.
const BUFFERS_PER_MB: u64 = 128;

/// What keeps `command` from starting a server; `None` if nothing is found.
pub(super) async fn obstacle(ctx: &PgContext, command: &[OsString]) -> Option<Diagnosis> {
    match ask_postgres(ctx, command).await {
        None => port_in_use(ctx).await,
        found => found,
    }
}

async fn ask_postgres(ctx: &PgContext, command: &[OsString]) -> Option<Diagnosis> {
    let knows_size = ctx.major_version().await.ok()? >= 15;
    let setting = if knows_size {
        "shared_memory_size"
    } else {
        "shared_buffers"
    };
    let mut args = vec!["-C", setting];
    for word in command.get(1..)? {
        args.push(word.to_str()?);
    }
    args.extend(["-c", "log_destination=stderr", "-c", "lc_messages=C"]);
    let printed = ctx.run_any_status("postgres", &args, LIMIT).await.ok()?;
    if printed.status.success() {
        let memory = std::fs::read_to_string("/proc/meminfo").ok()?;
        let value: u64 = printed.stdout.trim().parse().ok()?;
        let megabytes = if knows_size {
            value
        } else {
            value / BUFFERS_PER_MB
        };
        return too_large(megabytes, &memory);
    }
    let mut fatal = last_fatal(&printed.stderr)?;
    // "configuration file contains errors" follows the line that names the error.
    let detail = printed
        .stderr
        .lines()
        .find_map(|line| line.split_once("LOG:"));
    if let Some((_, detail)) = detail.filter(|_| fatal.cause == Some(Cause::BadConfiguration)) {
        fatal.text = format!("{}: {}", fatal.text, detail.trim());
    }
    Some(fatal)
}

/// By default Linux refuses one mapping that is larger than memory and swap together. `needed` is in MB.
fn too_large(needed: u64, meminfo: &str) -> Option<Diagnosis> {
    let kilobytes = |name: &str| {
        let value = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        value.split_whitespace().next()?.parse::<u64>().ok()
    };
    let there = kilobytes("MemTotal:")?.saturating_add(kilobytes("SwapTotal:")?) / 1024;
    let text =
        format!("PostgreSQL needs {needed} MB of shared memory, and this machine has {there} MB");
    (needed > there).then(|| Diagnosis::new(Cause::OutOfMemory, text))
}

async fn port_in_use(ctx: &PgContext) -> Option<Diagnosis> {
    let config = ctx.config();
    let look = move || {
        let port = config.postgresql.port;
        let taken = |host: &String| {
            let host = if host == "*" { "0.0.0.0" } else { host };
            TcpListener::bind((host, port)).is_err_and(|err| err.kind() == ErrorKind::AddrInUse)
        };
        let text = format!("another process listens on port {port}");
        let in_use = config.postgresql.listen_hosts.iter().any(taken);
        in_use.then(|| Diagnosis::new(Cause::PortInUse, text))
    };
    disk::on_disk(look).await?
}
