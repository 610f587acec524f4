//! Logical slots outlast a change of leader without being declared, and a lost one stays lost.

use crate::fixture::*;
use crate::requests::{FAILOVER, SWITCHOVER, asked};

fn slot(name: &str) -> SlotRow {
    SlotRow {
        name: name.into(),
        logical: true,
        database: Some("db".into()),
        plugin: Some("pgoutput".into()),
        restart_lsn: Lsn(80),
        confirmed_flush_lsn: Lsn(85),
        ..SlotRow::default()
    }
}

fn declared() -> Value {
    json!({"slots": {"cdc": {"type": "logical", "database": "db", "plugin": "pgoutput"}}})
}

fn ignored() -> Value {
    json!({"ignore_slots": [{"name": "cdc"}]})
}

impl Fixture {
    fn has_slot(self, row: SlotRow) -> Self {
        self.with(|scene| {
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.slots.push(row);
            }
        })
    }

    /// `/status` lists `cdc` with this fate, and `holder` had it last on timeline 1.
    fn lists_slot(self, fate: &str, holder: &str) -> Self {
        let entry = json!({"database": "db", "plugin": "pgoutput", "fate": fate, "confirmed": 90,
            "declared": !self.s.cluster.slots.is_empty(), "holder": [holder, 1]});
        let status = json!({"optime": 99, "garden_logical_slots": {"cdc": entry}});
        self.key("status", Some(&status.to_string()))
    }

    /// This member streams, and its key has these further fields.
    fn standby_says(self, name: &str, fields: Value) -> Self {
        let (key, record) = member(name, "replica");
        let mut record = object(serde_json::from_str(&record).expect("JSON"));
        record.insert("replication_state".into(), json!("streaming"));
        record.extend(object(fields));
        self.key(&key, Some(&json!(record).to_string()))
    }

    /// The value that this task writes; null if there is none.
    fn value_written_by(&self, wanted: Task) -> Value {
        let value = |action: Action| match action {
            Action::Write { task, txn } if task == wanted => match txn.then.first()? {
                Op::Put { value, .. } => serde_json::from_str(value).ok(),
                _ => None,
            },
            _ => None,
        };
        let actions = self.decide().0.actions;
        actions.into_iter().find_map(value).unwrap_or_default()
    }

    fn next_fate(&self) -> Value {
        self.value_written_by(Task::Status)["garden_logical_slots"]["cdc"]["fate"].clone()
    }

    fn slot_work(&self) -> SlotPlan {
        let plan = |action| match action {
            Action::Slots(plan) => Some(plan),
            _ => None,
        };
        let actions = self.decide().0.actions;
        actions.into_iter().find_map(plan).unwrap_or_default()
    }
}

fn node(me: &str, dynamic: Value) -> Fixture {
    scene(me, dynamic, json!({}))
        .standby_says("node2", json!({}))
        .standby_says("node3", json!({}))
}

#[test]
fn an_undeclared_slot_is_published_where_older_members_do_not_look() {
    let leader = node("node1", json!({})).has_slot(slot("cdc"));
    let status = leader.value_written_by(Task::Status);
    assert_eq!(status["garden_logical_slots"]["cdc"]["confirmed"], 85);
    assert_eq!(status["slots"]["cdc"], Value::Null, "they would drop it");
    assert!(leader.slot_work().drop.is_empty());
}

#[test]
fn ignored_slots_and_those_of_postgresql_are_not_published() {
    let cdc = || slot("cdc");
    for (dynamic, row) in [
        (ignored(), cdc()),
        (json!({"postgresql": {"use_slots": false}}), cdc()),
        (
            json!({}),
            SlotRow {
                temporary: true,
                ..cdc()
            },
        ),
        (
            json!({}),
            SlotRow {
                failover: true,
                ..cdc()
            },
        ),
        (
            json!({}),
            SlotRow {
                confirmed_flush_lsn: Lsn::NONE,
                ..cdc()
            },
        ),
        (json!({}), slot("pg_16394_sync_16385_7268616322854375442")),
    ] {
        let name = row.name.clone();
        let leader = node("node1", dynamic).has_slot(row);
        let status = leader.value_written_by(Task::Status);
        assert_eq!(status["optime"], 100);
        assert_eq!(status["garden_logical_slots"][&name], Value::Null);
        assert!(leader.slot_work().drop.is_empty());
    }
}

