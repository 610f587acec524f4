//! Something that an earlier event has left behind meets the next fault: a timeline from a promotion by hand, a request,
//! a key, a response, or a pause.

use super::fixed::with_seeds;
use sim::clock::{MS, SEC};
use sim::faults::Kind::{self, *};
use sim::run::presets::{DEFAULTS, USUAL};
use sim::run::{Plan, Shape};

fn plan(nodes: usize, sync: &'static str, faults: &[(Kind, usize, u64, u64)]) -> Plan {
    let mut plan = Plan::written(Shape::of(&DEFAULTS, nodes, sync), faults);
    plan.conditions.unattended = true;
    plan
}

fn passes(plan: Plan) {
    with_seeds(10, plan, |_| true);
}

#[test]
fn a_timeline_from_a_promotion_by_hand_loses_to_a_leaders_of_the_same_number() {
    let faults = [
        (PromotedByHand, 1, 0, 1),
        (Shutdown, 0, 9_000, 11_000),
        (PowerLoss, 2, 9_700, 25_000),
    ];
    let mut plan = plan(3, "quorum", &faults);
    plan.shape.strict = true;
    passes(plan);
}

#[test]
fn a_promotion_by_hand_is_remembered_after_a_restart_without_the_record() {
    let faults = [
        (EtcdLeaderChange, 0, 0, 325),
        (PromotedByHand, 1, 80, 1),
        (OtherSystem, 0, 1_260, 9_000),
        (RecordDeleted, 0, 4_800, 1),
    ];
    let mut plan = plan(3, "quorum", &faults);
    plan.conditions.checkpoint = 29 * SEC;
    plan.archive = true;
    with_seeds(20, plan, |_| true);
}

#[test]
fn a_response_from_the_previous_etcd_does_not_enter_the_new_keys() {
    let faults = [
        (EtcdSlow, 0, 0, 4_340),
        (BackendKilled, 2, 2_940, 1),
        (EtcdWiped, 0, 4_400, 1),
    ];
    let mut plan = plan(3, "on", &faults);
    // Each message takes up to 1.2 s.
    plan.faults[0].dice = 1_222;
    with_seeds(20, plan, |_| true);
}

#[test]
fn a_leader_without_etcd_gives_way_if_its_commits_wait() {
    let faults = [
        (FlapPg, 0, 0, 53_000),
        (SyncMode, 0, 42_000, 40_000),
        (CutEtcd, 0, 42_000, 30_000),
    ];
    let mut plan = plan(3, "quorum", &faults);
    plan.shape.strict = true;
    // The mode is switched off.
    plan.faults[1].dice = 1;
    passes(plan);
}

#[test]
fn a_distant_leader_without_etcd_gives_way_if_its_commits_wait() {
    let faults = [
        (CutEtcd, 0, 0, 54_000),
        (SyncMode, 0, 3_830, 40_000),
        (PgCrash, 0, 5_480, 1),
    ];
    let mut plan = plan(3, "off", &faults);
    // The leader's watch still delivers that synchronous mode is switched on.
    (plan.faults[0].dice, plan.faults[1].dice) = (4_344_037, 4_211_427_296);
    plan.conditions.distant = Some((plan.faults[0].node, 300 * MS));
    passes(plan);
}

#[test]
fn a_setting_that_an_isolated_leader_has_missed_does_not_hasten_its_standbys() {
    // The lease grows after a takeover.
    let faults = [
        (PowerLoss, 0, 0, 8_000),
        (Isolate, 0, 30_000, 30_000),
        (FailsafeMode, 0, 31_100, 30_000),
    ];
    let mut plan = plan(3, "quorum", &faults);
    plan.shape = Shape::of(&USUAL, 3, "quorum");
    plan.faults[1].primary = true;
    // Without failsafe mode the ordinary lease is longer, so this one seems to have grown less.
    plan.faults[2].dice = 1;
    with_seeds(10, plan, |run| run.promotions == 2);
}

