//! Changes of `/sync` and `synchronous_standby_names`: known sequences, every starting state, and concurrent elections.

mod across_sites;
mod steps;

use super::*;
use std::collections::{BTreeSet, HashMap, HashSet};

fn names(list: &str) -> Names {
    list.chars().map(String::from).collect()
}

/// Parses `voters quorum names count active confirmed wanted`. Each standby is one letter, and `-` is the empty set.
fn state(text: &str) -> QuorumState {
    let words: Vec<&str> = text.split_whitespace().collect();
    let set = |i: usize| names(words[i].trim_matches('-'));
    let number = |i: usize| words[i].parse().expect("a number");
    QuorumState {
        voters: set(0),
        quorum: number(1),
        names: set(2),
        count: number(3),
        active: set(4),
        confirmed: number(5),
        wanted: number(6),
    }
}

fn show(change: &Change) -> String {
    let list = |names: &Names| names.iter().cloned().collect::<String>();
    match change {
        Change::Names { count, names } => format!("S{count}({})", list(names)),
        Change::Key { quorum, voters } => format!("K{quorum}({})", list(voters)),
    }
}

/// All changes in a row, as if nothing else happened meanwhile.
fn plan(state: &QuorumState) -> Vec<Change> {
    let mut now = state.clone();
    let mut changes = Vec::new();
    while let Some(change) = next_change(&now) {
        now.apply(&change);
        changes.push(change);
        assert!(changes.len() < 30, "no end from {state:?}: {changes:?}");
    }
    changes
}

fn check(text: &str, expected: &str) {
    let shown: Vec<String> = plan(&state(text)).iter().map(show).collect();
    assert_eq!(shown.join(" "), expected, "{text}");
}

#[test]
fn changes_follow_the_published_vectors() {
    check("- 0 - 0 BC 0 1", "S1(BC)");
    check("- 0 BC 1 BC 1 1", "K1(BC)");
    check("BC 1 BC 1 BCD 2 1", "K2(BCD) S1(BCD)");
    check("BC 1 BC 1 B 1 1", "S1(B) K0(B)");
    check("BC 1 BC 1 - 0 1", "K0() S0()");
    check("BC 1 BC 1 BC 2 2", "S2(BC) K0(BC)");
    check("BC 0 BC 2 BC 2 1", "K1(BC) S1(BC)");
    check("BC 0 BC 2 B 1 2", "K0(B) S1(B)");
    check("BCD 1 BCD 2 BD 2 2", "S2(BD) K0(BD)");
    check("AC 1 AC 1 C 1 1", "S1(C) K0(C)");
    check("BCD 2 BC 1 BCD 2 1", "S1(BCD)");
    check("B 0 C 1 C 1 1", "K0(C)");
}

#[test]
fn removing_a_voter_lowers_the_number_of_standbys_known_to_hold_each_commit() {
    // A commit may be on C alone, and B is not known to have caught up.
    check("BC 1 BC 1 B 0 1", "S1(B)");
    check("BCD 1 BCD 2 B 0 2", "S2(BD) K1(BD) S1(B)");
}

#[test]
fn adding_a_standby_keeps_the_guarantee_without_a_new_confirmation() {
    check("B 0 B 1 BC 0 2", "S2(BC) K1(BC)");
    check("BC 1 BC 1 BCD 0 1", "K2(BCD) S1(BCD)");
}