#[test]
fn a_standby_copies_advances_and_drops_an_undeclared_slot() {
    let standby = |fate| node("node2", json!({})).lists_slot(fate, "node1");
    assert_eq!(standby("kept").job().0, "copy-slots");
    let copied = standby("kept").has_slot(slot("cdc"));
    let advance = [("cdc".to_owned(), "db".to_owned(), Lsn(90))];
    assert_eq!(copied.slot_work().advance_logical, advance);
    let key = copied.value_written_by(Task::Member);
    assert_eq!(key["garden_logical_slots"], json!(["cdc"]));
    for dynamic in [json!({}), ignored()] {
        let dropped = node("node2", dynamic).lists_slot("dropped", "node1");
        assert_eq!(dropped.has_slot(slot("cdc")).slot_work().drop, ["cdc"]);
    }
    for fate in ["dropped", "missing", "invalidated"] {
        assert_eq!(standby(fate).job().0, "following");
    }
}

#[test]
fn a_copy_outlives_an_emptied_status_and_the_loss_of_the_original() {
    for dynamic in [json!({}), declared()] {
        let copied = node("node2", dynamic).has_slot(slot("cdc"));
        let copied = copied.lists_slot("kept", "node1").after_tasks();
        for later in [
            copied.clone().key("status", None),
            copied.clone().lists_slot("missing", "node3"),
            copied.has_slot(slot("of_this_standby")),
        ] {
            assert_eq!(later.slot_work().drop, Vec::<String>::new());
        }
    }
}

#[test]
fn a_lost_slot_is_reported_and_not_created_again() {
    let of_patroni = r#"{"optime": 99, "slots": {"cdc": 90}}"#;
    for leader in [
        node("node1", declared()).lists_slot("kept", "node2"),
        node("node1", declared()).lists_slot("invalidated", "node2"),
        node("node1", declared()).lists_slot("kept", "node1"),
        node("node1", declared()).lists_slot("missing", "node2"),
        node("node1", declared()).key("status", Some(of_patroni)),
        node("node1", json!({})).lists_slot("kept", "node2"),
    ] {
        assert!(leader.slot_work().create_logical.is_empty());
        assert_eq!(leader.next_fate(), "missing");
        assert_eq!(leader.has_slot(slot("cdc")).next_fate(), "kept");
    }
    let new = node("node1", declared());
    assert_eq!(new.slot_work().create_logical.len(), 1);
    let retired = node("node1", ignored()).lists_slot("missing", "node2");
    assert_eq!(retired.next_fate(), Value::Null);
}

#[test]
fn a_dropped_slot_is_listed_until_its_copies_are_gone() {
    let leader = node("node1", json!({})).lists_slot("kept", "node1");
    assert_eq!(leader.next_fate(), Value::Null);
    for fields in [
        json!({"garden_logical_slots": ["cdc"]}),
        json!({"state": "stopped"}),
    ] {
        let leader = leader.clone().standby_says("node3", fields);
        assert_eq!(leader.next_fate(), "dropped");
    }
}

#[test]
fn removing_a_slot_from_the_configuration_still_drops_it() {
    let leader = node("node1", declared()).lists_slot("kept", "node1");
    let leader = leader.with(|scene| scene.s = settings("node1", json!({}), json!({})));
    assert_eq!(leader.has_slot(slot("cdc")).slot_work().drop, ["cdc"]);
}

