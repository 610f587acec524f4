//! One member at one moment, for tests of single decisions.

use super::decide::decide;
use crate::config::{ClusterConfig, Settings, Tags};
use crate::core::decision::{Action, Decision};
use crate::core::seen::*;
use crate::dcs::txn::TxnOutcome;
use crate::dcs::{Op, PgRole, Snapshot, SyncRecord};
use crate::ids::{Epoch, LeaseId, Revision, SystemId};
use crate::time::MonoTime;
use crate::wal::{Lsn, Timeline};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) const NOW: MonoTime = MonoTime(1_000_000_000_000);
const SYSTEM: u64 = 7_268_616_322_854_375_442;

/// One member at one moment; `a` holds `/leader` as the lock, and `b` and `c` follow.
#[derive(Clone)]
pub(crate) struct Fixture {
    pub(crate) seen: Observation,
    pub(crate) memory: Memory,
    pub(crate) settings: Settings,
    keys: BTreeMap<String, String>,
}

pub(crate) fn settings(me: &str, dynamic: serde_json::Value) -> Settings {
    let dynamic = dynamic.as_object().cloned().unwrap_or_default();
    Settings {
        me: me.into(),
        scope: "garden".into(),
        version: "4.1.4".into(),
        conn_url: format!("postgres://{me}:5432/postgres"),
        api_url: format!("http://{me}:8008/patroni"),
        proxy_url: None,
        tags: Tags::default(),
        site: None,
        cluster: ClusterConfig::parse(&dynamic),
        dynamic,
        own: Default::default(),
        can_bootstrap: true,
        can_clone_without_leader: false,
        use_pg_rewind: true,
        wipe_on_rewind_failure: false,
        wipe_on_divergence: false,
        has_pre_promote: false,
        watchdog_required: false,
        conf_generation: 1,
    }
}

pub(crate) fn sender(name: &str, flush_lsn: u64) -> WalSender {
    WalSender {
        application_name: name.into(),
        state: "streaming".into(),
        sync_state: "quorum".into(),
        flush_lsn: Lsn(flush_lsn),
        write_lsn: Lsn(flush_lsn),
        replay_lsn: Lsn(flush_lsn),
        ..WalSender::default()
    }
}

/// The leader `a`, whose PostgreSQL runs as a primary.
pub(crate) fn leader(dynamic: serde_json::Value) -> Fixture {
    let sample = SqlSample {
        timeline: Some(Timeline(1)),
        flush_lsn: Lsn(100),
        receive_lsn: Lsn(100),
        replay_lsn: Lsn(100),
        postmaster_start_time: "then".into(),
        server_version: 150_018,
        wal_senders: vec![sender("b", 100), sender("c", 100)],
        ..SqlSample::default()
    };
    let mut seen = Observation {
        now: NOW,
        ..Observation::default()
    };
    seen.dcs.confirmed = true;
    seen.dcs.confirmed_at = NOW;
    seen.dcs.watching_since = Some(MonoTime(0));
    seen.dcs.session = Some(Session {
        id: LeaseId(1),
        ttl: Duration::from_secs(30),
        sent_at: NOW,
    });
    seen.guardian.alive = true;
    seen.guardian.fit = true;
    seen.guardian.session = "life".into();
    seen.guardian.armed = Some(Armed {
        epoch: Epoch(0),
        deadline: NOW + Duration::from_secs(29),
    });
    seen.postgres = running_primary(sample);
    let mut server = Server::default();
    server.note_callback();
    let memory = Memory {
        role: PgRole::Primary.into(),
        server,
        began: Some(MonoTime(0)),
        ..Memory::default()
    };
    Fixture {
        seen,
        memory,
        settings: settings("a", dynamic),
        keys: keys(),
    }
}

fn running_primary(sample: SqlSample) -> LocalPostgres {
    LocalPostgres {
        data_dir: DataDir::Initialised,
        process: Process::Alive { pid: 7 },
        sql: Sql::Sample(Box::new(sample)),
        sql_at: NOW,
        control: Some(ControlData {
            system_id: SystemId(SYSTEM),
            state: ControlState::InProduction,
            timeline: Timeline(1),
            wal_ends_by: Some(Lsn(u64::MAX)),
            ..ControlData::default()
        }),
        major_version: 15,
        conf: Some(AppliedConf {
            generation: 1,
            as_primary: true,
            ..AppliedConf::default()
        }),
        ..LocalPostgres::default()
    }
}