#[test]
fn a_leader_by_the_leader_key_requests_grants_in_an_outage_that_follows_another() {
    let faults = [(EtcdDown, 0, 0, 8_065), (EtcdDown, 0, 9_340, 41_880)];
    let mut plan = plan(3, "quorum", &faults);
    plan.shape = Shape {
        preset: None,
        native: false,
        failsafe: true,
        ..plan.shape
    };
    // Requests hang, so the late responses after the first outage confirm the keys for a long time.
    (plan.faults[0].dice, plan.faults[1].dice) = (2_529_126_284, 996_893_042);
    for start in 0..30 {
        let mut later = plan.clone();
        (later.faults.iter_mut()).for_each(|fault| fault.at += start * 100 * MS);
        with_seeds(2, later, |run| !run.reached("primary-stopped"));
    }
}

#[test]
fn the_checkpoint_after_a_promotion_waits_while_synchronous_mode_is_switched_off() {
    let faults = [(PowerLoss, 0, 0, 150_000), (SyncMode, 0, 7_000, 150_000)];
    let mut plan = plan(2, "quorum", &faults);
    plan.faults[1].dice = 1;
    plan.conditions.checkpoint = 166 * SEC;
    with_seeds(10, plan, |run| run.pause < 30 * SEC);
}

#[test]
fn a_backup_with_a_shorter_ttl_does_not_shorten_a_lease_that_a_standby_has_seen() {
    let faults = [
        (PowerLoss, 2, 0, 120_000),
        (EtcdRestored, 0, 5_600, 25_830),
        (Ttl, 0, 12_800, 36_660),
        (EtcdDown, 0, 31_420, 5_750),
        (Isolate, 0, 37_550, 60_000),
    ];
    let mut plan = plan(3, "off", &faults);
    (plan.faults[1].dice, plan.faults[3].dice) = (1_783_894_078, 3_814_272_715);
    passes(plan);
}

#[test]
fn a_failover_is_not_undone_for_a_leader_whose_start_hangs_after_a_clean_stop() {
    // The standbys miss the shutdown checkpoint.
    let faults = [
        (Restart, 1, 0, 1),
        (Restart, 2, 40, 1),
        (Restart, 0, 66, 1),
        (DiskHangs, 0, 460, 8_000),
    ];
    let mut plan = plan(3, "quorum", &faults);
    plan.conditions.stranded = true;
    (plan.faults.iter_mut().take(3)).for_each(|fault| fault.dice = 2_011_950_877);
    with_seeds(40, plan, |_| true);
}

#[test]
fn a_new_member_does_not_take_over_while_the_lease_rests_on_the_grants_of_others() {
    let faults = [
        (CutEtcd, 0, 0, 40_700),
        (Joins, 0, 12_850, 69_000),
        (EtcdDown, 0, 13_075, 66_570),
    ];
    let mut plan = plan(2, "quorum", &faults);
    (plan.faults[0].dice, plan.faults[2].dice) = (3_016_768_038, 426_164_604);
    plan.conditions.distant = Some((plan.faults[0].node, 300 * MS));
    with_seeds(30, plan, |_| true);
}

#[test]
fn a_leader_whose_commits_wait_keeps_running_while_no_member_reaches_etcd() {
    let faults = [(EtcdDown, 0, 0, 100_000), (FlapPg, 0, 5_000, 90_000)];
    let mut plan = plan(3, "on", &faults);
    plan.conditions.unattended = false;
    with_seeds(10, plan, |run| !run.reached("primary-stopped"));
}

#[test]
fn a_distant_standby_does_not_take_an_outage_of_etcd_for_a_lost_leader() {
    let shape = Shape {
        preset: None,
        count: 2,
        patience: 1,
        failsafe: true,
        failsafe_off: true,
        ..Shape::of(&DEFAULTS, 3, "on")
    };
    for at in (0..5).map(|step| 1_000 + step * 1_090) {
        let mut plan = Plan::written(shape.clone(), &[(EtcdDown, 0, at, 20_000)]);
        plan.conditions.distant = Some((plan.faults[0].other, 170 * MS));
        with_seeds(10, plan, |run| !run.reached("suspect"));
    }
}

#[test]
fn an_invalid_switchover_does_not_end_the_wait_for_a_recovering_leader() {
    let faults = [
        (Shutdown, 2, 0, 1_450),
        (BulkLoad, 0, 300, 3_600),
        (PowerLoss, 0, 1_530, 5_600),
        (PowerLoss, 1, 1_560, 5_400),
        (Switchover, 2, 2_100, 1),
    ];
    let mut plan = plan(3, "off", &faults);
    plan.conditions.checkpoint = 25 * SEC;
    // One request in six is invalid.
    with_seeds(30, plan, |_| true);
}

