//! The shipped alerts on a real Prometheus, which gets its configuration from `gardenctl monitoring`.

mod prometheus;

use anyhow::{Context, Result, ensure};
use chaos_tests::backups::{archive_all, await_backups, new_directory, repository};
use chaos_tests::ports::{self, Ports};
use chaos_tests::procedures::shell;
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Member, cluster_test};
use garden_report::diagnosis::Check;
use garden_report::metrics::targets::{ETCD_PORT, HAPROXY_PORT};
use nix::sys::signal::Signal;
use prometheus::{DOCTOR_INTERVAL, Prometheus};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

/// The series that describe a problem, or whose selectors choose one.
const OF_FAULTS: [&str; 5] = [
    "garden:removed",
    "garden_agent_failure",
    "garden_agent_rule",
    "garden_backup_disk_full_in_seconds",
    "garden_backup_finding",
];

/// The index of the member that replaces a lost one.
const SPARE: usize = 3;

#[test]
fn each_shipped_rule_has_data_and_real_faults_raise_alerts() {
    cluster_test("monitoring", async {
        let cluster = three_hosts().await?;
        let prometheus = Prometheus::start(&cluster).await?;
        a_healthy_cluster_has_data_and_no_finding(&cluster, &prometheus).await?;
        findings_of_doctor_alert(&cluster, &prometheus).await?;
        a_lost_host_alerts_until_it_is_replaced(&cluster, &prometheus).await?;
        an_outage_alerts(&cluster, &prometheus).await?;
        for name in OF_FAULTS {
            let seen = format!("count(last_over_time({name}[1h]))");
            ensure!(prometheus.query(&seen).await?.len() == 1, "no {name}");
        }
        prometheus.selectors().await.map(drop)
    });
}

fn host(index: u16) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, 11 + index as u8)
}

/// Each member shares an address with its etcd server. One HAProxy listens on all of them.
async fn three_hosts() -> Result<Cluster> {
    let ports = Ports {
        statistics: HAPROXY_PORT,
        ..Ports::free_block()?
    };
    ports::place(HAPROXY_PORT, Ipv4Addr::UNSPECIFIED);
    for index in 0..4 {
        for first in [ports.postgres, ports.rest, ports.etcd, ports.etcd_peer] {
            ports::place(first + index, host(index));
        }
    }
    let builder = Builder::from_environment()?.quick().members(4).ports(ports);
    let builder = builder.configure(|settings| {
        settings.synchronous_mode = json!("quorum");
        settings.local = json!({"garden": {"doctor_interval": DOCTOR_INTERVAL}});
    });
    let cluster = builder.prepare()?;
    for (index, etcd) in (0..).zip(cluster.etcds()) {
        let url = format!("http://{}:{ETCD_PORT}", host(index));
        etcd.start_with(&["--listen-metrics-urls", &url])?;
    }
    let backup = json!({"repository": new_directory(&cluster, "repository")?, "verify": "off"});
    let dcs =
        json!({"garden": {"backup": backup}, "postgresql": {"parameters": {"archive_timeout": 5}}});
    for member in &cluster.members()[..SPARE] {
        member.edit(&json!({"bootstrap": {"dcs": dcs}}))?;
        member.start()?;
    }
    cluster.settle(BOOTSTRAP_LIMIT).await?;
    await_backups(&cluster, 1).await?;
    cluster.ctl_ok(&["backup", "verify"]).await?;
    Ok(cluster)
}

async fn a_healthy_cluster_has_data_and_no_finding(
    cluster: &Cluster,
    prometheus: &Prometheus,
) -> Result<()> {
    prometheus.until("up == 1", 9).await?;
    let clean = "sum by (name) (garden_doctor_findings) == 0";
    prometheus.until(clean, 3).await?;
    let selectors = prometheus.selectors().await?;
    ensure!(selectors.len() > 60, "{selectors:?}");
    for selector in selectors {
        if !OF_FAULTS.iter().any(|name| selector.starts_with(name)) {
            prometheus.until(&format!("count({selector})"), 1).await?;
        }
    }
    prometheus.until("ALERTS", 0).await?;

    let checks =
        |rows: &[Value]| BTreeSet::from_iter(rows.iter().map(|row| row["check"].to_string()));
    let printed = cluster.ctl_ok(&["doctor", "--format", "json"]).await?;
    let mut printed: Vec<Value> = serde_json::from_str(&printed)?;
    for row in &mut printed {
        if serde_json::from_value::<Check>(row["check"].clone())?.is_about_security() {
            row["check"] = json!("security");
        }
    }
    let printed = checks(&printed);
    let exported = checks(&prometheus.query("garden_doctor_findings").await?);
    ensure!(printed == exported, "{printed:?} {exported:?}");
    Ok(())
}

