//! How each emergency is caused. node1 leads, and node2 follows.

use super::Emergency;
use anyhow::{Context, Result};
use chaos_tests::{Cluster, Fault, process, steps, wait};
use nix::fcntl::{FallocateFlags, fallocate};
use serde_json::{Value, json};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// All emergencies of the page.
pub const ALL: &[Emergency] = &[
    Emergency {
        name: "etcd is away",
        always: true,
        log_of: 0,
        prepare: |builder| builder,
        course: |cluster| Box::pin(etcd_away(cluster)),
    },
    Emergency {
        name: "The leader is lost, and nobody can take over",
        always: true,
        log_of: 2,
        // node3 is never synchronous, so it may lack commits.
        prepare: |builder| {
            let builder = builder
                .members(3)
                .node(2, json!({ "tags": { "nosync": true } }));
            builder.configure(|settings| settings.synchronous_mode = Value::Bool(true))
        },
        course: |cluster| Box::pin(nobody_left(cluster)),
    },
    Emergency {
        name: "A disk is full",
        always: false,
        log_of: 0,
        prepare: |builder| builder.disks(true),
        course: |cluster| Box::pin(full_disk(cluster)),
    },
    Emergency {
        name: "A wrong password",
        always: false,
        log_of: 1,
        prepare: |builder| builder,
        course: |cluster| Box::pin(wrong_password(cluster)),
    },
    Emergency {
        name: "A wrong pg_hba",
        always: false,
        log_of: 1,
        prepare: |builder| builder,
        course: |cluster| Box::pin(wrong_hba(cluster)),
    },
    Emergency {
        name: "WAL is missing",
        always: false,
        log_of: 1,
        prepare: |builder| {
            let parameters = json!({ "wal_keep_size": "16MB", "min_wal_size": "32MB" });
            let postgresql = json!({ "use_slots": false, "parameters": parameters });
            let dynamic = json!({ "postgresql": postgresql, "garden": { "auto_reinit": false } });
            builder.configure(|settings| settings.dynamic = dynamic)
        },
        course: |cluster| Box::pin(missing_wal(cluster)),
    },
    Emergency {
        name: "A standby has diverged",
        always: false,
        log_of: 0,
        prepare: |builder| {
            let dynamic = json!({ "postgresql": { "use_pg_rewind": false }, "garden": { "auto_reinit": false } });
            builder.configure(|settings| settings.dynamic = dynamic)
        },
        course: |cluster| Box::pin(diverged(cluster)),
    },
    Emergency {
        name: "Paused and forgotten",
        always: true,
        log_of: 1,
        prepare: |builder| builder,
        course: |cluster| Box::pin(forgotten_pause(cluster)),
    },
    Emergency {
        name: "The watchdog is missing",
        always: false,
        log_of: 1,
        prepare: |builder| builder,
        course: |cluster| Box::pin(missing_watchdog(cluster)),
    },
    Emergency {
        name: "A certificate has run out",
        always: false,
        log_of: 0,
        prepare: |builder| builder,
        course: |cluster| Box::pin(old_certificate(cluster)),
    },
];

async fn etcd_away(cluster: &Cluster) -> Result<()> {
    cluster.etcds().iter().try_for_each(|etcd| etcd.stop())
}

async fn nobody_left(cluster: &Cluster) -> Result<()> {
    cluster
        .key_until("sync", "node2 to be synchronous", |sync| {
            sync.get("sync_standby") == Some(&json!("node2"))
        })
        .await?;
    // Kill the standby first: commits must not continue without it.
    Fault::LoseNode(1).inject(cluster)?;
    Fault::LoseNode(0).inject(cluster)
}

async fn full_disk(cluster: &Cluster) -> Result<()> {
    let leader = cluster.member(0)?;
    let disk = leader.disk().context("a disk of its own")?;
    let mut filler = std::fs::File::create(disk.join("filler")).context("create a filler")?;
    // Large pieces first. The last ones fail, which is what we want.
    let mut size = 0;
    for piece in [1 << 28, 1 << 22, 1 << 12] {
        while fallocate(&filler, FallocateFlags::empty(), size, piece).is_ok() {
            size += piece;
        }
    }
    while filler.write_all(&[0; 4096]).is_ok() {}
    let fills =
        "CREATE TABLE filler AS SELECT repeat(md5(n::text), 20) FROM generate_series(1, 999999) n";
    // PostgreSQL shuts down when it has no room for its WAL.
    while leader.sql(fills).await.is_ok() {}
    Ok(())
}