/// Visits every state with this many nodes, except those that differ only in the names of the nodes.
fn all_states(nodes: usize, mut visit: impl FnMut(QuorumState)) {
    let pool: Vec<String> = "BCDEFG".chars().take(nodes).map(String::from).collect();
    let mut classes = vec![0_u8; nodes];
    loop {
        let within = |bit: u8| -> Names {
            pool.iter()
                .zip(&classes)
                .filter(|(_, c)| **c & bit != 0)
                .map(|(n, _)| n.clone())
                .collect()
        };
        let (voters, listed, active) = (within(1), within(2), within(4));
        let serving = size(&(&listed & &active));
        for quorum in 0..=size(&voters) {
            for count in u32::from(!listed.is_empty())..=size(&listed) {
                for confirmed in 0..=serving {
                    for wanted in 1..=u32::try_from(nodes).expect("few") {
                        visit(QuorumState {
                            voters: voters.clone(),
                            quorum,
                            names: listed.clone(),
                            count,
                            active: active.clone(),
                            confirmed,
                            wanted,
                        });
                    }
                }
            }
        }
        // Advance to the next sorted list of classes. Nodes of one class (in the same sets) are interchangeable.
        let Some(at) = classes.iter().rposition(|c| *c < 7) else {
            return;
        };
        let next = classes[at] + 1;
        classes[at..].fill(next);
    }
}

#[test]
fn every_change_from_every_sound_state_is_sound() {
    for nodes in 1..=5 {
        all_states(nodes, |state| {
            if !state.is_sound() {
                return;
            }
            if let Some(change) = next_change(&state) {
                let mut after = state.clone();
                after.apply(&change);
                assert!(after.is_sound(), "{state:?} {change:?}");
                assert_ne!(after, state, "{change:?} changes nothing");
            }
        });
    }
}

#[test]
fn a_broken_state_is_repaired_by_the_first_change() {
    for nodes in 1..=4 {
        all_states(nodes, |state| {
            if !state.is_sound() {
                let mut after = state.clone();
                after.apply(&next_change(&state).expect("a repair"));
                assert!(after.is_sound(), "{state:?}");
            }
        });
    }
}

#[test]
fn sequences_end_where_they_should_from_every_state() {
    for nodes in 1..=4 {
        all_states(nodes, |state| {
            // Every standby catches up between two changes.
            let mut now = state.clone();
            now.confirmed = size(&(&now.names & &now.active));
            let mut left = 30;
            while let Some(change) = next_change(&now) {
                now.apply(&change);
                now.confirmed = size(&(&now.names & &now.active));
                left -= 1;
                assert_ne!(left, 0, "no end from {state:?}");
            }
            let n = now.wanted.min(size(&now.active));
            assert_eq!(
                (&now.names, &now.voters),
                (&now.active, &now.active),
                "{state:?}"
            );
            assert_eq!(
                (now.count, now.quorum),
                (n, size(&now.active) - n),
                "{state:?}"
            );
            // The sequence must also terminate if no standby catches up.
            plan(&state);
        });
    }
}

/// A model of which commits are on which standby. It checks directly that no acknowledged commit is
/// lost, rather than the quorum arithmetic.
///
/// A commit is represented by the set of standbys that have it. It is acknowledged once it is on
/// any `n` streaming standbys of `S`; in the worst case no other standby gets it. A standby is
/// confirmed once it has all commits from before the last change of `synchronous_standby_names`. A
/// candidate with `q` votes besides its own may take over, so at every moment each acknowledged
/// commit must be on one of those voters.
///
/// A set of nodes is a bit mask, and so is a set of such sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Model {
    voters: u8,
    quorum: u32,
    names: u8,
    count: u32,
    active: u8,
    proved: u8,
    wanted: u32,
    /// The sets of standbys that hold commits from before, and since, the last change of `synchronous_standby_names`.
    before: u8,
    since: u8,
}

const NODES: u8 = 3;

fn members(sets: u8) -> impl Iterator<Item = u8> {
    (0..8).filter(move |set| sets & (1 << set) != 0)
}

/// Drops each set that contains another one, because the smallest sets are the worst case.
fn minimal(sets: u8) -> u8 {
    let covered = |set: u8| members(sets).any(|other| other != set && other & set == other);
    members(sets)
        .filter(|set| !covered(*set))
        .map(|set| 1 << set)
        .sum()
}

/// All commits reach `node`.
fn spread(sets: u8, node: u8) -> u8 {
    minimal(members(sets).fold(0, |all, set| all | 1 << (set | node)))
}

