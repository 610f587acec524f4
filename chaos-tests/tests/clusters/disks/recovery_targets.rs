//! An operator restores the members to a point before a `DROP TABLE`, with the steps of Pigsty's playbook.

use super::{COUNT, ROWS, builder, delete_keys, shell, start_leader, until};
use anyhow::{Result, ensure};
use chaos_tests::template::SCOPE;
use chaos_tests::{Cluster, Member, cluster_test};

const TARGET: &str = "recovery_target_name = 'before_drop'";

/// A stopped cluster without keys. Each member has the backup and `recovery.signal`, and `pg_wal` already has the `DROP`.
async fn restored(members: u16) -> Result<Cluster> {
    let cluster = builder(members)?.prepare()?;
    let leader = start_leader(&cluster).await?;
    cluster
        .members()
        .iter()
        .skip(1)
        .try_for_each(Member::start)?;
    cluster.led_by(0).await?;
    let source = format!(
        "host=127.0.0.1 port={} user=replicator password=replicator-secret",
        leader.postgres_port
    );
    let words = ["-Nc", "fast", "-D", "backup", "-d", &source].map(Into::into);
    let (status, output) = cluster.postgres_program("pg_basebackup", &words)?;
    ensure!(status.success(), "{output}");
    leader
        .sql("SELECT pg_create_restore_point('before_drop')")
        .await?;
    leader.sql("DROP TABLE orders").await?;
    cluster.ctl_ok(&["pause", SCOPE, "--wait"]).await?;
    for member in cluster.members() {
        member.stop_agent()?;
        cluster.pg_ctl(member, &["stop"])?;
    }
    shell(
        leader,
        "cp data/pg_wal/0* backup/pg_wal; touch backup/recovery.signal",
    )?;
    append(
        leader,
        "backup/postgresql.auto.conf",
        "restore_command = 'false'",
    )?;
    for member in cluster.members() {
        shell(member, "rm -r data; cp -a ../node1/backup data")?;
    }
    delete_keys(&cluster).await?;
    Ok(cluster)
}

fn append(member: &Member, file: &str, lines: &str) -> Result<()> {
    shell(member, &format!("cat >>{file} <<END\n{lines}\nEND"))
}

fn start_by_hand(cluster: &Cluster, member: &Member, options: &str) -> Result<()> {
    let options = format!("-p {} {options}", member.postgres_port);
    cluster.pg_ctl(member, &["start", "-w", "-o", &options])
}

async fn pauses(member: &Member) -> Result<()> {
    member
        .sql_until("SELECT pg_get_wal_replay_pause_state()", "paused")
        .await
}

/// Starts the agent, which must leave the recovery as it is.
async fn is_refused(member: &Member) -> Result<()> {
    let from = member.log_bytes();
    let is_pending = || member.data_dir().join("recovery.signal").exists();
    member.start()?;
    until("the agent's decision", || {
        !is_pending() || member.log_since(from).contains("pg_wal_replay_resume()")
    })
    .await?;
    ensure!(is_pending(), "the agent has discarded the recovery target");
    Ok(())
}

/// Follows the agent's advice, after which node1 must lead with the table.
async fn finish(cluster: &Cluster, options: &str) -> Result<()> {
    let member = cluster.member(0)?;
    member.stop_agent()?;
    start_by_hand(cluster, member, options)?;
    pauses(member).await?;
    member.sql("SELECT pg_wal_replay_resume()").await?;
    member.sql_until("SELECT pg_is_in_recovery()", "f").await?;
    cluster.pg_ctl(member, &["stop"])?;
    member.start()?;
    member.check_until("/primary", 200).await?;
    member.sql_until(COUNT, ROWS).await
}

mod quick {
    use super::*;

    #[test]
    fn a_target_in_an_included_file_is_kept() {
        cluster_test("included_target", async {
            let cluster = restored(1).await?;
            let member = cluster.member(0)?;
            shell(member, "mkdir data/conf.d")?;
            append(member, "data/conf.d/restore.conf", TARGET)?;
            append(member, "data/postgresql.conf", "include_dir 'conf.d'")?;
            is_refused(member).await?;
            member.stop_agent()?;
            start_by_hand(&cluster, member, "")?;
            pauses(member).await?;
            member.sql_until(COUNT, ROWS).await
        });
    }
}

mod long {
    use super::*;

    #[test]
    fn a_recovery_that_has_paused_is_not_run_past_its_target() {
        cluster_test("paused_recovery", async {
            let cluster = restored(2).await?;
            for member in cluster.members() {
                append(member, "data/postgresql.auto.conf", TARGET)?;
                start_by_hand(&cluster, member, "")?;
                pauses(member).await?;
                cluster.pg_ctl(member, &["stop"])?;
                is_refused(member).await?;
            }
            let (_, explained) = cluster.ctl(&["explain"]).await?;
            ensure!(explained.contains("pg_wal_replay_resume()"), "{explained}");
            finish(&cluster, "").await?;
            cluster
                .ctl_ok(&["reinit", SCOPE, "node2", "--force"])
                .await?;
            cluster.led_by(0).await?;
            cluster.member(1)?.sql_until(COUNT, ROWS).await
        });
    }

    #[test]
    fn a_running_recovery_with_its_target_on_the_command_line_is_kept() {
        cluster_test("running_recovery", async {
            const OPTION: &str = "--recovery-target-name=before_drop";
            let cluster = restored(1).await?;
            let member = cluster.member(0)?;
            // PostgreSQL refuses a target on the command line if a file has an empty one.
            shell(member, "sed -i /^recovery_target/d data/postgresql.conf")?;
            start_by_hand(&cluster, member, OPTION)?;
            pauses(member).await?;
            is_refused(member).await?;
            member.sql_until(COUNT, ROWS).await?;
            finish(&cluster, OPTION).await
        });
    }

    #[test]
    fn members_that_were_promoted_at_the_target_form_a_cluster() {
        cluster_test("promoted_recovery", async {
            let cluster = restored(2).await?;
            let settings = format!("{TARGET}\nrecovery_target_action = 'promote'");
            for member in cluster.members() {
                append(member, "data/postgresql.auto.conf", &settings)?;
                start_by_hand(&cluster, member, "")?;
                member.sql_until("SELECT pg_is_in_recovery()", "f").await?;
                // Both timelines have the same number and beginning, but different contents.
                member
                    .sql(&format!(
                        "SET synchronous_commit = local; CREATE TABLE origin AS SELECT '{}'",
                        member.name
                    ))
                    .await?;
                cluster.pg_ctl(member, &["stop"])?;
                // Their first records differ only in the time, which is in whole seconds.
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
            for member in cluster.members() {
                member.start()?;
                cluster.led_by(0).await?;
                member.sql_until(COUNT, ROWS).await?;
                let origin = member.sql("TABLE origin").await?;
                ensure!(origin == "node1", "{origin} follows with its own data");
            }
            // A rewind from a later position can give the right rows by chance.
            cluster
                .member(1)?
                .logs("the source has another timeline with the same number")
                .await
        });
    }
}
