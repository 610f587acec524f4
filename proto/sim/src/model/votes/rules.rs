//! Evaluates the production rules on a state of the model.

use super::super::etcd::{
    At, CutOff, Sent, Store, SyncKey, mask_of, name, names_of, number, settings,
};
use super::super::kit::{Memo, memo};
use super::{Mutation, Names, Node, State, Votes, Wal};
use proto::config::{ClusterConfig, Settings};
use proto::core::judge::cut_offs;
use proto::core::judge::election::{self, Race};
use proto::core::judge::quorum::{self, Change, QuorumState};
use proto::core::judge::standby_names::{Form, parse_names, render_names};
use proto::core::judge::sync::{self, SyncInput, SyncStep};
use proto::core::judge::transactions::{self, Claimant};
use proto::core::seen::{LastLocked, PeerAnswer, PeerStatus, SqlSample, SyncMemory};
use proto::dcs::{
    ClusterView, CutOffRecord, MemberEntry, MemberRecord, RECORD_VERSION, SyncRecord,
};
use proto::dcs::{Key, Op};
use proto::ids::{Epoch, LeaseId, MemberName, Revision};
use proto::time::MonoTime;
use proto::wal::{Lsn, Timeline};
use serde_json::json;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// The response of each peer, if any: whether it is a primary, its position and its timeline.
type Answers = [Option<(bool, u8, u8)>; 3];

thread_local! {
    static CLAIMS: Memo<(u8, Store, Vec<u8>), Option<Sent>> = RefCell::default();
    static SETS: Memo<(Store, u8), Vec<u8>> = RefCell::default();
    static VOTERS: Memo<(u8, Store, u8), bool> = RefCell::default();
    static STANDS: Memo<(u8, Store, u8, u8, Answers), bool> = RefCell::default();
    static STEPS: Memo<(Store, u8, Names, u8, u8), Option<Step>> = RefCell::default();
    static FENCES: Memo<(u8, Store, Option<CutOff>), Sent> = RefCell::default();
}

pub fn timeline(wal: &Wal) -> u8 {
    wal.last().copied().unwrap_or(0)
}

pub fn lsn(wal: &Wal) -> u8 {
    u8::try_from(wal.len()).unwrap()
}

fn member(model: &Votes, n: u8) -> Settings {
    let mode = if model.on { "on" } else { "quorum" };
    settings(n, &json!({"synchronous_mode": mode}))
}

/// The contents of etcd as an agent reads them, with all members running.
fn view(store: &Store) -> ClusterView {
    let mut view = store.view();
    for n in 0..3 {
        let record = MemberRecord {
            state: Some("running".into()),
            api_url: Some("http://x".into()),
            capabilities: Some(proto::core::capabilities()),
            ..MemberRecord::default()
        };
        let entry = MemberEntry {
            record,
            lease: LeaseId(1),
            modified: Revision(1),
        };
        view.members.insert(name(n), entry);
    }
    view
}

/// S18: whether this standby's disconnection from the leader may count towards an early takeover.
pub fn may_vote(model: &Votes, state: &State, n: u8) -> bool {
    let wal_epoch = match model.mutation {
        Some(Mutation::LsnOnly) => state.record().epoch,
        _ => state.node(n).wal_epoch,
    };
    let votes = |n: u8| {
        memo(&VOTERS, (n, state.store, wal_epoch), || {
            cut_offs::may_vote(&view(&state.store), &name(n), Epoch(wal_epoch.into()))
        })
    };
    votes(n) || (model.is(Mutation::VoteOfNonMember) && wal_epoch == state.record().epoch)
}