fn synchronous(mode: Value, listed: &str) -> Fixture {
    let key = json!({"leader": "node1", "sync_standby": listed}).to_string();
    let standby = node("node2", json!({"synchronous_mode": mode}));
    let standby = standby.key("sync", Some(&key)).lists_slot("kept", "node1");
    standby.with(|scene| {
        scene.m.logical_slots.found_missing(MonoTime(0));
        if let Some(conf) = &mut scene.o.postgres.conf {
            let role = proto::core::judge::wanted::Role::Standby;
            let wanted = proto::core::judge::wanted::WantedConf::new(role, &scene.s.cluster, 1);
            conf.sync_names = wanted.sync_names().unwrap_or_default().into();
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.synchronous_standby_names = conf.sync_names.clone();
            }
        }
    })
}

fn publishes_nosync(standby: &Fixture) -> bool {
    standby.value_written_by(Task::Member)["tags"]["nosync"] == true
}

#[test]
fn the_last_synchronous_standby_is_not_restarted_for_a_copy() {
    for mode in [json!(true), json!("quorum")] {
        let listed = synchronous(mode.clone(), "node2");
        for last in [
            listed.clone().key("members/node3", None),
            listed
                .clone()
                .standby_says("node3", json!({"state": "stopped"})),
            listed.standby_says("node3", json!({"tags": {"nosync": true}})),
            synchronous(mode, "").key("members/node3", None),
        ] {
            assert_eq!(last.job(), ("following".into(), None));
            assert!(!publishes_nosync(&last));
            let actions = format!("{:?}", last.decide().0.actions);
            assert!(actions.contains("while commits need it"), "{actions}");
        }
    }
    let by_the_owner = node("node2", json!({})).lists_slot("kept", "node1");
    let by_the_owner = by_the_owner.with(|scene| {
        if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
            sample.synchronous_standby_names = "node2".into();
        }
    });
    assert_eq!(by_the_owner.job().1, None);
}

#[test]
fn a_synchronous_standby_is_replaced_before_it_restarts() {
    for (mode, listed) in [(json!(true), "node2"), (json!("quorum"), "node2,node3")] {
        let mut asking = synchronous(mode.clone(), listed);
        assert!(asking.job().1.is_none() && publishes_nosync(&asking));
        assert_eq!(synchronous(mode, "node3").job().0, "copy-slots");
        // The worst case: the leader does not react.
        for _ in 0..25 {
            asking = asking.after_tasks();
        }
        assert!(asking.m.logical_slots.no_copy_before().is_some());
        assert!(!publishes_nosync(&asking));
    }
}

#[test]
fn the_only_remote_standby_makes_way_for_a_copy_if_a_local_one_may_fill_in() {
    use proto::config::CrossSite::{PreferRemote, RemoteOnly};
    for (setting, makes_way) in [(PreferRemote, true), (RemoteOnly, false)] {
        for mode in [json!(true), json!("quorum")] {
            let standby = synchronous(mode, "node2").with(|scene| {
                scene.s.cluster.synchronous_cross_site = setting;
                scene.s.site = Some("west".into());
                for (key, value) in &mut scene.keys {
                    if let Some(name) = key.strip_prefix("members/") {
                        let mut record: Value = serde_json::from_str(value).unwrap();
                        record["site"] = json!(if name == "node2" { "west" } else { "east" });
                        *value = record.to_string();
                    }
                }
            });
            let actions = format!("{:?}", standby.decide().0.actions);
            assert_eq!(actions.contains("while commits need it"), !makes_way);
            assert!(standby.job().1.is_none());
        }
    }
}

#[test]
fn a_copy_is_cancelled_when_the_other_standby_is_lost() {
    let mut standby = synchronous(json!("quorum"), "node3");
    standby.o.job = standby.job().1.map(|job| RunningJob {
        id: JobId(5),
        job,
        started: NOW,
        phase: "reading".into(),
        cancelled: false,
        ended: None,
    });
    assert_eq!(standby.job().0, "job-running");
    assert_eq!(standby.key("members/node3", None).job().0, "job-cancel");
}