#[test]
fn a_distant_leader_that_recovers_is_heard_although_its_key_predates_the_reboot() {
    let faults = [
        (EtcdDown, 0, 0, 67_350),
        (Isolate, 0, 2_200, 10_530),
        (PowerLoss, 0, 14_370, 8_690),
    ];
    let mut plan = plan(2, "off", &faults);
    plan.conditions.checkpoint = 19 * SEC;
    plan.conditions.distant = Some((plan.faults[1].node, 300 * MS));
    passes(plan.clone());
    // The worst case: the leader is lost for good, and the standby waits for one response.
    plan.faults[2].lasts = 200 * SEC;
    // 62 s of the outage without a primary, up to 5 s until the standby has reconnected to etcd, and its wait of 20 s.
    with_seeds(10, plan, |outcome| outcome.pause < 88 * SEC);
}

#[test]
fn a_leader_key_without_a_lease_does_not_outlast_its_owner() {
    let faults = [
        (CutAfterWrite, 0, 0, 200_000),
        (RecordDeleted, 0, 15_000, 1),
        (RecordDeleted, 0, 24_000, 1),
        (EtcdDown, 0, 30_000, 25_000),
    ];
    passes(plan(3, "quorum", &faults));
}

#[test]
fn a_request_from_an_outage_of_etcd_expires_although_the_primary_is_down() {
    let faults = [
        (EtcdDown, 0, 0, 37_000),
        (PowerLoss, 0, 600, 1_300),
        (Failover, 1, 1_700, 1),
    ];
    let mut by_leader_key = plan(3, "off", &faults);
    by_leader_key.shape = Shape {
        preset: None,
        native: false,
        ..by_leader_key.shape
    };
    passes(by_leader_key);

    let faults = [
        (DiskHangs, 0, 0, 56_000),
        (CutEtcd, 0, 11_700, 40_300),
        (Switchover, 0, 12_700, 1),
        (PgCrash, 0, 52_100, 1),
    ];
    passes(Plan::written(Shape::of(&USUAL, 2, "off"), &faults));
}

#[test]
fn a_request_does_not_become_new_by_a_restart_of_the_leaders_agent() {
    let faults = [
        (Switchover, 0, 0, 1),
        (EtcdDown, 0, 1, 60_000),
        (AgentCrash, 0, 55_000, 500),
    ];
    let mut plan = plan(3, "quorum", &faults);
    // The leader's watch is too slow to deliver the request before the outage.
    plan.conditions.distant = Some((plan.faults[0].node, 100 * MS));
    passes(plan);
}

#[test]
fn an_agent_that_starts_in_isolation_does_not_take_a_grown_lease_for_a_recent_one() {
    let faults = [
        (NodeFreeze, 0, 0, 3_000),
        (AgentCrash, 0, 4_720, 11_500),
        (Isolate, 0, 6_110, 15_000),
    ];
    let mut plan = plan(3, "quorum", &faults);
    plan.conditions.unattended = false;
    // The clients are cut off too, so the standbys have all WAL.
    plan.faults[2].dice = 2;
    passes(plan);
}

#[test]
fn a_leader_that_may_not_know_of_its_record_is_not_cut_off_after_a_change_of_ttl() {
    let faults = [
        (CutAfterWrite, 0, 0, 52_000),
        (RecordDeleted, 0, 1_700, 1),
        (Ttl, 0, 2_600, 30_000),
    ];
    passes(plan(2, "quorum", &faults));
}

#[test]
fn the_wait_after_a_pause_also_applies_to_an_early_takeover_and_without_the_record() {
    let early = [
        (Pause, 0, 0, 15_000),
        (SwitchoverTo, 0, 3_000, 1),
        (Isolate, 1, 8_000, 30_000),
    ];
    passes(plan(3, "quorum", &early));
    let deleted = [
        (Pause, 0, 0, 69_000),
        (Isolate, 0, 11_500, 100_000),
        (RecordDeleted, 0, 13_600, 1),
    ];
    passes(plan(3, "quorum", &deleted));
}

#[test]
fn the_release_of_a_restored_record_does_not_make_its_sync_key_current() {
    let faults = [
        (EtcdRestored, 0, 0, 3_600),
        (DataHidden, 1, 1, 1_450),
        (DataHidden, 0, 880, 6_600),
    ];
    passes(plan(2, "quorum", &faults));
}

