//! Measures what a cluster uses beside its data, so that a long run shows leaks.

use crate::cluster::Cluster;
use crate::{Member, process, store};
use std::fmt::Display;
use std::path::Path;

const KIB: f64 = 1024.0;

/// One line for each member, and one for etcd. A value that could not be measured is `?`.
pub async fn describe(cluster: &Cluster) -> String {
    let mut lines: Vec<String> = cluster.members().iter().map(of_member).collect();
    let etcd = store::metric(cluster, "etcd_mvcc_db_total_size_in_bytes").await;
    let etcd = shown(etcd.ok().map(|bytes| bytes / KIB / KIB));
    lines.push(format!("    etcd: {etcd} MiB"));
    lines.join("\n")
}

fn of_member(member: &Member) -> String {
    let of_process = |pid: Option<i32>| {
        let memory = shown(pid.and_then(process::resident_mib));
        let descriptors = pid.and_then(|pid| std::fs::read_dir(format!("/proc/{pid}/fd")).ok());
        let descriptors = shown(descriptors.map(Iterator::count));
        format!("{memory} MiB and {descriptors} descriptors")
    };
    let data = member.data_dir();
    format!(
        "    {}: agent {}, guardian {}, {} KiB beside the data, {} KiB of WAL",
        member.name,
        of_process(member.agent()),
        of_process(member.guardian()),
        shown(kib_below(&data.with_extension("garden"))),
        shown(kib_below(&data.join("pg_wal"))),
    )
}

fn kib_below(dir: &Path) -> Option<u64> {
    let mut command = std::process::Command::new("du");
    command.arg("-skH").arg(dir);
    let output = String::from_utf8(process::tool(command, "").ok()?).ok()?;
    output.split_whitespace().next()?.parse().ok()
}

fn shown(value: Option<impl Display>) -> String {
    value.map_or("?".to_owned(), |value| format!("{value:.1}"))
}
