//! `./deploy/test --pgbackrest` reaches the programs under test.

use super::builder;
use anyhow::{Context, ensure};
use chaos_tests::backups::{backed_up, repository};
use chaos_tests::cluster_test;
use chaos_tests::procedures::whole;
use std::path::PathBuf;
use std::process::Command;

#[test]
fn the_agent_and_postgresql_run_the_pgbackrest_that_was_chosen() {
    cluster_test("repository_chosen", async {
        let dir = std::env::var_os("GARDEN_PGBACKREST").map(PathBuf::from);
        let program = dir.unwrap_or_default().join("pgbackrest");
        let chosen = String::from_utf8(Command::new(program).arg("version").output()?.stdout)?;
        let version = chosen.split_whitespace().nth(1).context("no version")?;

        let cluster = backed_up(builder(1)?).await?;
        let info = format!("backup/{}/backup.info", chaos_tests::template::SCOPE);
        let info = std::fs::read_to_string(repository(&cluster).join(info))?;
        let maker = format!(r#""backrest-version":"{version}""#);
        ensure!(info.contains(&maker), "expected {maker}: {info}");

        let leader = whole(&cluster).await?;
        leader.sql("CREATE TABLE said (line text)").await?;
        let run = "COPY said FROM PROGRAM 'pgbackrest version'";
        leader.sql(run).await?;
        leader.sql_until("TABLE said", chosen.trim()).await
    });
}