/// `a` has the leader key; `b` and `c` are members too.
fn keys() -> BTreeMap<String, String> {
    let mut keys = BTreeMap::from([
        ("initialize".to_owned(), SYSTEM.to_string()),
        ("leader".to_owned(), "a".to_owned()),
    ]);
    for name in ["a", "b", "c"] {
        let role = if name == "a" { "primary" } else { "replica" };
        let record = json!({
            "conn_url": format!("postgres://{name}:5432/postgres"),
            "api_url": format!("http://{name}:8008/patroni"),
            "state": "running", "role": role, "version": "4.1.4", "timeline": 1,
        });
        keys.insert(format!("members/{name}"), record.to_string());
    }
    keys
}

impl Fixture {
    pub(crate) fn key(mut self, name: &str, value: &str) -> Self {
        self.keys.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Sets `/sync` and the current `synchronous_standby_names`.
    pub(crate) fn synchronous(
        self,
        leader: &str,
        standbys: &str,
        quorum: u32,
        names: &str,
    ) -> Self {
        let value = json!({"leader": leader, "sync_standby": standbys, "quorum": quorum});
        let mut scene = self.key("sync", &value.to_string());
        scene.seen.postgres.conf.get_or_insert_default().sync_names = names.into();
        scene.sample().synchronous_standby_names = names.into();
        scene
    }

    pub(crate) fn sample(&mut self) -> &mut SqlSample {
        match &mut self.seen.postgres.sql {
            Sql::Sample(sample) => sample,
            other => panic!("{other:?}"),
        }
    }

    /// How the last write of `/sync` ended.
    pub(crate) fn wrote_sync(mut self, outcome: TxnOutcome) -> Self {
        let result = TaskResult::Txn(outcome);
        let at = NOW - Duration::from_secs(5);
        self.seen
            .outcomes
            .insert(Task::Sync, Outcome { at, result });
        self
    }

    pub(crate) fn view(&self) -> crate::dcs::ClusterView {
        let mut snapshot = Snapshot::default();
        for (key, value) in &self.keys {
            let entry = crate::dcs::Entry {
                value: value.clone(),
                lease: LeaseId(1),
                created: Revision(1),
                modified: Revision(5),
            };
            snapshot.apply_put(key, entry);
        }
        crate::dcs::ClusterView::read(&snapshot)
    }

    pub(crate) fn decide(&self) -> (Decision, Memory) {
        let mut seen = self.seen.clone();
        seen.dcs.view = Some(self.view());
        let (decision, memory) = decide(&seen, &self.memory, &self.settings);
        assert_eq!(
            super::invariants::check(&seen, &memory, &self.settings, &decision),
            Ok(())
        );
        (decision, memory)
    }

    /// The `/sync` value and the `synchronous_standby_names` that the decision writes, if any.
    pub(crate) fn orders(&self) -> (Option<SyncRecord>, Option<String>) {
        let (decision, _) = self.decide();
        let mut orders = (None, None);
        for action in decision.actions {
            match action {
                Action::Write {
                    task: Task::Sync,
                    txn,
                } => {
                    let Some(Op::Put { value, .. }) = txn.then.into_iter().next() else {
                        continue;
                    };
                    orders.0 = SyncRecord::parse(&value, Revision(1)).ok();
                }
                Action::Configure(wanted) => orders.1 = wanted.sync_names().map(str::to_owned),
                _ => {}
            }
        }
        orders
    }

    pub(crate) fn unready(&self) -> (Option<String>, Memory) {
        let (decision, memory) = self.decide();
        (decision.standing.unready, memory)
    }
}

/// About to be promoted: the lock is ours, PostgreSQL is in recovery.
pub(crate) fn candidate(dynamic: serde_json::Value) -> Fixture {
    let mut scene = leader(dynamic).key(
        "timeline",
        r#"{"timeline":2,"member":"a","lsn":100,"time":"2026-01-01T00:00:00+00:00"}"#,
    );
    scene.sample().in_recovery = true;
    scene.sample().wal_senders.clear();
    scene.seen.postgres.signal_file = true;
    scene.memory.role.become_replica();
    scene
}
