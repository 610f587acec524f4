//! The bound for the WAL of a crashed primary. One that is too low would make intact data look reverted.

use crate::postgres::{TIMEOUT, as_postgres, primary};
use proto::core::seen::{Job, JobEnd, Process, StopMode, StopReason};
use proto::wal::Lsn;

#[test]
fn the_bound_covers_the_flushed_wal_of_a_crashed_primary() {
    /// The background writer may log the running transactions before the stop.
    const LATER_RECORDS_MAX: u64 = 256;
    as_postgres(async {
        let mut a = primary("a", 26_871, "postgresql: {parameters: {autovacuum: 'off'}}").await;
        a.query("CREATE TABLE t (n int)").await;
        let insert = "INSERT INTO t VALUES (1)";
        let bulk = "INSERT INTO t SELECT generate_series(1, 50000)";
        let switch = "SELECT pg_switch_wal()";
        let long_record = "SELECT pg_logical_emit_message(true, '', repeat('x', 100000))";
        let workloads: [&[&str]; 5] = [
            &[insert],
            &[long_record],
            &[insert, switch],
            &[insert, switch, insert, switch, bulk],
            // These leave recycled segments after the last one.
            &[
                bulk,
                switch,
                "CHECKPOINT",
                insert,
                switch,
                "CHECKPOINT",
                insert,
            ],
        ];
        for statements in workloads {
            for statement in statements {
                a.query(statement).await;
            }
            let flushed = a.query("SELECT pg_current_wal_flush_lsn()::text").await;
            let flushed: Lsn = flushed.expect("a row").parse().expect("a position");
            a.job(Job::Stop {
                mode: StopMode::Immediate,
                checkpoint_first: false,
                timeout: Some(TIMEOUT),
                why: StopReason::Shutdown,
            })
            .await;
            let stopped = a.sample(|pg| pg.process == Process::Gone).await;
            let bound = stopped
                .control
                .as_ref()
                .and_then(|control| control.wal_ends_by)
                .expect("a bound");
            assert!(bound >= flushed, "{statements:?}: {bound} < {flushed}");
            // The end of a record that has just crossed into a page cannot be told from the end of a switch.
            let may_be_switch = flushed.0 % 8192 <= 64;
            assert!(
                may_be_switch || bound.bytes_ahead_of(flushed) <= LATER_RECORDS_MAX,
                "{statements:?}: {bound} > {flushed}"
            );
            assert_eq!(
                a.job(Job::StartPrimary { timeout: TIMEOUT }).await,
                JobEnd::Done
            );
        }
    });
}
