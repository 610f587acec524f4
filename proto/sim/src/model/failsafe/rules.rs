//! Evaluates the production rules on a state of the model.

use super::super::etcd::{At, NOW, Sent, Store, ago, name, settings};
use super::super::kit::{Memo, memo};
use super::{Failsafe, Mutation, Node, State, TTL};
use proto::config::Settings;
use proto::core::judge::tenure::{self, Lock};
use proto::core::judge::{failsafe, grant};
use proto::core::seen::{
    ControlData, DataDir, FailsafeCaller, Guardian, HeldRecord, Housekeeping, LocalPostgres,
    Observation, Outcome, PeerAnswer, Process, RecordSeen, Session, Sql, SqlSample, Task,
    TaskResult,
};
use proto::core::{Action, Memory, decide};
use proto::dcs::{ClusterView, FailsafeRecord, Initialize};
use proto::ids::{Epoch, LeaseId, MemberName, SystemId};
use proto::time::MonoTime;
use proto::wal::{Lsn, Timeline};
use serde_json::json;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// One tick of this model (10 s), in ticks of the etcd model.
pub const STEP: u8 = 20;

const SYSTEM: SystemId = SystemId(7);

type Question = (u8, Node, Store);

thread_local! {
    static LOCKS: Memo<Question, Option<u8>> = RefCell::default();
    static CLAIMS: Memo<Question, Option<Sent>> = RefCell::default();
    static AGREED: Memo<(Question, bool, u8), Option<u8>> = RefCell::default();
    static ANSWERS: Memo<(Question, u8), bool> = RefCell::default();
}

fn since(age: u8) -> MonoTime {
    ago(age * STEP)
}

fn age(at: MonoTime) -> u8 {
    u8::try_from(NOW.since(at).as_secs() / 10).unwrap()
}

/// For how long a failsafe grant lets the primary remain the leader.
fn granted(model: &Failsafe) -> Duration {
    Duration::from_secs(if model.native { 19 } else { 29 })
}

fn member(model: &Failsafe, n: u8) -> Settings {
    let mode = if model.chosen {
        json!(true)
    } else {
        json!(null)
    };
    let mut s = settings(n, &json!({"failsafe_mode": mode, "ttl": 30}));
    (s.cluster.native.lease_ms, s.cluster.native.wait_ms) = (19_000, 20_000);
    s
}

fn url(n: &MemberName) -> String {
    format!("http://{n}:8008/patroni")
}

fn listed(model: &Failsafe) -> BTreeMap<MemberName, String> {
    let names = super::super::etcd::names_of(model.listed);
    names.into_iter().map(|n| (n.clone(), url(&n))).collect()
}

/// The keys as the member knows them.
fn view(model: &Failsafe, n: u8, node: &Node, store: &Store) -> ClusterView {
    let mut view = node.cut.as_ref().unwrap_or(store).view();
    view.initialize = Some(Initialize::System(SYSTEM));
    if let Some(entry) = view.record.as_mut().filter(|_| !model.chosen) {
        // The leader wrote a lease record with a long takeover wait, and a member has since demanded a renewal (a
        // challenge).
        let record = &mut entry.record;
        record.challenge_ms = Some(record.w_ms);
        if record.owner == name(n) {
            record.w_ms *= 1_000;
        } else {
            record.challenger = Some(name(2));
        }
    }
    if let Some(entry) = view.record.as_mut() {
        entry.record.vouch_ms = Some(failsafe::ANNOUNCEMENT_MS);
    }
    // The first leader reads from `/failsafe` which members to ask.
    if n == 0 || !model.is(Mutation::AnybodyStands) {
        view.failsafe = Some(FailsafeRecord {
            members: listed(model),
            ..FailsafeRecord::default()
        });
    }
    view
}

/// What the member sees, and what it remembers.
fn seen(model: &Failsafe, n: u8, node: &Node, store: &Store) -> (Observation, Memory) {
    let mut o = Observation {
        now: NOW,
        ..Observation::default()
    };
    o.dcs.view = Some(view(model, n, node, store));
    o.dcs.confirmed = node.cut.is_none();
    o.dcs.watching_since = Some(since(TTL));
    o.dcs.session = Some(Session {
        id: LeaseId(i64::from(n) + 1),
        ttl: Duration::from_secs(30),
        sent_at: since(node.session),
    });
    o.dcs.held = node.hold.map(|(epoch, sent)| HeldRecord {
        epoch: Epoch(epoch.into()),
        sent_at: since(sent),
        length: Duration::from_secs(19),
        modified: At::Record.revision(),
        seq: 0,
        unvouched: false,
    });
    o.dcs.record_seen = Some(RecordSeen {
        modified: At::Record.revision(),
        since: since(node.seen),
    });
    o.guardian = Guardian {
        alive: true,
        fit: true,
        armed: None,
        session: "1".into(),
        ..Guardian::default()
    };
    o.postgres = postgres(node);
    o.failsafe_caller = node.granted.map(|age| FailsafeCaller {
        name: name(0),
        at: since(age),
        conn_url: String::new(),
        api_url: String::new(),
        slots: BTreeMap::new(),
        grant_length: model.native.then_some(Duration::from_secs(20)),
    });
    if node.claim.is_some() {
        o.in_flight.insert(Task::Lock);
    }
    let mut m = Memory {
        began: Some(since(node.began)),
        housekeeping: Housekeeping {
            failsafe_members: listed(model).into(),
            ..Housekeeping::default()
        },
        ..Memory::default()
    };
    m.race.begin(NOW);
    if let Some(age) = node.agreed {
        m.leading.granted(since(age) + granted(model));
    }
    (o, m)
}

