//! The usual course of a writer.

use super::{archives, builder, writes};
use anyhow::ensure;
use chaos_tests::backups::{backed_up, files, has_wal, repository};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::{cluster_test, store};

#[test]
fn the_next_leader_archives_at_once_and_a_copy_never() {
    cluster_test("repository_quick", async {
        let cluster = backed_up(builder(2)?).await?;
        let (first, dir) = (whole(&cluster).await?, repository(&cluster));
        for member in cluster.members() {
            writes(member).await?;
        }
        cluster.ctl_ok(&["switchover", "--force"]).await?;
        let second = whole(&cluster).await?;
        ensure!(first.name != second.name);
        archives(second, &dir).await?;
        ensure!(has_wal(&dir, "00000002.history"));
        let failures = "SELECT failed_count FROM pg_stat_archiver";
        ensure!(second.sql(failures).await? == "0", "the gate was closed");

        let command = second.sql("SHOW archive_command").await?;
        let command = command.replace("%p", "00000009.history");
        let copy = format!("mkdir copy && cd copy && echo >00000009.history && {command}");
        shell(second, &copy)?;
        ensure!(!has_wal(&dir, "00000009.history"), "{:?}", files(&dir));

        let token = cluster.key("backup_token").await?;
        store::wipe(&cluster).await?;
        chaos_tests::wait::until("the token", chaos_tests::backups::LIMIT, || async {
            let now = cluster
                .key("backup_token")
                .await
                .map_err(|it| it.to_string())?;
            (now.is_some() && now == token)
                .then_some(())
                .ok_or(format!("{now:?}"))
        })
        .await?;
        archives(whole(&cluster).await?, &dir).await
    });
}
