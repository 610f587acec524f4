//! The pools of three hosts, with more databases and users than PostgreSQL has connections.

use super::host::{Host, give_to_server};
use crate::verdicts::{prepared, start};
use anyhow::{Result, ensure};
use chaos_tests::template::SUPERUSER_PASSWORD;
use chaos_tests::{cluster_test, operate::NOTICED, session, wait};
use garden_ctl::proxy;
use serde_json::json;
use std::path::Path;
use tokio::task::JoinSet;
use tokio_postgres::NoTls;

const PORTS: [u16; 3] = [6432, 6433, 6434];
const DATABASES: usize = 15;
const MAX_CONNECTIONS: usize = 50;

/// The sessions that the agents and the administrator can open under this load, of at most eight.
const WANTED: usize = 8;

async fn pooled(port: u16, database: usize, user: &str, sql: &str) -> Result<(), String> {
    let line = format!(
        "host=127.0.0.1 port={port} dbname=d{database} user={user} password={SUPERUSER_PASSWORD}"
    );
    let query = async {
        let (client, connection) = tokio_postgres::connect(&line, NoTls).await?;
        tokio::spawn(connection);
        client.batch_execute(sql).await
    };
    query.await.map_err(|err| format!("{err:?}"))
}

/// Starts clients of this user for each database on each host. They keep their connections to PostgreSQL.
fn occupy(clients: &mut JoinSet<Result<(), String>>, user: &'static str) {
    for (port, database) in PORTS
        .iter()
        .flat_map(|port| (0..DATABASES).map(|n| (*port, n)))
    {
        clients.spawn(pooled(port, database, user, "SELECT pg_sleep(600)"));
    }
}

/// The number of superusers that get a session while the pools are busy.
async fn sessions_left(edit: fn(String) -> String) -> Result<usize> {
    let reserved = proxy::reserved_connections(PORTS.len());
    let limits =
        json!({"max_connections": MAX_CONNECTIONS, "superuser_reserved_connections": reserved});
    let cluster = prepared(1, limits)?;
    start(&cluster).await?;
    let (member, host) = (cluster.member(0)?, Host::new(&cluster, "")?);
    let admin = session::client(member.postgres_port).await?;
    for database in 0..DATABASES {
        let create = format!("CREATE DATABASE d{database}");
        admin.batch_execute(&create).await?;
    }
    for user in ["a", "b"] {
        let create = format!("CREATE ROLE {user} LOGIN PASSWORD '{SUPERUSER_PASSWORD}'");
        admin.batch_execute(&create).await?;
    }
    let users = proxy::pgbouncer_users(&[("postgres", SUPERUSER_PASSWORD)]);
    host.write("pgbouncer.users", &users.map_err(anyhow::Error::msg)?)?;
    give_to_server(&host.dir)?;
    let mut poolers = Vec::new();
    for port in PORTS {
        let ini = edit(proxy::pgbouncer_ini(None)).replace("6432", &port.to_string());
        let ini = ini.replace("port=5000", &format!("port={}", member.postgres_port));
        let (file, log) = (format!("{port}.ini"), format!("{port}.log"));
        host.write(
            &file,
            &ini.replace("/run/garden-pgbouncer/", &port.to_string()),
        )?;
        poolers.push(host.spawn(Path::new("pgbouncer"), &file, &log, true)?);
        host.shows(&log, "process up").await?;
    }
    // More databases than connections for looking up passwords, but too few to fill the server without that limit.
    for database in 0..DATABASES / 2 {
        pooled(PORTS[0], database, "a", "SELECT")
            .await
            .map_err(anyhow::Error::msg)?;
    }
    let mut clients = JoinSet::new();
    ["a", "b"]
        .into_iter()
        .for_each(|user| occupy(&mut clients, user));
    let refusal = "remaining connection slots are reserved";
    wait::until("the pools are refused", NOTICED, || async {
        let logs = PORTS.map(|port| host.read(&format!("{port}.log"))).concat();
        let is_full = logs.contains(refusal) || logs.contains("too many clients");
        is_full.then_some(()).ok_or(logs)
    })
    .await?;
    occupy(&mut clients, "postgres");
    let busy = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'postgres' AND wait_event = 'PgSleep'";
    wait::until("the superuser's pools are busy", NOTICED, || async {
        let row = admin
            .query_one(busy, &[])
            .await
            .map_err(|err| err.to_string())?;
        let count: i64 = row.get(0);
        (count >= 15).then_some(()).ok_or(count.to_string())
    })
    .await?;
    // The pools get time to take more.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    let mut sessions = Vec::new();
    for _ in 0..WANTED {
        sessions.extend(session::client(member.postgres_port).await);
    }
    Ok(sessions.len())
}

#[test]
fn busy_pools_leave_connections_to_the_administrator() {
    cluster_test("pool_limits", async {
        let left = sessions_left(|ini| ini).await?;
        ensure!(left == WANTED, "{left} sessions");
        Ok(())
    });
}

#[test]
fn the_same_load_locks_the_administrator_out_without_the_limit_of_the_superuser() {
    cluster_test("pool_lockout", async {
        let left = sessions_left(|ini| ini.replace("\npostgres =", "\n;")).await?;
        ensure!(left < WANTED, "{left} sessions");
        Ok(())
    });
}
