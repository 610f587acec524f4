//! Runs the scripts in the simulator.

use super::{Ask, Do, Load, Standing, World};
use proto::core::judge::slots::SlotPlan;
use proto::core::seen::{ControlState, LocalPostgres, Sql, Upstream};
use proto::dcs::Key;
use proto::dcs::txn::{Compare, LeaseRef, Op, Txn, TxnOutcome};
use proto::ids::LeaseId;
use sim::bare::{PRIMARY, STANDBY};
use sim::clock::{MS, SEC, T};
use sim::wire::{Rep, Req};
use sim::world::World as Simulated;
use std::rc::Rc;
use std::time::Duration;

/// Longest wait for a response, in the simulator's time.
const LIMIT: T = 300 * SEC;
const NAMES: &str = "ANY 1 (n1)";

pub struct Pair {
    world: Simulated,
    end: u64,
    lease: LeaseId,
    /// When etcd has a leader again.
    elected: Option<T>,
    step_since: T,
}

fn server(who: Ask) -> usize {
    match who {
        Ask::Primary => PRIMARY,
        _ => STANDBY,
    }
}

impl Pair {
    pub fn new(seed: u64) -> Self {
        let mut world = Simulated::pair(seed);
        let (lease, _) = world.store.grant(world.now, 3_600);
        let mut pair = Self {
            world,
            end: 0,
            lease,
            elected: None,
            step_since: 0,
        };
        pair.on_lease();
        pair.act(Do::Write);
        pair.world.run_for(SEC);
        pair
    }

    fn on_lease(&mut self) -> Option<Rep> {
        let put = Op::Put {
            key: Key::Leader,
            value: "n0".into(),
            lease: LeaseRef::Session,
        };
        let txn = Txn::always(vec![put]);
        self.world.ask_etcd(Req::Txn(txn, self.lease))
    }

    fn freeze(&mut self, n: usize, stands: bool) {
        self.world.nodes[n].frozen = u32::from(stands);
        if !stands {
            self.world.thaw(n);
        }
        self.world.relink();
    }

    fn load(&mut self, names: &str) {
        self.world.reload(PRIMARY, names, &Upstream::None);
    }

    fn put_load(&mut self, what: Load) {
        let world = &mut self.world;
        world.conditions.checkpoint = 120 * SEC;
        match what {
            Load::Batch | Load::EndBatch => {
                world.batch(PRIMARY, what == Load::Batch);
                world.run_for(SEC);
            }
            Load::Bulk => world.load_in_bulk(PRIMARY),
            Load::Checkpoint => {
                world.begin_checkpoint(PRIMARY);
            }
            Load::KillBackend => world.kill_backend(PRIMARY),
            Load::EndCheckpoint | Load::EndRecovery => {}
            Load::Backlog => world.nodes[STANDBY].replay_lag = 1,
            Load::EndBacklog => world.replays_again(STANDBY),
            Load::UseSlot => {
                world.config.use_slots = true;
                world.close_connections(PRIMARY);
            }
            Load::CreateSlot => {
                let plan = SlotPlan {
                    create_physical: vec!["n1".into()],
                    ..SlotPlan::default()
                };
                world.change_slots(PRIMARY, plan);
            }
            Load::Disconnect => {
                world.archives = true;
                world.load_upstream(STANDBY, &Upstream::None);
            }
            Load::Archive => world.archive_wal(PRIMARY),
        }
    }

    fn etcd(&mut self, who: Ask) -> String {
        if self.elected.is_some_and(|at| self.world.now >= at) {
            self.elected = None;
            self.world.store.down = 0;
            self.world.store.extend_all(self.world.now);
        }
        let txn = |op| Req::Txn(Txn::always(vec![op]), LeaseId(0));
        let rep = match who {
            Ask::Put => self.world.ask_etcd(txn(Op::put(Key::Status, "{}"))),
            Ask::Compare => {
                let ours = Txn::when(vec![Compare::Present(Key::Leader)], Vec::new());
                self.world.ask_etcd(Req::Txn(ours, LeaseId(0)))
            }
            Ask::DeposedLook if self.world.rng.bool() => return self.looks_back(),
            Ask::DeposedLook | Ask::DeposedCommit => {
                return match self.world.ask_etcd(Req::Txn(written(), LeaseId(0))) {
                    Some(Rep::Txn(TxnOutcome::Committed(_))) => "the present".into(),
                    _ => "the past".into(),
                };
            }
            Ask::PutOnLease => self.on_lease(),
            Ask::Beat => self.world.ask_etcd(Req::Beat(self.lease)),
            Ask::Grant => self.world.ask_etcd(Req::Grant(5)),
            _ => self.world.ask_etcd(Req::Read),
        };
        let text = match (who, rep) {
            (_, None) => "no answer",
            (Ask::Key, Some(Rep::Read(all, _))) => match all.entries.get("leader") {
                Some(_) => "there",
                None => "gone",
            },
            (_, Some(Rep::Read(..))) => "answered",
            (_, Some(Rep::Txn(TxnOutcome::Committed(_)) | Rep::Granted(..))) => "done",
            (_, Some(Rep::Txn(TxnOutcome::LeaseGone))) => "no such lease",
            (_, Some(Rep::Beat(true))) => "alive",
            (_, Some(Rep::Beat(false))) => "unknown",
            _ => "refused",
        };
        text.into()
    }

