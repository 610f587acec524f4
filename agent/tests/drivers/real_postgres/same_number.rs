//! Two servers were promoted independently, and both have created a timeline 2.

use crate::postgres::{Node, TIMEOUT, as_postgres, clone_of, primary};
use garden_agent::postgres::connect::lineage;
use proto::core::judge::remedy::divergence::{self, Diverged, Divergence};
use proto::core::seen::{Job, JobEnd, Process, StopMode, StopReason, Upstream};
use proto::ids::Epoch;
use proto::wal::Timeline;
use std::cmp::Ordering;

async fn stop(node: &mut Node) {
    let job = Job::Stop {
        mode: StopMode::Fast,
        checkpoint_first: false,
        timeout: Some(TIMEOUT),
        why: StopReason::Shutdown,
    };
    assert!(matches!(node.job(job).await, JobEnd::Stopped { .. }));
}

async fn start(node: &mut Node, follow: Upstream) {
    let timeout = TIMEOUT;
    assert_eq!(
        node.job(Job::StartStandby { follow, timeout }).await,
        JobEnd::Done
    );
}

async fn promote(node: &mut Node) {
    let (epoch, above) = (Epoch(0), Timeline::FIRST);
    assert_eq!(
        node.job(Job::Promote {
            epoch,
            above,
            advance_past: None
        })
        .await,
        JobEnd::Done
    );
    node.query(&format!("INSERT INTO {} VALUES (1)", node.name))
        .await;
}

async fn compare(stopped: &mut Node, source: &Node) -> Divergence {
    let theirs = lineage::ask(&stopped.ctx, source.name.into(), &source.upstream()).await;
    let local = stopped.sample(|_| true).await;
    divergence::check(&local, &theirs.expect("a history"))
}

/// `switch` compares the switch point of the server that is rewound with that of its source.
async fn rewinds(port: u16, switch: Ordering) {
    let mut a = primary("a", port, "").await;
    a.query("CREATE TABLE a AS SELECT 0 AS n; CREATE TABLE b AS TABLE a")
        .await;
    let mut b = Node::new("b", port + 1, "");
    assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
    b.streams_from(&a).await;
    if switch.is_eq() {
        stop(&mut a).await;
    }
    promote(&mut b).await;
    stop(&mut a).await;
    start(&mut a, Upstream::None).await;
    promote(&mut a).await;
    let history =
        |node: &Node| std::fs::read(node.data().join("pg_wal/00000002.history")).expect("read");
    assert_eq!(history(&a) == history(&b), switch.is_eq());

    let (mut target, source) = if switch.is_lt() { (b, a) } else { (a, b) };
    stop(&mut target).await;
    let why = Diverged::SameNumber {
        timeline: Timeline(2),
    };
    assert_eq!(
        compare(&mut target, &source).await,
        Divergence::Need { why }
    );
    // The finding outlasts the segment that proved it.
    let first = "SELECT min(name) FROM pg_ls_waldir() WHERE name ~ '^00000002[0-9A-F]{16}$'";
    let first = source.query(first).await.expect("a segment");
    if switch.is_eq() {
        let segment = target.data().join("pg_wal").join(first);
        let hidden = target.data().join("hidden");
        std::fs::rename(&segment, &hidden).expect("hidden");
        let again = compare(&mut target, &source).await;
        assert!(matches!(again, Divergence::Need { .. }), "{again:?}");
        std::fs::rename(&hidden, &segment).expect("restored");
    }
    let rewind = Job::Rewind {
        source: source.upstream(),
    };
    assert_eq!(target.job(rewind).await, JobEnd::Done);
    start(&mut target, source.upstream()).await;
    let left = "SELECT name FROM pg_ls_waldir() WHERE name LIKE '00000003%'";
    assert_eq!(target.query(left).await, None);
    let sum = |node: &Node| format!("SELECT sum(n) FROM {}", node.name);
    assert_eq!(target.query(&sum(&target)).await.as_deref(), Some("0"));
    source
        .query(&format!("INSERT INTO {} VALUES (2)", source.name))
        .await;
    target.query_until(&sum(&source), "3").await;
    stop(&mut target).await;
    assert_eq!(compare(&mut target, &source).await, Divergence::Same);
}

#[test]
fn a_timeline_that_began_earlier_is_rewound() {
    as_postgres(rewinds(24380, Ordering::Less));
}

#[test]
fn a_timeline_that_began_later_is_rewound() {
    as_postgres(rewinds(24384, Ordering::Greater));
}

#[test]
fn a_timeline_that_began_at_the_same_position_is_rewound() {
    as_postgres(rewinds(24388, Ordering::Equal));
}

/// `b` has a commit on its own timeline 2, which cannot be told from the leader's, because the leader has removed the first
/// segment. `b` is stopped, is a standby, or is a standby that has crashed.
async fn auto_reinit_saves_the_commit(port: u16, runs: bool, crashes: bool) {
    const ROW: &str = "a row that only this member has";
    let mut a = primary("a", port, "").await;
    a.query("CREATE TABLE a (n int); CREATE TABLE b (n int, t text)")
        .await;
    let mut b = Node::with_cluster("b", port + 1, "", |it| it.native.auto_reinit = true);
    assert_eq!(b.job(clone_of(&a)).await, JobEnd::Done);
    b.streams_from(&a).await;
    stop(&mut a).await;
    promote(&mut b).await;
    b.query(&format!("INSERT INTO b VALUES (2, '{ROW}')")).await;
    b.query("SELECT pg_switch_wal()").await;
    stop(&mut b).await;
    if runs {
        start(&mut b, Upstream::None).await;
    }
    if crashes {
        b.guardian.fence().expect("killed");
        b.sample(|pg| pg.process == Process::Gone).await;
    }
    start(&mut a, Upstream::None).await;
    promote(&mut a).await;
    let first = "SELECT min(name) FROM pg_ls_waldir() WHERE name ~ '^00000002[0-9A-F]{16}$'";
    let first = a.query(first).await.expect("a segment");
    let mut c = Node::new("c", port + 2, "");
    assert_eq!(c.job(clone_of(&a)).await, JobEnd::Done);
    c.streams_from(&a).await;
    std::fs::remove_file(a.data().join("pg_wal").join(&first)).expect("removed");

    let reinit = Job::Reinitialize {
        source: a.upstream(),
        follow: a.upstream(),
        basebackup_only: false,
        request: None,
        second_copies: vec![c.upstream()],
    };
    assert_eq!(b.job(reinit).await, JobEnd::Done);
    let mut grep = std::process::Command::new("grep");
    let saved = grep.args(["-rq", ROW]).arg(b.root.join("data.garden/lost"));
    assert!(saved.status().expect("grep").success(), "the row is gone");
}

#[test]
fn an_automatic_reinit_saves_the_lookalike_timeline_of_a_standby() {
    as_postgres(auto_reinit_saves_the_commit(24910, true, false));
}

#[test]
fn an_automatic_reinit_saves_the_lookalike_timeline_of_a_stopped_primary() {
    as_postgres(auto_reinit_saves_the_commit(24914, false, false));
}

#[test]
fn an_automatic_reinit_saves_the_lookalike_timeline_of_a_crashed_standby() {
    as_postgres(auto_reinit_saves_the_commit(24918, true, true));
}
