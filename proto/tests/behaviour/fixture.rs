//! The observation, memory and settings from which every test starts.

pub use proto::config::{ClusterConfig, Settings, Tags};
pub use proto::core::decision::{OperatorRequest, RequestOutcome};
pub use proto::core::judge::slots::SlotPlan;
pub use proto::core::seen::*;
pub use proto::core::{Action, Decision, Memory, decide};
pub use proto::dcs::txn::TxnOutcome;
pub use proto::dcs::{ClusterView, Entry, Op, PgRole, Snapshot};
pub use proto::ids::{Epoch, JobId, LeaseId, Revision, SystemId};
pub use proto::time::{MonoTime, WallTime};
pub use proto::wal::{Lsn, Timeline, TimelineHistory};
pub use serde_json::{Map, Value, json};
pub use std::time::Duration;

pub const NOW: MonoTime = MonoTime(1_000_000_000_000);
pub const SYSTEM: u64 = 7_268_616_322_854_375_442;

/// One member of three at one moment; node1 leads.
#[derive(Clone, Debug)]
pub struct Fixture {
    pub o: Observation,
    pub m: Memory,
    pub s: Settings,
    pub keys: Vec<(String, String)>,
}

pub fn object(value: Value) -> Map<String, Value> {
    value.as_object().cloned().unwrap_or_default()
}

pub fn conn_url(name: &str) -> String {
    format!("postgres://{name}:5432/postgres")
}

pub fn follows(name: &str) -> Upstream {
    Upstream::Member {
        name: name.into(),
        conn_url: conn_url(name),
    }
}

pub fn remote() -> Upstream {
    Upstream::Remote {
        host: Some("far".into()),
        port: Some("5432".into()),
        slot: None,
    }
}

pub fn far() -> Value {
    json!({"standby_cluster": {"host": "far", "port": 5432}})
}