    /// An isolated etcd server serves requests that write nothing from its stale state.
    fn looks_back(&self) -> String {
        let past = self.world.nodes[PRIMARY].past.as_ref();
        let known = past.is_some_and(|(past, _)| written().when.iter().all(|c| past.holds(c)));
        if known { "the present" } else { "the past" }.into()
    }

    fn postgres(&mut self, n: usize) -> String {
        let seen = self.world.look_at_postgres(n);
        describe(&seen, self.end)
    }
}

/// A transaction that checks whether the last written key exists.
fn written() -> Txn {
    Txn::when(vec![Compare::Present(Key::Status)], Vec::new())
}

fn describe(seen: &LocalPostgres, end: u64) -> String {
    let sample = match &seen.sql {
        Sql::None => return "no process".into(),
        Sql::Refused | Sql::Rejecting => {
            let control = seen.control.as_ref();
            let written = control.is_some_and(|control| control.state == ControlState::ShutDown);
            let disk = if written { ", shut down on disk" } else { "" };
            return format!("takes no connections{disk}");
        }
        Sql::Silent => return "does not answer".into(),
        Sql::Sample(sample) => sample,
    };
    let long = |for_: Duration| for_ > Duration::from_millis(300);
    let standing = Standing {
        recovers: sample.in_recovery,
        timeline: sample.timeline.map_or(0, |t| t.0),
        names: sample.synchronous_standby_names.clone(),
        received: sample.receive_lsn.0,
        replayed: sample.replay_lsn.0,
        streams: sample.receiver.is_some(),
        connects: sample.connecting.is_some_and(long),
    };
    standing.text(end)
}

impl World for Pair {
    fn act(&mut self, what: Do) {
        let world = &mut self.world;
        match what {
            Do::Write => {
                world.write(PRIMARY);
                world.write(PRIMARY);
                self.end = world.nodes[PRIMARY].disk.flush;
            }
            Do::HoldReplay => world.nodes[STANDBY].replay_lag = 1,
            Do::Replay => world.replays_again(STANDBY),
            Do::Crash(who) => world.kill_postgres(server(who), 0),
            Do::Stop(who) => world.stop_fast(server(who)),
            Do::Start(who) => world.start_bare(server(who), ""),
            Do::Freeze(who) => self.freeze(server(who), true),
            Do::Thaw(who) => self.freeze(server(who), false),
            Do::Promote => world.promote_postgres(STANDBY, 0),
            Do::HangRestore => world.nodes[STANDBY].restore_hangs = 1,
            Do::EndRestore => world.nodes[STANDBY].restore_hangs = 0,
            Do::HangArchiver => world.nodes[PRIMARY].slow_until = T::MAX,
            Do::EndArchiver => world.nodes[PRIMARY].slow_until = 0,
            Do::TakeNumber(number) => world.nodes[STANDBY].disk.max_tli = number,
            Do::Name => self.load(NAMES),
            Do::BreakFile => world.nodes[PRIMARY].broken_files = 1,
            Do::MendFile => {
                world.nodes[PRIMARY].broken_files = 0;
                world.files_mended(PRIMARY);
            }
            Do::RefuseLogins => world.nodes[STANDBY].logins_refused = 1,
            Do::AllowLogins => world.nodes[STANDBY].logins_refused = 0,
            Do::Load(what) => self.put_load(what),
            Do::Fill => {
                world.store.full = 1;
                world.store.past_quota = world.rng.bool();
            }
            Do::LosePatience | Do::ThawLeader => {}
            Do::LoseLeader | Do::FreezeLeader => {
                let now = (Rc::new(world.store.snap.clone()), world.store.log.len());
                world.nodes[PRIMARY].past = Some(now);
                world.store.down = 1;
                self.elected = Some(world.now + world.rng.u64(500..10_000) * MS);
            }
            Do::Revoke => {
                world.store.revoke(self.lease.0);
            }
        }
    }

    fn ask(&mut self, who: Ask) -> Option<String> {
        Some(match who {
            Ask::Primary | Ask::Standby => self.postgres(server(who)),
            Ask::Sessions => match &self.world.nodes[STANDBY].pg {
                pg if pg.is_open() => "open".into(),
                pg if pg.closed => "consistent, closed".into(),
                _ => "closed".into(),
            },
            Ask::Lag => {
                let confirmed = self.world.conns.values().map(|conn| conn.acked).max();
                let near = confirmed
                    .is_some_and(|lsn| self.world.nodes[PRIMARY].disk.flush <= lsn + (1 << 20));
                if near { "small" } else { "over 1 MB" }.into()
            }
            Ask::Commit if self.world.commit_returns(PRIMARY, 400 * MS) => "returns".into(),
            Ask::Commit => "hangs".into(),
            _ => self.etcd(who),
        })
    }

    fn pause(&mut self) -> bool {
        let wait = self.world.rng.u64(MS..40 * MS);
        self.world.run_for(wait);
        self.world.now < self.step_since + LIMIT
    }

    fn next_step(&mut self) {
        self.step_since = self.world.now;
    }
}