/// The disconnected standbys on which an early takeover relies, the new leader first; empty if they are too few.
pub fn takeover_set(model: &Votes, state: &State, skip: u8) -> Vec<u8> {
    let changed = [
        Mutation::OneCutOffShort,
        Mutation::LsnOnly,
        Mutation::VoteOfNonMember,
    ];
    if changed.iter().any(|mutation| model.is(*mutation)) {
        return wrong_set(model, state, skip);
    }
    let epoch = state.record().epoch;
    memo(&SETS, (state.store, skip), || {
        let config = ClusterConfig::default();
        cut_offs::takeover_set(
            &view(&state.store),
            &config,
            Epoch(epoch.into()),
            skip.into(),
        )
        .map(|set| set.iter().map(|n| number(n.as_str())).collect())
        .unwrap_or_default()
    })
}

fn wrong_set(model: &Votes, state: &State, skip: u8) -> Vec<u8> {
    let Some(key) = state.store.sync() else {
        return Vec::new();
    };
    let epoch = state.record().epoch;
    let listed = |n: &u8| key.standbys & 1 << n != 0 || model.is(Mutation::VoteOfNonMember);
    let mut all: Vec<(u8, CutOff)> = (0..3)
        .filter(listed)
        .filter_map(|n| Some((n, state.store.cut_off(n)?)))
        .filter(|(_, cut_off)| cut_off.epoch == epoch)
        .collect();
    all.sort_by_key(|(n, cut_off)| {
        let timeline = if model.is(Mutation::LsnOnly) {
            0
        } else {
            cut_off.timeline
        };
        (std::cmp::Reverse((timeline, cut_off.lsn)), *n)
    });
    let needed = usize::from(key.quorum + 1) - usize::from(model.is(Mutation::OneCutOffShort));
    let Some(spare) = all.len().checked_sub(needed) else {
        return Vec::new();
    };
    let set = all.split_off(usize::from(skip).min(spare));
    set.into_iter().map(|(n, _)| n).collect()
}

/// The takeover transaction. `counted` are the standbys that have disconnected from the leader; empty if the lease has
/// expired.
pub fn claim(model: &Votes, state: &State, n: u8, counted: &[u8]) -> Option<Sent> {
    let question = (n, state.store, counted.to_vec());
    let mut sent = memo(&CLAIMS, question, || {
        let s = member(model, n);
        let view = view(&state.store);
        let by = Claimant {
            fencing: Default::default(),
            lease_ms: s.cluster.native.lease_ms,
            s: &s,
            session: "1",
            members: names_of(7),
            highest: Epoch(0),
        };
        let names: Vec<MemberName> = counted.iter().map(|n| name(*n)).collect();
        let mut txn = match names.as_slice() {
            [] => transactions::claim(&view, &by),
            counted => transactions::fenced_claim(&view, &by, counted)?,
        };
        if names.is_empty() && model.on {
            // As `race::claim` does: `/sync` names the winner at the same revision.
            let prepared = sync::pre_promotion(&view, &s.me, false);
            let value = SyncRecord::value(&s.me, &prepared.standbys, 0);
            txn.when.push(transactions::sync_as_read(&view.sync));
            txn.then.push(Op::put(Key::Sync, value));
        }
        Some(Sent::of(&txn, 0))
    })?;
    if model.is(Mutation::ClaimWithoutRecord) {
        sent = sent.without(At::Record).without(At::Leader);
    }
    if model.is(Mutation::ClaimWithoutSync) {
        sent = sent.without(At::Sync);
    }
    if model.is(Mutation::ClaimWithoutCutOffs) {
        sent = (0..3).fold(sent, |sent, n| sent.without(At::Fence(n)));
    }
    Some(sent)
}

/// Whether this member may lead after the lease has expired, with answers from those in `answering`.
pub fn stands(model: &Votes, state: &State, n: u8, answering: u8) -> bool {
    let mut answers: Answers = [None; 3];
    for peer in (0..3).filter(|peer| *peer != n && answering & 1 << peer != 0) {
        let node = state.node(peer);
        answers[usize::from(peer)] =
            Some((node.primary.is_some(), lsn(&node.wal), timeline(&node.wal)));
    }
    let wal = &state.node(n).wal;
    let question = (n, state.store, lsn(wal), timeline(wal), answers);
    memo(&STANDS, question, || {
        stand(model, &state.store, n, wal, &answers)
    })
}