#[test]
fn a_restore_that_only_the_disk_shows_is_not_forgotten_at_a_release() {
    let faults = [
        (EtcdRestored, 0, 0, 3_600),
        (PgCrash, 1, 1, 1),
        (FilesBroken, 1, 1, 2_000),
        (DataHidden, 0, 1_500, 30_000),
        (AgentCrash, 1, 3_000, 1_000),
        (AgentFreeze, 0, 3_500, 2_000),
    ];
    passes(plan(2, "quorum", &faults));
}

#[test]
fn the_leader_key_does_not_return_to_the_shorter_lease_after_ttl_is_raised() {
    let shape = Shape {
        preset: None,
        native: false,
        ..Shape::of(&DEFAULTS, 3, "off")
    };
    for after in 3..8 {
        let faults = [(Ttl, 0, 0, 39_000), (CutAfterWrite, 0, after, 30_000)];
        with_seeds(10, Plan::written(shape.clone(), &faults), |_| true);
    }
}

#[test]
fn a_member_that_was_promoted_by_hand_is_compared_with_a_leader_of_the_same_timeline_number() {
    let faults = [(Isolate, 0, 0, 47_000), (PromotedByHand, 0, 14_500, 1)];
    let mut plan = plan(2, "quorum", &faults);
    plan.shape.strict = true;
    passes(plan);
}

#[test]
fn an_agent_that_is_stopped_as_it_starts_does_not_overlook_the_primary_from_a_pause() {
    let faults = [
        (Pause, 0, 0, 4_000),
        (Shutdown, 0, 2_000, 3_000),
        (Shutdown, 0, 5_001, 47_000),
    ];
    let mut plan = plan(3, "quorum", &faults);
    // After the agent's start, and before its first check of PostgreSQL.
    plan.faults[2].at += 1;
    passes(plan);
}

#[test]
fn a_switchover_request_from_a_backup_of_etcd_is_not_executed() {
    for native in [false, true] {
        let shape = Shape {
            preset: None,
            native,
            ..Shape::of(&DEFAULTS, 3, "off")
        };
        let faults = [
            (EtcdDown, 0, 0, 22_000),
            (SwitchoverTo, 1, 100, 1_600),
            (EtcdRestored, 0, 800, 43_600),
        ];
        passes(Plan::written(shape, &faults));
    }
}

#[test]
fn an_isolated_leader_expects_a_cut_off_until_the_sync_key_is_deleted() {
    let faults = [
        (PowerLoss, 2, 0, 80_000),
        (SyncMode, 0, 40_000, 12_000),
        (Isolate, 0, 40_000, 30_000),
    ];
    let mut plan = plan(3, "quorum", &faults);
    // The mode is switched off, and the leader still receives that change.
    (plan.faults[1].dice, plan.faults[2].dice) = (3_749_503_018, 1_365_375_932);
    plan.conditions.unattended = false;
    with_seeds(20, plan, |run| run.promotions > 0);
}

#[test]
fn a_restarted_agent_does_not_take_the_deadline_of_a_longer_lease_for_a_recent_contact() {
    let faults = [
        (AgentCrash, 1, 10_134, 1_500),
        (Isolate, 0, 15_490, 41_000),
        (AgentCrash, 0, 16_020, 7_000),
    ];
    let mut plan = plan(2, "quorum", &faults);
    plan.faults[1].dice = 271_301_216;
    for _ in 0..20 {
        (plan.faults.iter_mut()).for_each(|fault| fault.at += 100 * MS);
        with_seeds(2, plan.clone(), |run| run.promotions > 0);
    }
}

/// The worst case of that doubt: the contact was recent, and the network stalls as the agent starts.
#[test]
fn a_restarted_agent_keeps_its_patience_after_the_lease_was_shortened() {
    let faults = [
        (AgentCrash, 1, 10_000, 1_500),
        (EtcdDown, 0, 15_500, 60_000),
        (AgentCrash, 0, 45_000, 300),
        (CutAgents, 0, 45_200, 1_200),
    ];
    with_seeds(10, plan(2, "quorum", &faults), |run| {
        !run.reached("primary-stopped")
    });
}
