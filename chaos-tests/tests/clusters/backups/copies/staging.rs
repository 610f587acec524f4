//! `garden-agent clone`.

use super::{back_up_again, builder, digest, run_in, script};
use anyhow::{Context, Result, ensure};
use chaos_tests::backups::{LIMIT, archive_all, backed_up, files, new_directory, repository};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::template::{SCOPE, SUPERUSER_PASSWORD};
use chaos_tests::{Cluster, cluster_test, wait};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// Everything with which a copy could act as production does. pg_cron is not installed, so a table stands for its jobs.
const PRODUCTION: &str = "CREATE TABLE orders AS SELECT n, 'customer ' || n % 3 AS name FROM generate_series(1, 1000) n; ANALYZE;
    CREATE ROLE app LOGIN PASSWORD 'app-secret';
    CREATE SCHEMA cron; CREATE TABLE cron.job AS SELECT true AS active;
    CREATE FOREIGN DATA WRAPPER wrapper; CREATE SERVER other FOREIGN DATA WRAPPER wrapper;
    CREATE USER MAPPING FOR app SERVER other OPTIONS (password 'other-secret');
    CREATE SUBSCRIPTION feed CONNECTION 'host=/absent password=feed-secret' PUBLICATION feed WITH (connect = false);
    ALTER SUBSCRIPTION feed ENABLE;
    ALTER SYSTEM SET archive_mode = on; ALTER SYSTEM SET timezone = 'Asia/Tokyo';
    SELECT format('ALTER SYSTEM SET archive_command = %L', 'touch $PWD.archived; ' || current_setting('archive_command')) \\gexec";

const REMNANTS: &str = "SELECT (SELECT count(*) FROM cron.job WHERE active), (SELECT count(*) FROM pg_user_mapping),
    (SELECT count(*) FROM pg_subscription WHERE subenabled OR subslotname IS NOT NULL OR subconninfo LIKE '%secret%'),
    (SELECT count(*) FROM pg_stats WHERE tablename = 'orders' AND most_common_vals::text LIKE '%customer%'),
    current_setting('archive_mode'), current_setting('restore_command'), current_setting('timezone')";

struct Staging<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
    port: u16,
}

impl<'a> Staging<'a> {
    fn beside(cluster: &'a Cluster, dir: &Path) -> Self {
        Self {
            cluster,
            dir: dir.to_owned(),
            port: cluster.ports().postgres + 1,
        }
    }

    /// The command, with the etcd of production.
    fn command(&self, file: &str, more: &str) -> Result<String> {
        let (cluster, ports) = (self.cluster, self.cluster.ports());
        Ok(format!(
            "cd {} && {} clone {} {file} --from {} --etcd 127.0.0.1:{} --listen 127.0.0.1:{} --rest 127.0.0.1:{} {more}",
            self.dir.display(),
            cluster.binaries().agent.display(),
            cluster.member(0)?.config.display(),
            repository(cluster).display(),
            ports.etcd,
            self.port,
            ports.rest + 1,
        ))
    }

    fn refuses(&self, more: &str, text: &str) -> Result<()> {
        let ran = shell(self.cluster.member(0)?, &self.command("refused.yml", more)?);
        let printed = format!("{ran:?}");
        ensure!(
            ran.is_err() && printed.contains(text),
            "{more} should fail with {text:?}: {printed}"
        );
        Ok(())
    }

    fn sql(&self, (user, password): (&str, &str), sql: &str) -> Result<String> {
        let psql = format!(
            "PGPASSWORD='{password}' psql -h 127.0.0.1 -p {} -U {user} -d postgres",
            self.port
        );
        script(self.cluster, &psql, sql.as_bytes())
    }

