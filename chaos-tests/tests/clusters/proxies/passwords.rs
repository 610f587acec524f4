//! A role whose password was removed does not get its pooled connections from PgBouncer.

use super::host::{Host, give_to_server};
use crate::verdicts::{prepared, start};
use anyhow::{Result, ensure};
use chaos_tests::template::SUPERUSER_PASSWORD;
use chaos_tests::{cluster_test, operate::NOTICED, pgbouncer, wait};
use garden_ctl::proxy;
use serde_json::json;
use tokio_postgres::NoTls;

const GARDENOS_INI: &str = include_str!("../../../../deploy/gardenos-prod/pgbouncer/pgbouncer.ini");
const GARDENOS_SQL: &str = include_str!("../../../../deploy/gardenos-prod/postgres/pooler.sql");

/// The line that version 0.6.0 has installed.
const RELEASED: &str = "auth_query = SELECT usename, passwd FROM pg_catalog.pg_shadow WHERE usename OPERATOR(pg_catalog.=) $1 \
    AND NOT usesuper AND NOT userepl AND (valuntil IS NULL OR valuntil OPERATOR(pg_catalog.>) pg_catalog.now())";

/// What PgBouncer before 1.26.2 puts in the place of a null password.
const PLACEHOLDER: &str = "md5";

fn query_of(ini: &str) -> &str {
    let mut lines = ini.lines();
    lines
        .find(|line| line.starts_with("auth_query"))
        .expect("a query")
}

async fn logs_in(password: &str) -> Result<(), String> {
    let line = format!("host=127.0.0.1 port=6432 dbname=postgres user=shop password={password}");
    let query = async {
        let (client, connection) = tokio_postgres::connect(&line, NoTls).await?;
        tokio::spawn(connection);
        client.batch_execute("SELECT").await
    };
    query.await.map_err(|err| format!("{err:?}"))
}

fn is_refused(query: &str, follows: bool) {
    cluster_test("role_without_password", async {
        let cluster = prepared(1, json!({}))?;
        start(&cluster).await?;
        let member = cluster.member(0)?;
        member
            .sql("CREATE ROLE pgbouncer; CREATE ROLE shop LOGIN PASSWORD 'secret'")
            .await?;
        let mut statements = Vec::from_iter(GARDENOS_SQL.lines());
        statements.retain(|line| !line.contains('\\'));
        member.sql(&statements.join("\n")).await?;

        let host = Host::new(&cluster, "")?;
        let run_dir = host.dir.with_file_name("garden-pgbouncer");
        std::fs::create_dir(&run_dir)?;
        give_to_server(&run_dir)?;
        let ini = proxy::pgbouncer_ini(None);
        let ini = ini.replace(query_of(&ini), query).replace("/run/", "../");
        let ini = ini.replace("port=5000", &format!("port={}", member.postgres_port));
        host.write("pgbouncer.ini", &ini)?;
        let users = proxy::pgbouncer_users(&[("postgres", SUPERUSER_PASSWORD)]);
        host.write("pgbouncer.users", &users.map_err(anyhow::Error::msg)?)?;
        let _pooler = host.spawn(
            &pgbouncer::program()?,
            "pgbouncer.ini",
            "pgbouncer.log",
            true,
        )?;
        host.shows("pgbouncer.log", "process up").await?;
        let follower = follows.then(|| host.start_follower()).transpose()?;
        if follower.is_some() {
            host.shows("pgbouncer.log", "re-reading config").await?;
            let repaired = host.read("pgbouncer.ini");
            ensure!(
                query_of(&repaired) == query_of(&proxy::pgbouncer_ini(None)),
                "{repaired}"
            );
        }
        wait::until("shop can log in", NOTICED, || logs_in("secret")).await?;

        member.sql("ALTER ROLE shop PASSWORD NULL").await?;
        for password in [PLACEHOLDER, "secret"] {
            ensure!(logs_in(password).await.is_err(), "{password} is accepted");
        }
        Ok(())
    });
}

#[test]
fn a_role_without_a_password_is_refused_on_a_new_host() {
    is_refused(query_of(&proxy::pgbouncer_ini(None)), false);
}

#[test]
fn a_role_without_a_password_is_refused_on_a_host_of_version_0_6_0() {
    is_refused(RELEASED, true);
}

#[test]
fn a_role_without_a_password_is_refused_in_gardenos() {
    is_refused(query_of(GARDENOS_INI), false);
}