fn stand(model: &Votes, store: &Store, n: u8, wal: &Wal, answers: &Answers) -> bool {
    let s = member(model, n);
    let mut view = view(store);
    if model.is(Mutation::OneVoteShort) {
        view.sync.quorum = view.sync.quorum.saturating_sub(1);
    }
    let answers: BTreeMap<MemberName, PeerAnswer> = (0..)
        .zip(answers)
        .filter_map(|(peer, answer)| {
            let (is_primary, lsn, timeline) = (*answer)?;
            let status = PeerStatus {
                is_primary,
                position: Lsn(lsn.into()),
                timeline: Some(Timeline(timeline.into())),
                ..PeerStatus::default()
            };
            let answer = PeerAnswer {
                asked_at: MonoTime(1),
                status: Some(status),
                ..PeerAnswer::default()
            };
            Some((name(peer), answer))
        })
        .collect();
    let result = election::elect(&Race {
        me: &s.me,
        tags: &s.tags,
        position: Lsn(lsn(wal).into()),
        timeline: Some(Timeline(timeline(wal).into())),
        by_hand: false,
        view: &view,
        last: &LastLocked::default(),
        answers: &answers,
        config: &s.cluster,
        backlog: 0,
    });
    result.is_ok()
}

/// The transaction that publishes or withdraws a standby's disconnection from the leader (its cut-off).
pub fn fence(model: &Votes, state: &State, n: u8, cut_off: Option<CutOff>) -> Sent {
    let sent = memo(&FENCES, (n, state.store, cut_off), || {
        let s = member(model, n);
        let txn = match cut_off {
            Some(p) => transactions::cut_off(
                &view(&state.store),
                &s,
                &CutOffRecord {
                    v: RECORD_VERSION,
                    epoch: Epoch(p.epoch.into()),
                    wal_epoch: Epoch(p.wal_epoch.into()),
                    timeline: Timeline(p.timeline.into()),
                    lsn: Lsn(p.lsn.into()),
                    backlog: 0,
                },
            ),
            None => transactions::withdraw(&view(&state.store), &s),
        };
        Sent::of(&txn, 0)
    });
    match model.mutation {
        Some(Mutation::LateCutOff) => sent.without(At::Fence(n)),
        Some(Mutation::WithdrawalWithoutLeader) => sent.without(At::Leader),
        _ => sent,
    }
}

fn names_of_text(text: &str) -> Names {
    let parsed = parse_names(text).unwrap();
    Names {
        count: u8::try_from(parsed.count).unwrap(),
        of: mask_of(parsed.names.iter().map(String::as_str)),
    }
}

/// `synchronous_standby_names` for the promotion of a winner and, in mode `on`, the preceding write of `/sync`.
pub fn promotion(model: &Votes, store: &Store, n: u8) -> (Names, Option<Sent>) {
    let (view, s) = (view(store), member(model, n));
    if !model.on {
        return (
            names_of_text(&quorum::pre_promotion(&view, &s.me, false)),
            None,
        );
    }
    let prepared = sync::pre_promotion(&view, &s.me, false);
    let ours = view.sync.leader.as_ref() == Some(&s.me);
    let txn = transactions::write_sync(&view.sync, &s, &prepared.standbys, 0);
    let key = (!ours).then(|| Sent::of(&txn, 0));
    (names_of_text(&prepared.names), key)
}

/// One step of a primary that maintains `/sync`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    Names(Names),
    Key(SyncKey),
}

fn set(mask: u8) -> BTreeSet<String> {
    names_of(mask)
        .iter()
        .map(|n| n.as_str().to_owned())
        .collect()
}

fn mask(names: &BTreeSet<String>) -> u8 {
    mask_of(names.iter().map(String::as_str))
}

