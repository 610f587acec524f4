//! Replication slots of a real server are created, advanced, copied and dropped.

use super::node::{Node, answer};
use garden_agent::postgres::conf::ConfState;
use garden_agent::postgres::observe::probe::ProbeState;
use garden_agent::postgres::{connect, slots};
use nix::sys::signal::Signal;
use proto::core::judge::slots::SlotPlan;
use proto::core::seen::SqlSample;
use proto::wal::Lsn;
use tokio_util::sync::CancellationToken;

pub async fn create_slot(primary: &Node, name: &str) {
    let plan = SlotPlan {
        create_physical: vec![name.into()],
        ..SlotPlan::default()
    };
    assert_eq!(
        slots::carry_out(&primary.ctx, &plan).await,
        Vec::<String>::new()
    );
    // Repeating the request changes nothing.
    assert_eq!(
        slots::carry_out(&primary.ctx, &plan).await,
        Vec::<String>::new()
    );
}

pub async fn check_slots(primary: &Node, state: &mut ProbeState) {
    let sample = primary.until(state, answer).await;
    let plan = SlotPlan {
        create_physical: vec!["p".into()],
        create_logical: vec![("l".into(), "postgres".into(), "pgoutput".into())],
        ..SlotPlan::default()
    };
    assert_eq!(
        slots::carry_out(&primary.ctx, &plan).await,
        Vec::<String>::new()
    );
    let client = connect::superuser(&primary.ctx).await.expect("connect");
    client
        .batch_execute("CREATE TABLE public.t AS SELECT generate_series(1,1000)")
        .await
        .expect("write");
    let end = primary
        .until(state, |s| answer(s).filter(|s| s.slots.len() == 3))
        .await
        .flush_lsn;
    assert!(end > sample.flush_lsn);
    let plan = SlotPlan {
        advance: vec![("p".into(), end)],
        ..SlotPlan::default()
    };
    for time in ["once", "twice"] {
        let problems = slots::carry_out(&primary.ctx, &plan).await;
        assert_eq!(problems, Vec::<String>::new(), "{time}");
    }
    let copies = [("l".to_owned(), "postgres".to_owned(), end)];
    let stopped = CancellationToken::new();
    stopped.cancel();
    slots::advance_copies(&primary.ctx, &copies, &stopped).await;
    let before = primary.until(state, answer).await;
    let confirmed = |sample: &SqlSample| {
        let slot = sample.slots.iter().find(|slot| slot.name == "l");
        slot.expect("exists").confirmed_flush_lsn
    };
    assert!(
        confirmed(&before) < end,
        "after it was told to stop, it begins nothing new"
    );
    slots::advance_copies(&primary.ctx, &copies, &CancellationToken::new()).await;
    let sample = primary.until(state, answer).await;
    let slot = |name: &str| {
        sample
            .slots
            .iter()
            .find(|s| s.name == name)
            .expect("exists")
            .clone()
    };
    assert_eq!(slot("p").restart_lsn, end);
    assert_eq!(slot("l").confirmed_flush_lsn, end);
    assert_eq!(slot("l").plugin.as_deref(), Some("pgoutput"));
    let plan = SlotPlan {
        drop: vec!["p".into(), "l".into(), "gone".into()],
        ..SlotPlan::default()
    };
    assert_eq!(
        slots::carry_out(&primary.ctx, &plan).await,
        Vec::<String>::new()
    );
    let sample = primary.until(state, answer).await;
    assert_eq!(sample.slots.len(), 1, "{:?}", sample.slots);
}

/// A logical slot is copied from the leader to the standby, which needs a restart, and is then advanced there.
pub async fn check_slot_copy(
    primary: &Node,
    standby: &mut Node,
    follow: &ConfState,
    state: &mut ProbeState,
) {
    let logical = (
        "copied".to_owned(),
        "postgres".to_owned(),
        "pgoutput".to_owned(),
    );
    let plan = SlotPlan {
        create_logical: vec![logical],
        ..SlotPlan::default()
    };
    assert_eq!(
        slots::carry_out(&primary.ctx, &plan).await,
        Vec::<String>::new()
    );
    let names = ["copied".to_owned(), "gone".to_owned()];
    let files =
        garden_agent::postgres::jobs::copy_slots::fetch(&standby.ctx, &follow.upstream, &names)
            .await
            .expect("fetch");
    assert_eq!(files.len(), 1);
    standby.stop(Signal::SIGINT);
    garden_agent::postgres::jobs::copy_slots::install(&standby.data(), &files).expect("install");
    standby.start(follow).await;
    let copied = standby
        .until(state, |seen| {
            answer(seen)?.slots.into_iter().find(|s| s.name == "copied")
        })
        .await;
    assert!(
        copied.logical && copied.confirmed_flush_lsn > Lsn::NONE && !copied.lost,
        "{copied:?}"
    );
    assert_eq!(copied.confirmed_flush_lsn, files[0].confirmed);
    let client = connect::superuser(&primary.ctx).await.expect("connect");
    let sql = "CREATE TABLE public.moved AS SELECT generate_series(1,1000)";
    client.batch_execute(sql).await.expect("write");
    let end = primary
        .until(&mut ProbeState::default(), answer)
        .await
        .flush_lsn;
    standby
        .until(state, |seen| {
            answer(seen).filter(|sample| sample.replay_lsn >= end)
        })
        .await;
    let copies = [("copied".to_owned(), "postgres".to_owned(), end)];
    slots::advance_copies(&standby.ctx, &copies, &CancellationToken::new()).await;
    let moved = standby
        .until(state, |seen| {
            answer(seen)?.slots.into_iter().find(|s| s.name == "copied")
        })
        .await;
    assert_eq!(moved.confirmed_flush_lsn, end);
}
