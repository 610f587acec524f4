use super::*;
use crate::config::{ClusterConfig, StandbyCluster, Tags};
use crate::core::seen::{ControlData, ControlState};
use crate::ids::SystemId;
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline, TimelineHistory};
use serde_json::Map;

const NOW: MonoTime = MonoTime(1_000_000_000_000);

fn settings() -> Settings {
    Settings {
        me: "me".into(),
        scope: "demo".into(),
        version: "4.1.4".into(),
        conn_url: String::new(),
        api_url: String::new(),
        proxy_url: None,
        tags: Tags::default(),
        site: None,
        cluster: ClusterConfig::default(),
        dynamic: Map::new(),
        own: Default::default(),
        can_bootstrap: false,
        can_clone_without_leader: false,
        use_pg_rewind: true,
        wipe_on_rewind_failure: false,
        wipe_on_divergence: false,
        has_pre_promote: false,
        watchdog_required: false,
        conf_generation: 0,
    }
}

/// A server that was shut down at 0/60 on timeline 1, which the leader left at 0/50.
fn diverged(rewindable: bool) -> (LocalPostgres, Lineage) {
    let local = LocalPostgres {
        data_dir: DataDir::Initialised,
        control: Some(ControlData {
            system_id: SystemId(7),
            state: ControlState::ShutDown,
            timeline: Timeline(1),
            checkpoint: Lsn(0x60),
            rewindable,
            ..ControlData::default()
        }),
        ..LocalPostgres::default()
    };
    let lineage = Lineage {
        leader: "leader".into(),
        at: MonoTime(0),
        own_checkpoint: Default::default(),
        is_primary: true,
        system_id: SystemId(7),
        history: TimelineHistory::parse(Timeline(2), "1\t0/50\twhy\n").expect("well formed"),
    };
    (local, lineage)
}

fn of(
    s: &Settings,
    local: &LocalPostgres,
    state: RewindState,
    lineage: Option<&Lineage>,
) -> Remedy {
    let facts = RejoinFacts {
        now: NOW,
        settings: s,
        local,
        lineage,
        leads: false,
        forked: false,
    };
    let mut rejoin = Rejoin::in_state(state);
    remedy(&facts, &mut rejoin)
}

fn name(found: &Remedy) -> &'static str {
    match found {
        Remedy::Stream => "stream",
        Remedy::Ask => "ask",
        Remedy::Undecided => "wait",
        Remedy::Rewind { .. } => "rewind",
        Remedy::CopyAnew { .. } => "copy",
        Remedy::LeaveAlone { .. } => "leave",
    }
}

/// The behaviour is Patroni's, except that the agent repeats its own interrupted clone, and never starts a half-rewound
/// directory.
#[test]
fn the_two_remove_data_directory_settings_decide_on_removal() {
    let nothing = Allowed::default();
    let after_rewind = Allowed {
        on_rewind_failure: true,
        ..nothing
    };
    let on_divergence = Allowed {
        on_divergence: true,
        ..nothing
    };
    for (trouble, expected) in [
        (Trouble::OwnWork, [true, true, true]),
        (Trouble::Damaged, [false, false, false]),
        (Trouble::RewindFailed, [false, true, true]),
        (Trouble::Diverged, [false, false, true]),
    ] {
        let found =
            [nothing, after_rewind, on_divergence].map(|allowed| allowed.removal(trouble).is_ok());
        assert_eq!(found, expected, "{trouble:?}");
    }
}

#[test]
fn rewinding_is_preferred_to_reinitializing() {
    let mut s = settings();
    let state = RewindState::Check;
    let at = |s: &Settings, rewindable| {
        let (local, lineage) = diverged(rewindable);
        name(&of(s, &local, state, Some(&lineage)))
    };
    assert_eq!(at(&s, true), "rewind");
    assert_eq!(at(&s, false), "leave", "no checksums, no hints");
    s.wipe_on_divergence = true;
    assert_eq!((at(&s, true), at(&s, false)), ("rewind", "copy"));
    s.cluster.pause = true;
    assert_eq!((at(&s, true), at(&s, false)), ("rewind", "leave"));
    s.cluster.pause = false;
    s.use_pg_rewind = false;
    assert_eq!(at(&s, true), "copy");
    s.cluster.standby_cluster = Some(StandbyCluster::default());
    assert_eq!(at(&s, true), "leave", "a standby cluster wipes nothing");
}

#[test]
fn the_data_is_not_changed_before_divergence_is_known() {
    let (local, mut lineage) = diverged(true);
    let s = settings();
    for state in [
        RewindState::Initial,
        RewindState::NotNeeded,
        RewindState::Done,
    ] {
        assert_eq!(of(&s, &local, state, Some(&lineage)), Remedy::Stream);
    }
    assert_eq!(of(&s, &local, RewindState::Check, None), Remedy::Ask);
    lineage.is_primary = false;
    let found = of(&s, &local, RewindState::Check, Some(&lineage));
    assert_eq!(found, Remedy::Undecided);
}

#[test]
fn the_reason_names_the_setting() {
    let (local, _) = diverged(true);
    let mut s = settings();
    let at = |s: &Settings| match of(s, &local, RewindState::Failed, None) {
        Remedy::LeaveAlone { why } | Remedy::CopyAnew { why } => why,
        other => panic!("{other:?}"),
    };
    let setting = "pg_rewind failed; remove_data_directory_on_rewind_failure is";
    assert_eq!(at(&s), format!("{setting} off"));
    s.wipe_on_rewind_failure = true;
    assert_eq!(at(&s), format!("{setting} on"));
}

/// Timelines are compared only once, and a failed rewind is remembered until its retry is due.
#[test]
fn comparisons_and_failed_rewinds_are_remembered() {
    let s = settings();
    let (local, lineage) = diverged(true);
    let mut facts = RejoinFacts {
        now: NOW,
        settings: &s,
        local: &local,
        lineage: None,
        leads: false,
        forked: false,
    };
    let mut rejoin = Rejoin::default();
    rejoin.doubt();
    assert_eq!(remedy(&facts, &mut rejoin), Remedy::Ask);
    facts.lineage = Some(&lineage);
    assert_eq!(name(&remedy(&facts, &mut rejoin)), "rewind");
    facts.lineage = None;
    assert_eq!(name(&remedy(&facts, &mut rejoin)), "rewind");

    let failed = JobEnd::Failed(Failure::Other("no WAL".into()));
    for pause in [10, 20, 40] {
        note_rewind(&failed, facts.now, &mut rejoin);
        let at = facts.now + Duration::from_secs(pause);
        assert_eq!(name(&remedy(&facts, &mut rejoin)), "leave");
        assert_eq!(rejoin.next_rewind(), Some(at));
        facts.now = at;
        assert_eq!(remedy(&facts, &mut rejoin), Remedy::Ask);
    }
    note_rewind(&JobEnd::Done, facts.now, &mut rejoin);
    assert_eq!(remedy(&facts, &mut rejoin), Remedy::Stream);
    assert_eq!(rejoin, Rejoin::in_state(RewindState::Done));
}