    /// Waits until the new superuser's password is accepted, and returns it.
    async fn password(&self) -> Result<String> {
        let attempt = || -> Result<String> {
            let file: Value =
                serde_norway::from_str(&std::fs::read_to_string(self.dir.join("staging.yml"))?)?;
            let password = file["postgresql"]["authentication"]["superuser"]["password"].as_str();
            let password = password.context("no password")?;
            let log = std::fs::read_to_string(self.dir.join("log"))?;
            ensure!(log.contains("the leader with the lock"), "{log}");
            self.sql(("postgres", password), "SELECT 1")?;
            Ok(password.to_owned())
        };
        wait::until("staging", LIMIT, || async {
            attempt().map_err(|err| format!("{err:#}"))
        })
        .await
    }
}

fn content(dir: &Path) -> Result<Vec<(Vec<u8>, PathBuf)>> {
    files(dir)
        .into_iter()
        .map(|path| Ok((std::fs::read(&path)?, path)))
        .collect()
}

fn check_refusals(staging: &Staging<'_>) -> Result<()> {
    staging.refuses("", "is not empty")?;
    staging.refuses(&format!("--data-dir data --name {SCOPE}"), "another --name")?;
    staging.refuses("--data-dir data --after absent.sql", "absent.sql")?;
    staging.refuses("--data-dir data --to 2001-01-01T00:00Z", "backup")?;
    ensure!(!staging.dir.join("refused.yml").exists());
    std::fs::write(
        staging.dir.join("open.sql"),
        "BEGIN; UPDATE orders SET name = 'x';",
    )?;
    staging.refuses(
        "--data-dir bad --name bad --after open.sql",
        "has not committed",
    )?;
    let has_data = |path: &PathBuf| path.ends_with("pg_control");
    ensure!(
        !files(&staging.dir).iter().any(has_data),
        "data without a mask is left"
    );
    Ok(())
}

fn check_old_passwords(staging: &Staging<'_>) -> Result<()> {
    for login in [
        ("postgres", SUPERUSER_PASSWORD),
        ("app", "app-secret"),
        ("replicator", "replicator-secret"),
        ("rewind_user", "rewind-secret"),
    ] {
        let tried = format!("{:?}", staging.sql(login, "SELECT 1"));
        ensure!(
            tried.contains("password authentication failed"),
            "{login:?}: {tried}"
        );
    }
    Ok(())
}

#[test]
fn a_staging_cluster_has_the_rows_and_nothing_else_of_production() {
    cluster_test("copy_staging", async {
        let cluster = backed_up(builder(1)?).await?;
        let (leader, dir) = (whole(&cluster).await?, new_directory(&cluster, "staging")?);
        let callback = format!(
            "postgresql.callbacks.on_start=touch {}/called",
            dir.display()
        );
        cluster
            .ctl_ok(&["edit-config", "--force", "-s", &callback])
            .await?;
        run_in(&cluster, leader, "postgres", PRODUCTION)?;
        back_up_again(&cluster).await?;
        leader
            .sql("INSERT INTO orders VALUES (0, 'customer after the backup')")
            .await?;
        let masked = leader
            .sql(&digest("(SELECT n, 'masked' FROM orders)"))
            .await?;
        archive_all(leader).await?;
        leader.signal_agent(Signal::SIGTERM)?;
        ensure!(leader.wait_agent(LIMIT));
        let (archive, settings) = (
            content(&repository(&cluster))?,
            cluster.ctl_ok(&["show-config"]).await?,
        );

        let staging = Staging::beside(&cluster, &dir);
        check_refusals(&staging)?;
        std::fs::write(dir.join("mask.sql"), "UPDATE orders SET name = 'masked'")?;
        let command = staging.command("staging.yml", "--data-dir data --after mask.sql")?;
        shell(leader, &format!("({command} >log 2>&1 &)"))?;
        let password = staging.password().await?;
        let own = ("postgres", password.as_str());
        ensure!(staging.sql(own, &digest("orders"))? == masked);
        let remnants = staging.sql(own, REMNANTS)?;
        ensure!(remnants == "0|0|0|0|off||Asia/Tokyo", "{remnants}");
        check_old_passwords(&staging)?;
        staging.sql(
            own,
            "DELETE FROM orders; SELECT pg_switch_wal(); DROP SUBSCRIPTION feed; CHECKPOINT",
        )?;
        let ctl = cluster.binaries().ctl.display();
        shell(
            leader,
            &format!(
                "{ctl} -c {}/staging.yml restart staging --force",
                dir.display()
            ),
        )?;
        ensure!(
            content(&repository(&cluster))? == archive,
            "the repository has changed"
        );
        ensure!(!dir.join("called").exists() && !dir.join("data.archived").exists());
        ensure!(cluster.ctl_ok(&["show-config"]).await? == settings);
        std::fs::remove_file(dir.join("refused.yml"))?;
        staging.refuses("--data-dir second", "another --name")
    });
}