/// node1 has `row`, and node2 publishes these copies.
fn switching(request: &str, dynamic: Value, row: SlotRow, copies: Value) -> Fixture {
    let leader = asked(request, dynamic).has_slot(row);
    leader.standby_says("node2", json!({"garden_logical_slots": copies}))
}

#[test]
fn a_switchover_that_would_lose_a_slot_is_refused() {
    let scheduled =
        r#"{"leader":"node1","member":"node2","scheduled_at":"2026-07-24T10:12:12+00:00"}"#;
    let failover_slot = SlotRow {
        failover: true,
        ..slot("cdc")
    };
    for leader in [
        switching(SWITCHOVER, json!({}), slot("cdc"), json!([])),
        switching(SWITCHOVER, json!({}), slot("cdc"), Value::Null),
        switching(SWITCHOVER, declared(), slot("cdc"), json!(["other"])),
        switching(SWITCHOVER, json!({}), failover_slot, json!([])),
        switching(scheduled, json!({}), slot("cdc"), json!([])),
        switching(r#"{"leader":"node1"}"#, json!({}), slot("cdc"), json!([])),
    ] {
        let why = leader.decide().0.reason.to_string();
        assert!(
            why.contains("lose changes: cdc") && why.contains("--drop-logical-slots"),
            "{why}"
        );
    }
}

#[test]
fn other_switchovers_and_all_failovers_proceed() {
    let permitted = r#"{"leader":"node1","member":"node2","drop_logical_slots":true}"#;
    let temporary = SlotRow {
        temporary: true,
        ..slot("cdc")
    };
    for leader in [
        switching(SWITCHOVER, json!({}), slot("cdc"), json!(["cdc"])),
        switching(SWITCHOVER, declared(), slot("cdc"), Value::Null),
        switching(SWITCHOVER, ignored(), slot("cdc"), json!([])),
        switching(SWITCHOVER, json!({}), temporary, json!([])),
        switching(permitted, json!({}), slot("cdc"), json!([])),
        switching(FAILOVER, json!({}), slot("cdc"), json!([])),
    ] {
        let rule = leader.job().0;
        assert!(
            ["handover-prepare", "handover-stop"].contains(&rule.as_str()),
            "{rule}"
        );
    }
}

#[test]
fn the_leader_chooses_the_standby_that_has_the_slot_and_keeps_the_permission() {
    for keeper in ["node2", "node3"] {
        let leader = asked(r#"{"leader":"node1"}"#, json!({})).has_slot(slot("cdc"));
        let leader = leader.standby_says(keeper, json!({"garden_logical_slots": ["cdc"]}));
        assert_eq!(leader.value_written_by(Task::Failover)["member"], keeper);
    }
    let leader = asked(r#"{"leader":"node1","drop_logical_slots":true}"#, json!({}));
    let request = leader
        .has_slot(slot("cdc"))
        .value_written_by(Task::Failover);
    assert_eq!(request["drop_logical_slots"], true);
}

#[test]
fn a_standby_that_is_never_promoted_needs_feedback_only_for_a_cascade() {
    let needs = |scene: Fixture, tags: Value| {
        let view = scene
            .lists_slot("kept", "node1")
            .seen()
            .dcs
            .view
            .expect("a view");
        let (me, tags) = ("node2".into(), Tags(object(tags)));
        !proto::core::judge::slots::adopted(&view, &ClusterConfig::parse(&Map::new()), (&me, &tags))
            .is_empty()
    };
    let (plain, nofailover) = (node("node2", json!({})), json!({"nofailover": true}));
    assert!(needs(plain.clone(), json!({})));
    assert!(!needs(plain.clone(), nofailover.clone()));
    let feeding = plain.standby_says("node3", json!({"tags": {"replicatefrom": "node2"}}));
    assert!(needs(feeding, nofailover));
}

/// node1 leads on timeline 2, which began at 90. `/status` has these further fields for `cdc`.
fn after_a_failover(fields: Value, row: Option<SlotRow>) -> Value {
    let mut entry = object(
        json!({"database": "db", "plugin": "pgoutput", "fate": "kept", "confirmed": 85,
        "declared": false, "holder": ["node2", 1]}),
    );
    entry.extend(object(fields));
    let is_failover = entry.contains_key("failover");
    let list = if is_failover {
        "garden_failover_slots"
    } else {
        "garden_logical_slots"
    };
    let mut status = json!({"optime": 99, "garden_logical_slots": {}});
    status[list] = json!({"cdc": entry});
    let leader = node("node1", json!({}))
        .key("status", Some(&status.to_string()))
        .key(
            "history",
            Some(r#"[[1, 90, "no recovery target specified"]]"#),
        )
        .with(|scene| {
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.timeline = Some(Timeline(2));
                sample.slots.extend(row);
            }
        });
    leader.value_written_by(Task::Status)[list]["cdc"].clone()
}

#[test]
fn after_a_failover_the_consumers_position_is_compared_with_the_fork() {
    let unchecked = |confirmed: u64, resumed: bool| json!({"timeline": 1, "confirmed": confirmed, "resumed": resumed});
    let first = after_a_failover(json!({}), Some(slot("cdc")));
    assert_eq!(first["unchecked"], unchecked(85, false));
    let null = || Value::Null;
    for (before, requested, confirmed, next, ahead) in [
        (unchecked(85, false), None, 85, unchecked(85, false), null()),
        (unchecked(85, false), Some(90), 99, null(), null()),
        (unchecked(85, false), Some(91), 99, null(), json!(91)),
        (unchecked(95, false), None, 85, null(), json!(95)),
        (unchecked(85, false), None, 99, unchecked(85, true), null()),
        // This position may be from the new leader.
        (
            unchecked(85, true),
            Some(95),
            99,
            unchecked(85, true),
            null(),
        ),
    ] {
        let row = SlotRow {
            requested_lsn: requested.map(Lsn),
            confirmed_flush_lsn: Lsn(confirmed),
            ..slot("cdc")
        };
        let entry = after_a_failover(
            json!({"holder": ["node1", 2], "unchecked": before}),
            Some(row),
        );
        assert_eq!(entry["fate"], "kept");
        assert_eq!(
            (&entry["unchecked"], &entry["ahead"]["position"]),
            (&next, &ahead),
            "{before}"
        );
    }
}

#[test]
fn a_failover_slot_is_listed_apart_and_is_lost_unless_its_holder_has_dropped_it() {
    let row = SlotRow {
        failover: true,
        ..slot("cdc")
    };
    let listed = json!({"failover": true});
    assert_eq!(after_a_failover(listed.clone(), Some(row))["fate"], "kept");
    assert_eq!(after_a_failover(listed, None)["fate"], "missing");
    let own = json!({"failover": true, "holder": ["node1", 2]});
    assert_ne!(after_a_failover(own, None)["fate"], "missing");
}

#[test]
fn a_standby_makes_no_copy_of_a_failover_slot_and_drops_an_earlier_one() {
    let entry = json!({"database": "db", "plugin": "pgoutput", "fate": "kept", "confirmed": 90,
        "declared": false, "holder": ["node1", 1], "failover": true});
    let status =
        json!({"optime": 99, "garden_logical_slots": {}, "garden_failover_slots": {"cdc": entry}});
    let standby = || node("node2", json!({})).key("status", Some(&status.to_string()));
    assert_ne!(standby().job().0, "copy-slots");
    assert_eq!(standby().has_slot(slot("cdc")).slot_work().drop, ["cdc"]);
}
