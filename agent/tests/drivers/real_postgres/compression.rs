//! A clone is compressed where that works, and the owner has not chosen otherwise.

use super::own_files::{root_of, wrap};
use super::source_check::damage;
use crate::postgres::{Node, as_postgres, clone_of, primary};
use proto::core::seen::JobEnd;
use serde_json::{Value, json};

/// A member with these `options`, whose `pg_basebackup` notes its arguments, and runs `script` first.
fn member(port: u16, options: &Value, script: &str) -> Node {
    let program = root_of("b").join("pg_basebackup");
    let extra =
        json!({"postgresql": {"basebackup": options, "bin_name": {"pg_basebackup": program}}});
    let b = Node::new("b", port, &extra.to_string());
    let script = format!("echo \"$*\" >>$0.calls\n{script}\nexec $real \"$@\"");
    wrap(&b, "pg_basebackup", &script);
    b
}

/// Whether each attempt had the agent's compression.
fn attempts(node: &Node) -> Vec<bool> {
    let calls = std::fs::read_to_string(node.root.join("pg_basebackup.calls")).expect("read");
    calls.lines().map(|call| call.contains("zstd")).collect()
}

async fn can_compress(node: &Node) -> bool {
    node.ctx.major_version().await.expect("a version") >= 15
}

#[test]
fn a_clone_is_compressed_from_postgresql_15_on() {
    as_postgres(async {
        let a = primary("a", 24940, "").await;
        let mut b = member(24941, &json!(["no-sync"]), "");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        assert_eq!(attempts(&b), [can_compress(&a).await]);
    });
}

#[test]
fn the_owners_rate_prevents_compression() {
    as_postgres(async {
        let a = primary("a", 24942, "").await;
        let mut b = member(24943, &json!(["no-sync", {"max-rate": "1000M"}]), "");
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        assert_eq!(attempts(&b), [false]);
    });
}

/// The server refuses this level at the same point as a build without zstd refuses any.
#[test]
fn a_refused_compression_leaves_both_tries() {
    as_postgres(async {
        let a = primary("a", 24944, "").await;
        let script = "case $* in *zstd*) exec $real \"$@\" --compress=server-zstd:99; esac
            mkdir $0.failed 2>/dev/null && exit 1";
        let mut b = member(24945, &json!(["no-sync"]), script);
        assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
        b.streams_from(&a).await;
        let refused = can_compress(&a).await.then_some(true);
        let expected = Vec::from_iter(refused.into_iter().chain([false, false]));
        assert_eq!(attempts(&b), expected);
    });
}

#[test]
fn a_checksum_failure_is_reported_and_causes_no_further_copy() {
    as_postgres(async {
        let a = primary("a", 24946, "").await;
        let file = damage(&a, "").await;
        let mut b = member(24947, &json!(["no-sync"]), "");
        let end = b.job(clone_of(&a)).await;
        let is_named = matches!(&end, JobEnd::Failed(why) if why.to_string().contains(&file));
        assert!(is_named, "{end:?}");
        assert_eq!(attempts(&b), [can_compress(&a).await; 2]);
    });
}