fn postgres(node: &Node) -> LocalPostgres {
    let sample = SqlSample {
        in_recovery: !node.writable,
        timeline: Some(Timeline(1)),
        flush_lsn: Lsn(100),
        receive_lsn: Lsn(100),
        replay_lsn: Lsn(100),
        ..SqlSample::default()
    };
    LocalPostgres {
        data_dir: DataDir::Initialised,
        process: Process::Alive { pid: 1 },
        sql: Sql::Sample(Box::new(sample)),
        sql_at: NOW,
        control: Some(ControlData {
            system_id: SYSTEM,
            ..ControlData::default()
        }),
        signal_file: !node.writable,
        major_version: 15,
        ..LocalPostgres::default()
    }
}

/// The remaining ticks of the lease; `None` if this member does not hold it. A part of a tick counts as one: the
/// deadline and the fencing lie in it.
pub fn tenure(model: &Failsafe, state: &State, n: u8) -> Option<u8> {
    let node = &state.nodes[usize::from(n)];
    memo(&LOCKS, (n, node.clone(), state.store), || {
        let (o, m) = seen(model, n, node, &state.store);
        match tenure::lock(&o, &m, &member(model, n)) {
            Lock::Mine(tenure) => {
                let left = NOW.until(tenure.deadline).as_secs();
                Some(u8::try_from(left.div_ceil(10)).unwrap())
            }
            _ => None,
        }
    })
}

/// The transaction with which the member would now take the leader lock, if any.
pub fn claim(model: &Failsafe, state: &State, n: u8) -> Option<Sent> {
    let node = &state.nodes[usize::from(n)];
    memo(&CLAIMS, (n, node.clone(), state.store), || {
        let (mut o, mut m) = seen(model, n, node, &state.store);
        if model.is(Mutation::GrantForgotten) {
            o.failsafe_caller = None;
        }
        if model.is(Mutation::RestartForgets) {
            m.began = Some(since(TTL));
        }
        // No member responds to the candidate's status requests.
        for peer in (0..3).filter(|peer| *peer != n).map(name) {
            let answer = PeerAnswer {
                asked_at: NOW,
                status: None,
                ..PeerAnswer::default()
            };
            o.peers.insert(peer, answer);
        }
        let (decision, _) = decide(&o, &m, &member(model, n));
        decision
            .actions
            .into_iter()
            .find_map(|action| match action {
                Action::Write {
                    task: Task::Lock,
                    txn,
                } => Some(Sent::of(&txn, n + 1)),
                _ => None,
            })
    })
}

/// Passes the result of a failsafe request to the production rules. Returns the age of the last request that all
/// members have granted.
pub fn agreed(model: &Failsafe, state: &State, n: u8, asked: u8, all: bool) -> Option<u8> {
    let node = &state.nodes[usize::from(n)];
    let question = (n, node.clone(), state.store);
    memo(&AGREED, (question, all, asked), || {
        let (mut o, m) = seen(model, n, node, &state.store);
        let result = TaskResult::Failsafe {
            accepted: all,
            sent_at: since(asked),
        };
        o.outcomes
            .insert(Task::AskFailsafe, Outcome { at: NOW, result });
        let (_, m) = decide(&o, &m, &member(model, n));
        let begun = |until: MonoTime| until - granted(model);
        m.leading
            .failsafe_until()
            .map(begun)
            .map(age)
            .filter(|age| *age < TTL)
    })
}

/// Whether member `n` accepts the failsafe request of `caller`.
pub fn grants(model: &Failsafe, state: &State, n: u8, caller: u8) -> bool {
    let node = &state.nodes[usize::from(n)];
    let question = (n, node.clone(), state.store);
    memo(&ANSWERS, (question, caller), || {
        let (o, m) = seen(model, n, node, &state.store);
        grant::answer(&o, &m, &member(model, n), &name(caller)).is_ok()
    })
}

/// Whether the member would request failsafe grants: it leads, and has lost etcd.
pub fn asks(model: &Failsafe, state: &State, n: u8) -> bool {
    let node = &state.nodes[usize::from(n)];
    let leads = node.writable && tenure(model, state, n).is_some();
    leads && node.cut.is_some() && node.asked.is_none()
}