/// Terminates the replication connections, so that the standby has to log in again.
async fn streams_anew(cluster: &Cluster) -> Result<()> {
    let end = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication";
    cluster.member(0)?.sql(end).await.map(|_| ())
}

async fn wrong_password(cluster: &Cluster) -> Result<()> {
    let leader = cluster.member(0)?;
    leader
        .sql("ALTER USER replicator PASSWORD 'another'")
        .await?;
    streams_anew(cluster).await
}

async fn wrong_hba(cluster: &Cluster) -> Result<()> {
    let rules = json!([
        "local all all trust",
        "host postgres all 127.0.0.1/32 scram-sha-256"
    ]);
    let leader = cluster.member(0)?;
    leader
        .reconfigure(&json!({ "postgresql": { "pg_hba": rules } }))
        .await?;
    let rules = "SELECT count(*) FROM pg_hba_file_rules WHERE 'replication' = ANY (database)";
    leader.sql_until(rules, "0").await?;
    streams_anew(cluster).await
}

async fn missing_wal(cluster: &Cluster) -> Result<()> {
    let (leader, standby) = (cluster.member(0)?, cluster.member(1)?);
    standby.stop_agent()?;
    for _ in 0..8 {
        leader
            .sql("CREATE TABLE IF NOT EXISTS much (n int); INSERT INTO much VALUES (1)")
            .await?;
        leader.sql("SELECT pg_switch_wal()").await?;
        leader.sql("CHECKPOINT").await?;
    }
    standby.start()
}

async fn diverged(cluster: &Cluster) -> Result<()> {
    steps::diverge(cluster, 0).await?;
    Fault::LoseNode(0).inject(cluster)?;
    cluster.member(1)?.check_until("/primary", 200).await?;
    Fault::ReturnNode(0).inject(cluster)
}

async fn forgotten_pause(cluster: &Cluster) -> Result<()> {
    cluster.ctl_ok(&["pause", "--wait"]).await?;
    Fault::LoseNode(0).inject(cluster)
}

/// Requires a nonexistent watchdog on the standby, then kills the leader. The setting comes by a reload, because the
/// agent would not start with it.
async fn missing_watchdog(cluster: &Cluster) -> Result<()> {
    let watchdog = json!({ "mode": "required", "device": "/dev/no-watchdog" });
    let standby = cluster.member(1)?;
    standby
        .reconfigure(&json!({ "watchdog": watchdog }))
        .await?;
    Fault::LoseNode(0).inject(cluster)
}

/// Replaces the valid certificate of the REST API with an expired one.
async fn old_certificate(cluster: &Cluster) -> Result<()> {
    let dir = cluster.dir().join("node1");
    certificate(&dir, "30")?;
    let path = |name: &str| dir.join(name).display().to_string();
    let change = json!({
        "restapi": { "certfile": path("rest.crt"), "keyfile": path("rest.key") },
        "ctl": { "cacert": path("rest.crt") },
    });
    let leader = cluster.member(0)?;
    leader.reconfigure(&change).await?;
    wait::until(
        "the REST API to use TLS",
        Duration::from_secs(30),
        || async {
            match leader.check("/primary").await {
                None => Ok(()),
                Some(code) => Err(format!("it answers {code} without")),
            }
        },
    )
    .await?;
    certificate(&dir, "0")
}

/// Writes `rest.crt` and `rest.key`, valid for this many days.
fn certificate(dir: &Path, days: &str) -> Result<()> {
    let path = |name: &str| dir.join(name).display().to_string();
    let (key, request, signed) = (path("rest.key"), path("rest.csr"), path("rest.crt"));
    let openssl = |args: &[&str]| {
        let mut command = Command::new("openssl");
        command.args(args);
        process::tool(command, "").map(|_| ())
    };
    let curve = "ec_paramgen_curve:P-256";
    if !Path::new(&key).exists() {
        openssl(&[
            "genpkey",
            "-algorithm",
            "EC",
            "-pkeyopt",
            curve,
            "-out",
            &key,
        ])?;
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644))?;
    }
    let host = [
        "-subj",
        "/CN=127.0.0.1",
        "-addext",
        "subjectAltName=IP:127.0.0.1",
    ];
    openssl(&[&["req", "-new", "-key", &key, "-out", &request], &host[..]].concat())?;
    let sign = [
        "x509",
        "-req",
        "-in",
        &request,
        "-signkey",
        &key,
        "-copy_extensions",
        "copy",
    ];
    openssl(&[&sign[..], &["-days", days, "-out", &signed]].concat())
}