pub fn settings(me: &str, dynamic: Value, tags: Value) -> Settings {
    let dynamic = object(dynamic);
    Settings {
        me: me.into(),
        scope: "garden".into(),
        version: "4.1.4".into(),
        conn_url: conn_url(me),
        api_url: format!("http://{me}:8008/patroni"),
        proxy_url: None,
        tags: Tags(object(tags)),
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

pub fn member(name: &str, role: &str) -> (String, String) {
    let record = json!({
        "conn_url": conn_url(name), "api_url": format!("http://{name}:8008/patroni"),
        "state": "running", "role": role, "version": "4.1.4", "timeline": 1, "xlog_location": 100,
    });
    (format!("members/{name}"), record.to_string())
}

/// A running standby that streams from node1, or node1 itself.
pub fn scene(me: &str, dynamic: Value, tags: Value) -> Fixture {
    let s = settings(me, dynamic, tags);
    let standby_cluster = s.cluster.standby_cluster.is_some();
    let leads = me == "node1";
    let role = if standby_cluster {
        "standby_leader"
    } else {
        "primary"
    };
    let mut keys = vec![
        ("initialize".to_owned(), SYSTEM.to_string()),
        ("leader".to_owned(), "node1".to_owned()),
    ];
    for (name, role) in [("node1", role), ("node2", "replica"), ("node3", "replica")] {
        keys.push(member(name, role));
    }
    let upstream = match (leads, standby_cluster) {
        (true, true) => remote(),
        (true, false) => Upstream::None,
        (false, _) => follows("node1"),
    };
    let standby = !leads || standby_cluster;
    let mut o = Observation {
        now: NOW,
        wall: WallTime(1_784_887_932_123),
        ..Observation::default()
    };
    o.dcs.confirmed = true;
    o.dcs.confirmed_at = NOW;
    o.dcs.watching_since = Some(MonoTime(0));
    o.dcs.session = Some(Session {
        id: LeaseId(if leads { 1 } else { 2 }),
        ttl: Duration::from_secs(30),
        sent_at: NOW,
    });
    o.guardian.alive = true;
    o.guardian.fit = true;
    o.guardian.session = "life".into();
    o.postgres = running(standby, upstream);
    let role = if standby {
        PgRole::Replica
    } else {
        PgRole::Primary
    };
    let mut server = Server::default();
    server.note_callback();
    let m = Memory {
        role: role.into(),
        server,
        began: Some(MonoTime(0)),
        ..Memory::default()
    };
    Fixture { o, m, s, keys }
}

/// PostgreSQL as the last probe found it.
fn running(standby: bool, upstream: Upstream) -> LocalPostgres {
    let sample = SqlSample {
        in_recovery: standby,
        timeline: Some(Timeline(1)),
        flush_lsn: Lsn(100),
        receive_lsn: Lsn(100),
        replay_lsn: Lsn(100),
        receiver: standby.then(|| Receiver {
            status: "streaming".into(),
            ..Receiver::default()
        }),
        postmaster_start_time: "then".into(),
        server_version: 150_018,
        ..SqlSample::default()
    };
    LocalPostgres {
        data_dir: DataDir::Initialised,
        process: Process::Alive { pid: 7 },
        sql: Sql::Sample(Box::new(sample)),
        sql_at: NOW,
        control: Some(ControlData {
            system_id: SystemId(SYSTEM),
            state: ControlState::ShutDownInRecovery,
            timeline: Timeline(1),
            min_recovery_end: Lsn(100),
            min_recovery_timeline: Timeline(1),
            rewindable: true,
            ..ControlData::default()
        }),
        signal_file: standby,
        major_version: 15,
        conf: Some(AppliedConf {
            generation: 1,
            upstream,
            as_primary: !standby,
            ..AppliedConf::default()
        }),
        ..LocalPostgres::default()
    }
}

impl Fixture {
    /// Sets a private field of the memory, by its name in the journal.
    pub fn remember(&mut self, field: &str, value: impl serde::Serialize) {
        let mut all = json!(self.m);
        *all.get_mut(field).expect("a field of the memory") = json!(value);
        self.m = serde_json::from_value(all).expect("a memory");
    }

    pub fn key(mut self, name: &str, value: Option<&str>) -> Self {
        self.keys.retain(|(key, _)| key != name);
        self.keys
            .extend(value.map(|value| (name.to_owned(), value.to_owned())));
        self
    }

    pub fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    /// The standby has left its upstream, as a voter does before an election.
    pub fn disconnected(self) -> Self {
        self.with(|scene| {
            scene.o.postgres.conf.get_or_insert_default().upstream = Upstream::None;
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.receiver = None;
            }
        })
    }

    /// A second later, in which all tasks of this decision have succeeded at once.
    pub fn after_tasks(mut self) -> Self {
        let (decision, memory) = self.decide();
        for task in decision.actions.iter().filter_map(Action::task) {
            self.o.outcomes.insert(
                task,
                Outcome {
                    at: self.o.now,
                    result: TaskResult::Done,
                },
            );
        }
        self.m = memory;
        self.o.now = self.o.now + Duration::from_secs(1);
        self.o.dcs.confirmed_at = self.o.now;
        for answer in self.o.peers.values_mut() {
            answer.asked_at = self.o.now;
        }
        self
    }

    /// PostgreSQL is not running.
    pub fn down(self) -> Self {
        self.with(|scene| {
            scene.o.postgres.process = Process::Gone;
            scene.o.postgres.sql = Sql::None;
            if let Some(control) = &mut scene.o.postgres.control {
                control.wal_ends_by = Some(Lsn(100));
            }
        })
    }

    /// The WAL receiver has stopped, and a divergence check is requested.
    pub fn doubts(self) -> Self {
        self.with(|scene| {
            if let Sql::Sample(sample) = &mut scene.o.postgres.sql {
                sample.receiver = None;
            }
            scene.remember("rewind", RewindState::Check);
        })
    }

    /// Makes our WAL diverge from `who`, whose history leaves our timeline before our position.
    pub fn diverged_from(self, who: &str) -> Self {
        self.with(|scene| {
            scene.o.lineage = Some(Lineage {
                leader: who.into(),
                at: NOW,
                own_checkpoint: Default::default(),
                is_primary: true,
                system_id: SystemId(SYSTEM),
                history: TimelineHistory::parse(Timeline(2), "1\t0/50\tno recovery target\n")
                    .expect("a history"),
            });
        })
    }

    pub fn decide(&self) -> (Decision, Memory) {
        let seen = self.seen();
        let (decision, memory) = decide(&seen, &self.m, &self.s);
        assert_eq!(
            proto::core::check(&seen, &memory, &self.s, &decision),
            Ok(())
        );
        (decision, memory)
    }

    /// The observation, with the keys as etcd has them.
    pub fn seen(&self) -> Observation {
        let mut snapshot = Snapshot::default();
        for (key, value) in &self.keys {
            let entry = Entry {
                value: value.clone(),
                lease: LeaseId(1),
                created: Revision(1),
                modified: Revision(5),
            };
            snapshot.apply_put(key, entry);
        }
        let mut o = self.o.clone();
        o.dcs.view = Some(ClusterView::read(&snapshot));
        o
    }

    /// The rule that decides, and the job that it starts.
    pub fn job(&self) -> (String, Option<Job>) {
        let (decision, _) = self.decide();
        let job = decision.actions.iter().find_map(|action| match action {
            Action::Start(job) => Some(job.clone()),
            _ => None,
        });
        (decision.reason.rule().to_owned(), job)
    }
}

/// Scripts that are called: event and role.
pub fn called(decision: &Decision) -> Vec<(&str, &str)> {
    let calls = decision.actions.iter().filter_map(|action| match action {
        Action::Callback { event, role } => Some((event.as_str(), role.as_str())),
        _ => None,
    });
    calls.collect()
}

pub fn paused() -> Value {
    json!({"pause": true})
}

pub fn requested_restart(scene: &mut Fixture) {
    scene.o.requests.restart = Some(RequestedRestart {
        id: 9,
        timeout: None,
        now: false,
        wait: false,
    });
}