fn letters(mask: u8) -> Names {
    (0..NODES)
        .filter(|i| mask & (1 << i) != 0)
        .map(|i| char::from(b'B' + i).to_string())
        .collect()
}

fn mask(names: &Names) -> u8 {
    names.iter().map(|n| 1 << (n.as_bytes()[0] - b'B')).sum()
}

type Known = HashMap<(u8, u32, u8, u32, u8, u32, u32), Option<Change>>;

impl Model {
    fn safe(&self) -> bool {
        let missing = |holders: u8| (self.voters & !holders).count_ones() <= self.quorum;
        self.voters == 0 || members(self.before | self.since).all(missing)
    }

    fn step(self, known: &mut Known) -> Option<Self> {
        let Self {
            voters,
            quorum,
            names,
            count,
            active,
            wanted,
            ..
        } = self;
        let confirmed = (self.proved & names & active).count_ones();
        let change = known
            .entry((voters, quorum, names, count, active, confirmed, wanted))
            .or_insert_with(|| {
                next_change(&QuorumState {
                    voters: letters(voters),
                    quorum,
                    names: letters(names),
                    count,
                    active: letters(active),
                    confirmed,
                    wanted,
                })
            });
        Some(match change.clone()? {
            Change::Key { quorum, voters } => Self {
                quorum,
                voters: mask(&voters),
                ..self
            },
            Change::Names { count, names } => Self {
                count,
                names: mask(&names),
                proved: 0,
                before: minimal(self.before | self.since),
                since: 0,
                ..self
            },
        })
    }

    /// `node` becomes the primary. From now on its bit means the old primary, which holds everything.
    fn takeover(self, node: u8) -> Option<Self> {
        let votes = self.voters.count_ones() - u32::from(self.voters & node != 0);
        let needed = self.quorum + u32::from(self.voters & node == 0);
        let voters = self.voters | node;
        let count = voters.count_ones().saturating_sub(self.quorum);
        (self.voters != 0 && votes >= needed && count > 0).then(|| Self {
            voters,
            names: voters,
            count,
            active: 0,
            proved: 0,
            before: spread(self.before | self.since, node),
            since: 0,
            ..self
        })
    }

    fn moves(self, known: &mut Known) -> Vec<Self> {
        let mut moves: Vec<Self> = self.step(known).into_iter().collect();
        for holders in 0..1_u8 << NODES {
            let streaming = holders & self.names & self.active == holders;
            if streaming && holders.count_ones() == self.count {
                moves.push(Self {
                    since: minimal(self.since | 1 << holders),
                    ..self
                });
            }
        }
        for node in (0..NODES).map(|i| 1 << i) {
            moves.push(Self {
                active: self.active ^ node,
                ..self
            });
            moves.extend(self.takeover(node));
            if self.active & node != 0 && self.proved & node == 0 {
                let proved = self.proved | node;
                moves.push(Self {
                    proved,
                    before: spread(self.before, node),
                    ..self
                });
            }
        }
        moves.extend((1..=2).map(|wanted| Self { wanted, ..self }));
        moves
    }
}

#[test]
fn no_acknowledged_commit_is_missed_by_an_election() {
    let start = Model {
        voters: 0,
        quorum: 0,
        names: 0,
        count: 0,
        active: 0,
        proved: 0,
        wanted: 1,
        before: 0,
        since: 0,
    };
    let mut known = Known::new();
    let mut seen = HashSet::from([start]);
    let mut open = vec![start];
    let mut quorums = BTreeSet::new();
    while let Some(model) = open.pop() {
        assert!(model.safe(), "{model:?}");
        if model.voters != 0 {
            quorums.insert(model.quorum);
        }
        for next in model.moves(&mut known) {
            if seen.insert(next) {
                open.push(next);
            }
        }
    }
    assert!(
        quorums.contains(&0) && quorums.contains(&1),
        "the model must hold elections"
    );
    assert!(seen.len() > 10_000, "{} states", seen.len());
}
