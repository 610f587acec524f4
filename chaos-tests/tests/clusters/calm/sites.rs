//! A standby cluster is promoted, and its former source restarts as a primary with the same timeline number.

use super::sessions::healthy;
use chaos_tests::operate::NOTICED;
use chaos_tests::{Builder, Member, cluster_test, wait};
use serde_json::{Value, json};

fn follows(source: &Member) -> Value {
    json!({"standby_cluster": {"host": "127.0.0.1", "port": source.postgres_port}})
}

#[test]
fn a_former_source_with_the_same_timeline_number_is_reported_and_rewound() {
    cluster_test("same_number", async {
        let rewind = |allowed: bool| json!({"postgresql": {"use_pg_rewind": allowed}});
        let (first, leader) = healthy(2, false, rewind(true)).await?;
        let (old, replica) = (first.member(leader)?, first.member(1 - leader)?);
        old.sql("CREATE TABLE t AS SELECT 0 AS n").await?;
        let second = Builder::from_environment()?.quick().etcds(1).members(1);
        let second = second.configure(|settings| {
            settings.synchronous_mode = json!(false);
            settings.dynamic = follows(old);
        });
        let second = second.start().await?;
        let new = second.member(0)?;
        new.streams_from(old.postgres_port).await?;
        new.check_until("/standby-leader", 200).await?;
        first.patch(rewind(false)).await?;
        replica.stop_agent()?;
        old.stop_agent()?;
        second.patch(json!({"standby_cluster": null})).await?;
        new.check_until("/primary", 200).await?;
        old.start()?;
        for (member, n) in [(old, 1), (new, 2)] {
            member
                .sql_until("SELECT timeline_id FROM pg_control_checkpoint()", "2")
                .await?;
            member.sql(&format!("INSERT INTO t VALUES ({n})")).await?;
        }
        replica.start()?;
        replica.sql_until("SELECT sum(n) FROM t", "1").await?;

        first.patch(follows(new)).await?;
        wait::until("the report of doctor", NOTICED, || async {
            let (_, said) = first
                .ctl(&["doctor"])
                .await
                .map_err(|error| format!("{error:#}"))?;
            let reports = |line: &str| line.contains("standby leader") && line.contains("diverged");
            said.lines().any(reports).then_some(()).ok_or(said)
        })
        .await?;
        first.patch(rewind(true)).await?;
        old.streams_from(new.postgres_port).await?;
        old.sql_until("SELECT sum(n) FROM t", "2").await?;
        replica.sql_until("SELECT sum(n) FROM t", "2").await
    });
}