/// No other alert knows the rights of the rewind user.
async fn findings_of_doctor_alert(cluster: &Cluster, prometheus: &Prometheus) -> Result<()> {
    const RIGHT: &str = "EXECUTE ON FUNCTION pg_stat_file(text, boolean)";
    let settled = cluster.settle(SETTLE_LIMIT).await?;
    let leader = cluster.member(settled.leader)?;
    let revoke = format!("REVOKE {RIGHT} FROM rewind_user");
    leader.sql(&revoke).await?;
    archive_all(leader).await?;
    let repository = repository(cluster).display().to_string();
    shell(leader, &format!("chmod 0 {repository}"))?;
    tokio::select! {
        error = keep_writing(leader) => return Err(error),
        seen = prometheus.until("garden_backup_disk_full_in_seconds", 1) => seen?,
    }
    let check = "check='prerequisites'";
    prometheus.fires("DoctorFails", check, 1).await?;
    shell(leader, &format!("chmod 755 {repository}"))?;
    leader.sql(&format!("GRANT {RIGHT} TO rewind_user")).await?;

    let standby = cluster.member(settled.replicas[0])?;
    let file = std::fs::read(&standby.config)?;
    std::fs::write(&standby.config, "scope: [")?;
    let failed = format!("garden_doctor_failed{{name='{}'}} == 1", standby.name);
    prometheus.until(&failed, 1).await?;
    std::fs::write(&standby.config, file)?;
    prometheus.until(&failed, 0).await?;
    let log = standby.log_since(0);
    ensure!(log.contains("the checks of doctor could not run"), "{log}");
    prometheus.fires("DoctorFails", check, 0).await
}

async fn keep_writing(leader: &Member) -> anyhow::Error {
    loop {
        if let Err(error) = leader.sql("SELECT pg_create_restore_point('test')").await {
            return error;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Prometheus is not reloaded.
async fn a_lost_host_alerts_until_it_is_replaced(
    cluster: &Cluster,
    prometheus: &Prometheus,
) -> Result<()> {
    let index = cluster.settle(SETTLE_LIMIT).await?.leader;
    let lost = cluster.member(index)?;
    lost.lose()?;
    cluster.etcds()[index].signal(Signal::SIGKILL)?;
    let agent = format!("instance='{}'", ports::address(lost.rest_port));
    // The alert waits longer than the member's key lasts.
    prometheus.fires("AgentDown", &agent, 1).await?;
    prometheus.fires("EtcdMemberDown", "", 1).await?;

    cluster.ctl_ok(&["forget", &lost.name, "--force"]).await?;
    let spare = cluster.member(SPARE)?;
    let login = |password: &str| json!({"postgresql": {"authentication": {"replication": {"password": password}}}});
    spare.edit(&login("mistyped"))?;
    spare.start()?;
    let failure = "garden_agent_failure{name='node4'}";
    prometheus.until(failure, 1).await?;
    spare.reconfigure(&login("replicator-secret")).await?;
    let streams = "patroni_postgres_streaming{name='node4'} == 1";
    prometheus.until(streams, 1).await?;
    prometheus.fires("AgentDown", "", 0).await
}

async fn an_outage_alerts(cluster: &Cluster, prometheus: &Prometheus) -> Result<()> {
    let settled = cluster.settle(SETTLE_LIMIT).await?;
    let etcd = cluster.etcds().iter().find(|etcd| etcd.running());
    etcd.context("an etcd")?.signal(Signal::SIGKILL)?;
    cluster.member(settled.leader)?.lose()?;
    prometheus.fires("EtcdNoLeader", "", 1).await?;
    prometheus.fires("PostgresNoLeader", "", 1).await?;
    let proxy = format!("instance='{}:{HAPROXY_PORT}'", host(SPARE as u16));
    prometheus.fires("NoWritableServer", &proxy, 1).await?;
    let both = "check=~'etcd|leader'";
    prometheus.fires("DoctorFails", both, 2).await?;

    for standby in settled.replicas {
        cluster.member(standby)?.lose()?;
    }
    prometheus.fires("NoReadServer", &proxy, 1).await?;
    let agent = ports::address(cluster.member(SPARE)?.rest_port);
    let agent = format!("instance='{agent}'");
    prometheus.fires("AgentDown", &agent, 1).await?;
    cluster.haproxy().signal(Signal::SIGKILL)?;
    prometheus.fires("HaproxyDown", &proxy, 1).await
}