/// Production's tablespace is empty at the time of the copy, as on a member that is being rebuilt.
#[test]
fn staging_stays_out_of_the_original_tablespaces_and_leaves_nothing_without_a_mask() {
    cluster_test("copy_staging_tablespace", async {
        let cluster = backed_up(builder(1)?).await?;
        let (leader, dir) = (whole(&cluster).await?, new_directory(&cluster, "staging")?);
        let place = new_directory(&cluster, "fast")?;
        let past = format!(
            "CREATE TABLESPACE fast LOCATION '{}'; CREATE TABLE orders TABLESPACE fast AS SELECT 'secret' AS name",
            place.display()
        );
        run_in(&cluster, leader, "postgres", past)?;
        back_up_again(&cluster).await?;
        leader.stop_agent()?;
        shell(leader, &format!("rm -r {}/*", place.display()))?;
        let staging = Staging::beside(&cluster, &dir);
        let has_no_data = || {
            let left = [files(&place), files(&dir)].concat();
            let is_data = |path: &&PathBuf| {
                path.ends_with("pg_control") || path.to_string_lossy().contains("/PG_1")
            };
            let found = left.iter().find(is_data);
            found.map_or(Ok(()), |path| Err(format!("{} is left", path.display())))
        };
        std::fs::write(dir.join("mask.sql"), "SELECT 1/0")?;
        staging.refuses("--data-dir bad --name bad --after mask.sql", "by zero")?;
        has_no_data().map_err(anyhow::Error::msg)?;

        let stops = format!(
            "\\! kill $(cat {}/pid)\nSELECT pg_sleep(600)",
            dir.display()
        );
        std::fs::write(dir.join("mask.sql"), stops)?;
        let command = staging.command("staging.yml", "--data-dir data --after mask.sql")?;
        let command = command.replace(" && ", " && echo $$ >pid && exec ");
        let stopped = format!("{:?}", shell(leader, &command));
        has_no_data().map_err(|left| anyhow::anyhow!("{left}: {stopped}"))?;

        std::fs::write(dir.join("mask.sql"), "UPDATE orders SET name = 'masked'")?;
        let (agent, at) = (cluster.binaries().agent.display(), dir.display());
        shell(
            leader,
            &format!("cd {at}; ({agent} staging.yml >log 2>&1 &)"),
        )?;
        let password = staging.password().await?;
        ensure!(staging.sql(("postgres", &password), "TABLE orders")? == "masked");
        ensure!(files(&place).is_empty(), "staging uses production's path");
        Ok(())
    });
}

