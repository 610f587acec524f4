//! The progress of a real `pg_basebackup`, which is throttled so that it can be observed.

use crate::postgres::{LIMIT, Node, as_postgres, clone_of, primary};
use garden_report::rest::progress::{Kind, Progress};
use proto::core::seen::JobEnd;
use std::time::Duration;

async fn progress_until(node: &Node, fits: impl Fn(&Progress) -> bool) -> Progress {
    let found = async {
        loop {
            if let Some(progress) = node.ctx.progress.progress().filter(&fits) {
                return progress;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let found = tokio::time::timeout(LIMIT, found).await;
    found.unwrap_or_else(|_| panic!("the progress is {:?}", node.ctx.progress.progress()))
}

#[test]
fn a_clone_reports_its_total_the_time_left_and_its_failure() {
    as_postgres(async {
        let a = primary("a", 23940, "").await;
        let mut b = Node::new("b", 23941, "postgresql: {basebackup: [{max-rate: 1M}]}");
        let id = b.start(clone_of(&a));
        let seen = progress_until(&b, |progress| progress.seconds_left.is_some()).await;
        let total = seen.total_bytes.expect("a total");
        assert!(
            total > 15 << 20 && (1..total).contains(&seen.done_bytes),
            "{seen:?}"
        );
        assert_eq!((seen.kind, &seen.failure), (Kind::Clone, &None));
        progress_until(&b, |later| later.done_bytes > seen.done_bytes).await;

        // The second attempt is refused.
        a.query(
            "DO $$ DECLARE who name; BEGIN \
            FOR who IN SELECT DISTINCT usename FROM pg_stat_replication LOOP \
            EXECUTE format('ALTER ROLE %I NOLOGIN', who); END LOOP; END $$",
        )
        .await;
        a.query("SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication")
            .await;
        let end = b.end_of(id).await;
        assert!(matches!(end, JobEnd::Failed(_)), "{end:?}");
        let failed = b.ctx.progress.progress().expect("the failure is shown");
        let why = failed.failure.expect("a failure");
        assert!(why.contains("not permitted to log in"), "{why}");
        assert_eq!(failed.seconds_left, None);
    });
}

/// `pg_basebackup` refuses `--progress` together with this option.
#[test]
fn a_clone_without_an_estimate_reports_the_bytes_so_far() {
    as_postgres(async {
        let a = primary("a", 23950, "").await;
        let options = "postgresql: {basebackup: [no-estimate-size, {max-rate: 4M}]}";
        let mut b = Node::new("b", 23951, options);
        let id = b.start(clone_of(&a));
        let seen = progress_until(&b, |progress| progress.done_bytes > 0).await;
        assert_eq!((seen.total_bytes, seen.seconds_left), (None, None));
        assert_eq!(b.end_of(id).await, JobEnd::Done);
        assert_eq!(b.ctx.progress.progress(), None);
    });
}