/// The next step, while the standbys in `active` stream and `confirmed` of them are known to be synchronous.
pub fn step(model: &Votes, state: &State, n: u8, active: u8, confirmed: u8) -> Option<Step> {
    let names = state.node(n).names;
    let question = (state.store, n, names, active, confirmed);
    memo(&STEPS, question, || {
        let key = state.store.sync()?;
        if key.leader != n {
            return take_key(model, state, n);
        }
        let change = quorum::next_change(&QuorumState {
            voters: set(key.standbys),
            quorum: key.quorum.into(),
            names: set(names.of),
            count: names.count.into(),
            active: set(active),
            confirmed: confirmed.into(),
            wanted: 1,
        })?;
        Some(match change {
            Change::Names { count, names } => Step::Names(Names {
                count: u8::try_from(count).unwrap(),
                of: mask(&names),
            }),
            Change::Key { quorum, voters } => Step::Key(SyncKey {
                leader: n,
                standbys: mask(&voters),
                quorum: u8::try_from(quorum).unwrap(),
            }),
        })
    })
}

fn text(names: Names) -> String {
    let list: Vec<String> = set(names.of).into_iter().collect();
    render_names(&list, names.count.into(), Form::Any)
}

/// A new primary replaces the old leader's name in `/sync` with its own.
fn take_key(model: &Votes, state: &State, n: u8) -> Option<Step> {
    let (s, view) = (member(model, n), view(&state.store));
    let shown = text(state.node(n).names);
    let sample = SqlSample {
        synchronous_standby_names: shown.clone(),
        flush_lsn: Lsn(1),
        ..SqlSample::default()
    };
    let input = SyncInput {
        successor: None,
        barred: &Default::default(),
        peers: &Default::default(),
        now: MonoTime(1),
        me: &s.me,
        view: &view,
        sample: &sample,
        sampled_at: MonoTime(1),
        written: Some(&shown),
        in_flight: &BTreeSet::new(),
        config: &s.cluster,
    };
    match quorum::step_quorum(&input, &mut SyncMemory::default()) {
        SyncStep::WriteKey { standbys, quorum } => Some(Step::Key(SyncKey {
            leader: n,
            standbys: mask_of(standbys.iter().map(String::as_str)),
            quorum: u8::try_from(quorum).unwrap(),
        })),
        SyncStep::SetNames(text) => Some(Step::Names(names_of_text(&text))),
        _ => None,
    }
}

/// The transaction that writes `/sync`.
pub fn write_key(model: &Votes, store: &Store, n: u8, key: SyncKey) -> Sent {
    let (view, s) = (view(store), member(model, n));
    let standbys: Vec<String> = set(key.standbys).into_iter().collect();
    let low = model.is(Mutation::KeyOneLower) && key.quorum > 0;
    let quorum = key.quorum - u8::from(low);
    let txn = transactions::write_sync(&view.sync, &s, &standbys, quorum.into());
    let mut sent = Sent::of(&txn, 0);
    if model.is(Mutation::KeyWithoutLeader) {
        sent = sent.without(At::Leader);
    }
    if model.is(Mutation::KeyWithoutRevision) {
        sent = sent.without(At::Sync);
    }
    sent
}

/// S5: the standbys that the owner of `/sync` waits for overlap with every set of voters that can take over. This also
/// holds for its previous `synchronous_standby_names`.
pub fn overlap(model: &Votes, state: &State) -> bool {
    let Some(key) = state.store.sync() else {
        return true;
    };
    let keeper = state.node(key.leader);
    if model.on || keeper.primary != Some(state.record().epoch) {
        return true;
    }
    let sound = |names: Names| {
        QuorumState {
            voters: set(key.standbys),
            quorum: key.quorum.into(),
            names: set(names.of),
            count: names.count.into(),
            ..QuorumState::default()
        }
        .is_sound()
    };
    sound(keeper.names) && keeper.former.is_none_or(sound)
}

/// The WAL position that this standby publishes when it has disconnected from the leader.
pub fn position(node: &Node, epoch: u8) -> CutOff {
    CutOff {
        epoch,
        wal_epoch: node.wal_epoch,
        timeline: timeline(&node.wal),
        lsn: lsn(&node.wal),
    }
}