#[test]
fn no_original_of_a_masked_value_stays_in_a_view_or_a_file() {
    cluster_test("copy_staging_masks", async {
        let cluster = backed_up(builder(1)?).await?;
        let (leader, dir) = (whole(&cluster).await?, new_directory(&cluster, "staging")?);
        let past = "CREATE TABLE people AS SELECT 'Secret' || 'Name' || n AS name FROM generate_series(1, 50) n; CREATE INDEX ON people (name);
            CREATE TABLE cards AS SELECT 1 AS id, name FROM people; CREATE TABLE notes AS TABLE people; ANALYZE;
            CREATE TABLE outbox WITH (autovacuum_enabled = off) AS TABLE people; DELETE FROM outbox;
            CREATE FUNCTION plain(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower($1)';
            CREATE FUNCTION sorted(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN plain($1); END';
            SELECT 'CREATE INDEX ON people (sorted(name))' WHERE current_setting('server_version_num')::int < 170000 \\gexec
            CREATE FUNCTION names() RETURNS SETOF text LANGUAGE plpgsql AS 'BEGIN RETURN QUERY TABLE inner_view; END';
            CREATE MATERIALIZED VIEW outer_view AS SELECT names() WITH NO DATA; CREATE MATERIALIZED VIEW inner_view AS TABLE people;
            REFRESH MATERIALIZED VIEW outer_view;
            CREATE MATERIALIZED VIEW fragile AS SELECT name, 1 / (length(name) - 6) AS n FROM people";
        run_in(&cluster, leader, "postgres", past)?;
        archive_all(leader).await?;
        let mask =
            "UPDATE people SET name = 'masked'; ALTER TABLE cards DROP name; DELETE FROM notes";
        std::fs::write(dir.join("mask.sql"), mask)?;
        let staging = Staging::beside(&cluster, &dir);
        let command = staging.command("staging.yml", "--data-dir data --after mask.sql")?;
        shell(leader, &format!("({command} >log 2>&1 &)"))?;
        let password = staging.password().await?;
        let views = "SELECT names FROM outer_view UNION TABLE inner_view";
        ensure!(staging.sql(("postgres", &password), views)? == "masked");
        let log = std::fs::read_to_string(dir.join("log"))?;
        ensure!(
            log.contains("view public.fragile in database postgres cannot"),
            "{log}"
        );
        let found = shell(
            leader,
            &format!("grep -rls SecretName {}/data; true", dir.display()),
        )?;
        ensure!(found.is_empty(), "{found}");
        Ok(())
    });
}

#[test]
fn no_password_stays_in_a_file_without_a_script() {
    cluster_test("copy_staging_passwords", async {
        let cluster = backed_up(builder(1)?).await?;
        let (leader, dir) = (whole(&cluster).await?, new_directory(&cluster, "staging")?);
        let past = "CREATE FOREIGN DATA WRAPPER wrapper; CREATE SERVER other FOREIGN DATA WRAPPER wrapper;
            CREATE USER MAPPING FOR PUBLIC SERVER other OPTIONS (password 'Production1');
            CREATE USER MAPPING FOR postgres SERVER other OPTIONS (password 'Production1');
            CREATE SUBSCRIPTION a CONNECTION 'password=Production2' PUBLICATION a WITH (connect = false);
            CREATE SUBSCRIPTION b CONNECTION 'password=Production2' PUBLICATION b WITH (connect = false); ANALYZE;
            ALTER SYSTEM SET log_directory = 'messages';
            CREATE DATABASE half; UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'half'; CREATE DATABASE closed";
        run_in(&cluster, leader, "postgres", past)?;
        let mapping =
            "CREATE FOREIGN DATA WRAPPER wrapper; CREATE SERVER other FOREIGN DATA WRAPPER wrapper;
            CREATE USER MAPPING FOR PUBLIC SERVER other OPTIONS (password 'Production1')";
        run_in(&cluster, leader, "closed", mapping)?;
        leader
            .sql("ALTER DATABASE closed ALLOW_CONNECTIONS false")
            .await?;
        shell(
            leader,
            "cd data && mkdir -p log messages && echo Production1 | tee log/a messages/b logfile keys.p12 && \
             echo '-----BEGIN PRIVATE KEY----- Production2' >server.key",
        )?;
        back_up_again(&cluster).await?;
        archive_all(leader).await?;
        let staging = Staging::beside(&cluster, &dir);
        let command = staging.command("staging.yml", "--data-dir data")?;
        shell(leader, &format!("({command} >log 2>&1 &)"))?;
        let password = staging.password().await?;
        let search = format!("grep -rls 'Production[12]' {}/data; true", dir.display());
        let found = shell(leader, &search)?;
        ensure!(found.is_empty(), "{found}");
        let is_open = "SELECT datallowconn FROM pg_database WHERE datname = 'closed'";
        ensure!(staging.sql(("postgres", &password), is_open)? == "f");
        let log = std::fs::read_to_string(dir.join("log"))?;
        ensure!(log.contains("database half is invalid"), "{log}");
        Ok(())
    });
}

#[test]
fn staging_has_more_tables_than_one_transaction_can_lock() {
    cluster_test("copy_staging_tables", async {
        let cluster = backed_up(builder(1)?).await?;
        let (leader, dir) = (whole(&cluster).await?, new_directory(&cluster, "staging")?);
        let past = "ALTER SYSTEM SET max_locks_per_transaction = 10; ALTER SYSTEM SET max_connections = 15;
            SELECT format('CREATE TABLE t%s (n int)', n) FROM generate_series(1, 4000) n \\gexec";
        run_in(&cluster, leader, "postgres", past)?;
        back_up_again(&cluster).await?;
        let staging = Staging::beside(&cluster, &dir);
        std::fs::write(dir.join("mask.sql"), "SELECT 1")?;
        let command = staging.command("staging.yml", "--data-dir data --after mask.sql")?;
        shell(leader, &format!("({command} >log 2>&1 &)"))?;
        staging.password().await.map(drop)
    });
}

/// Makes `ca.crt`, and `host.crt` for servers and clients on this machine.
const CERTIFICATES: &str = "key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'; \
    openssl req -x509 $key -keyout ca.key -out ca.crt -subj /CN=ca && \
    openssl req -x509 $key -keyout host.key -out host.crt -subj /CN=host -CA ca.crt -CAkey ca.key \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";

#[test]
fn one_command_makes_a_staging_cluster_with_tls_everywhere() {
    cluster_test("copy_staging_tls", async {
        let cluster = backed_up(builder(1)?).await?;
        let (leader, dir) = (whole(&cluster).await?, new_directory(&cluster, "staging")?);
        let (at, port) = (dir.display(), cluster.ports().etcd + 1);
        let (url, peer) = (
            format!("https://127.0.0.1:{port}"),
            format!("http://127.0.0.1:{}", port + 1),
        );
        let etcd = format!(
            "{} --data-dir etcd --listen-client-urls {url} --advertise-client-urls {url} --listen-peer-urls {peer} \
             --initial-advertise-peer-urls {peer} --initial-cluster default={peer} \
             --cert-file host.crt --key-file host.key --trusted-ca-file ca.crt --client-cert-auth",
            cluster.binaries().etcd.display()
        );
        shell(
            leader,
            &format!("cd {at}; {CERTIFICATES} && ({etcd} >etcd.log 2>&1 &)"),
        )?;
        wait::until("etcd", LIMIT, || async {
            let log = std::fs::read_to_string(dir.join("etcd.log")).unwrap_or_default();
            log.contains("ready to serve").then_some(()).ok_or(log)
        })
        .await?;
        let mut options = String::from("--data-dir data --set postgresql.parameters.ssl=on");
        for (key, file) in [
            ("etcd3.cacert", "ca.crt"),
            ("etcd3.cert", "host.crt"),
            ("etcd3.key", "host.key"),
            ("restapi.certfile", "host.crt"),
            ("restapi.keyfile", "host.key"),
            ("ctl.cacert", "ca.crt"),
            ("postgresql.parameters.ssl_cert_file", "host.crt"),
            ("postgresql.parameters.ssl_key_file", "host.key"),
        ] {
            options.push_str(&format!(" --set {key}={at}/{file}"));
        }
        let staging = Staging::beside(&cluster, &dir);
        let plain = format!("--etcd 127.0.0.1:{}", cluster.ports().etcd);
        let command = staging.command("staging.yml", &options)?;
        let command = command.replace(&plain, &format!("--etcd {url}"));
        shell(leader, &format!("({command} >log 2>&1 &)"))?;
        let password = staging.password().await?;
        let encrypted = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
        ensure!(staging.sql(("postgres", &password), encrypted)? == "t");
        let ctl = cluster.binaries().ctl.display();
        let reload = format!("{ctl} -c {at}/staging.yml reload staging --force");
        shell(leader, &reload).map(drop)
    });
}
