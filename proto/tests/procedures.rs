//! Explores every order of `--to`, `--back`, `--finish`, interruptions, failed requests, failovers and a lost member.
//!
//! The choice of the work, the changes of `/procedure`, the permissions and the advice are the product's. [`script`]
//! repeats the order of the requests that `gardenctl` sends for each work.

use garden_proto::ids::{Epoch, MemberName, SystemId};
use garden_proto::procedure::{
    Command, Event, Facts, Goal, Procedure, Stage, Step, Work, advice, next,
};
use garden_proto::time::WallTime;
use garden_proto::wal::Timeline;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const NAMES: [&str; 3] = ["a", "b", "c"];

#[derive(Clone, Copy, Debug, Default)]
struct Member {
    has_old: bool,
    has_new: bool,
    uses_new: bool,
    is_parked: bool,
    is_lost: bool,
}

impl Member {
    fn has(self, new: bool) -> bool {
        if new { self.has_new } else { self.has_old }
    }

    fn could_lead(self) -> bool {
        !self.is_lost && !self.is_parked && self.has(self.uses_new)
    }
}

#[derive(Clone, Debug)]
struct World {
    procedure: Procedure,
    members: [Member; 3],
    /// The owner of the lease record, and whether it has taken the lock since the first commit.
    owner: usize,
    has_led_since: bool,
    new_is_committed: bool,
    is_closed: bool,
}

enum Act {
    Ask(usize, Step),
    /// Waits until the member leads or streams.
    Await(usize),
    Require(bool),
    Record(Event),
    Close,
}

fn name(member: usize) -> MemberName {
    NAMES[member].into()
}

fn index(of: &MemberName) -> usize {
    (0..3)
        .find(|member| name(*member) == *of)
        .expect("a member")
}

/// The requests and writes of a work, in their order.
fn script(world: &World, work: &Work) -> Vec<Act> {
    use Act::{Ask, Await, Close, Record, Require};
    let procedure = &world.procedure;
    let upgrades = procedure.goal.is_upgrade();
    let origin = index(&procedure.origin);
    let present: Vec<usize> = (0..3).filter(|n| !world.members[*n].is_lost).collect();
    let beginning_with = |first| {
        let mut all = present.clone();
        all.sort_by_key(|n| *n != first);
        all.into_iter()
    };
    let all = |step| beginning_with(world.owner).map(move |n| Ask(n, step));
    let switch = if procedure.back || procedure.stage == Stage::Undo {
        Step::SwitchBack
    } else {
        Step::Switch
    };
    let join = |first| {
        beginning_with(first).flat_map(move |n| [Ask(n, switch), Ask(n, Step::Unpark), Await(n)])
    };
    match work.clone() {
        Work::Record(event) => vec![Record(event)],
        Work::Prepare => {
            let origin = if upgrades { world.owner } else { origin };
            vec![
                Record(Event::OriginFound(name(origin))),
                Ask(origin, Step::Create),
                Record(Event::Stopping(Value::Null)),
            ]
        }
        Work::Stop => all(Step::Park)
            .chain(convert_and_commit(&present, origin, upgrades))
            .collect(),
        Work::Undo => join(world.owner).chain([Record(Event::Undone)]).collect(),
        Work::Start => {
            let leader = index(&procedure.leader);
            let leads = Require(present.contains(&leader) || world.facts().has_primary);
            [leads]
                .into_iter()
                .chain(join(leader))
                .chain([Record(Event::Started)])
                .collect()
        }
        Work::Join => join(world.owner).collect(),
        Work::Turn => vec![Record(Event::Stopping(Value::Null))],
        Work::StopBack(reserve) => {
            let replaced = Some((SystemId(2), world.facts().last_leader(procedure)));
            all(Step::Park)
                .chain([Record(Event::CommittedBack {
                    reserve,
                    used: Timeline(1),
                    replaced,
                })])
                .collect()
        }
        Work::RevokeBack(_, leader) => {
            let waits = |n: &usize| world.members[*n].is_parked;
            vec![
                Require(present.iter().all(waits)),
                Record(Event::NewDataKept(leader)),
            ]
        }
        Work::Release => join(world.owner)
            .chain([Record(Event::Finishing)])
            .collect(),
        Work::End => all(Step::End).chain([Close]).collect(),
    }
}

fn convert_and_commit(present: &[usize], origin: usize, upgrades: bool) -> Vec<Act> {
    let reserves = present.iter().filter(|n| !upgrades || **n != origin);
    let found = Event::ReservesFound(Epoch(1), reserves.map(|n| name(*n)).collect());
    let mut acts = vec![Act::Record(found), Act::Ask(origin, Step::Convert)];
    acts.extend(upgrades.then_some(Act::Ask(origin, Step::Switch)));
    acts.push(Act::Record(Event::Committed(WallTime(0))));
    acts
}

impl World {
    /// A procedure as version 0.3.0 has stored it.
    fn new(goal: Goal) -> Self {
        let stored = json!({"id": 1, "run": 1, "goal": goal, "stage": "prepare", "back": false, "members": {}, "origin": "a",
            "leader": "a", "eligible": NAMES, "reserves": [], "system": SystemId(1), "poolers": null});
        Self {
            procedure: serde_json::from_value(stored).expect("a procedure"),
            members: [Member {
                has_old: true,
                ..Member::default()
            }; 3],
            owner: 0,
            has_led_since: false,
            new_is_committed: false,
            is_closed: false,
        }
    }

    fn facts(&self) -> Facts {
        let those = |test: fn(Member) -> bool| {
            (0..3)
                .filter(|n| test(self.members[*n]))
                .map(name)
                .collect()
        };
        Facts {
            without: those(|member| member.is_lost),
            lack_old: those(|member| !member.has_old),
            has_primary: self.members[self.owner].could_lead(),
            record: Some((name(self.owner), Epoch(1 + u64::from(self.has_led_since)))),
        }
    }

    /// Any member with data may win, because etcd cannot tell restored data from the old.
    fn elect(&mut self) {
        let winner = [self.owner, 0, 1, 2]
            .into_iter()
            .find(|n| self.members[*n].could_lead());
        if let Some(winner) = winner {
            self.owner = winner;
            self.has_led_since = self.procedure.committed.is_some();
        }
    }

    /// Returns whether the act has succeeded.
    fn act(&mut self, act: Act) -> bool {
        match act {
            Act::Ask(member, step) => return self.step(member, step),
            Act::Require(holds) => return holds,
            Act::Await(member) => {
                self.elect();
                if !self.facts().has_primary {
                    return false;
                }
                let member = &mut self.members[member];
                *(if member.uses_new {
                    &mut member.has_new
                } else {
                    &mut member.has_old
                }) = true;
            }
            Act::Record(event) => {
                match event {
                    Event::Committed(_) | Event::NewDataKept(_) => self.new_is_committed = true,
                    Event::CommittedBack { .. } => self.new_is_committed = false,
                    _ => {}
                }
                self.procedure = self.procedure.clone().after(event);
            }
            Act::Close => self.is_closed = true,
        }
        true
    }

    fn step(&mut self, n: usize, step: Step) -> bool {
        assert!(
            self.procedure.allows(step, &name(n)),
            "{step:?} is not allowed in {self:?}"
        );
        let is_linked = self.procedure.goal.is_upgrade() && self.procedure.origin == name(n);
        let member = &mut self.members[n];
        match step {
            _ if member.is_lost => return false,
            Step::Park | Step::Unpark => member.is_parked = step == Step::Park,
            Step::Convert => member.has_new = true,
            Step::Switch | Step::SwitchBack if !member.is_parked => {
                return member.uses_new == (step == Step::Switch);
            }
            Step::Switch | Step::SwitchBack => {
                member.uses_new = step == Step::Switch;
                member.has_old &= !(is_linked && self.procedure.stage == Stage::Start);
            }
            Step::End if member.is_parked => return false,
            Step::End => {
                member.has_old &= !member.uses_new;
                member.has_new &= member.uses_new;
                assert!(
                    member.has(self.new_is_committed),
                    "the member's last copy is removed in {self:?}"
                );
            }
            _ => {}
        }
        true
    }

    /// Runs a command. Returns each state in which an interruption can leave it, and last the one in which it ends.
    fn run(mut self, command: Command) -> Vec<Self> {
        let mut states = vec![self.clone()];
        while let (false, Ok(work)) = (
            self.is_closed,
            next(&self.procedure, command, &self.facts()),
        ) {
            assert!(states.len() < 200, "{command:?} does not end: {self:?}");
            for act in script(&self, &work) {
                if !self.act(act) {
                    return states;
                }
                states.push(self.clone());
            }
            if work == Work::Join {
                break;
            }
        }
        states
    }

    fn successors(&self) -> Vec<Self> {
        let commands = [
            Command::To(self.procedure.goal),
            Command::Back,
            Command::Finish,
        ];
        let mut states: Vec<Self> = commands
            .into_iter()
            .flat_map(|command| self.clone().run(command))
            .collect();
        let mut changed = |change: &dyn Fn(&mut Self)| {
            let mut world = self.clone();
            change(&mut world);
            states.push(world);
        };
        changed(&Self::elect);
        if self.procedure.stage == Stage::Stop && !self.procedure.back {
            // A request has failed, or only its response was lost.
            changed(&|world| world.procedure = world.procedure.clone().after(Event::Cancelled));
        }
        for n in 0..3 {
            if self.facts().without.len() < 2 {
                changed(&|world| world.members[n].is_lost = true);
            }
        }
        states
    }

    /// Whether the advised commands lead to the end.
    fn can_end(mut self, advise: Adviser, commands_left: u32) -> bool {
        self.elect();
        let leads_there = |command| {
            let is_accepted = next(&self.procedure, command, &self.facts()).is_ok();
            is_accepted
                && self
                    .clone()
                    .run(command)
                    .pop()
                    .is_some_and(|end| end.can_end(advise, commands_left - 1))
        };
        self.is_closed
            || (commands_left > 0
                && advise(&self.procedure, &self.facts())
                    .into_iter()
                    .any(leads_there))
    }
}

type Adviser = fn(&Procedure, &Facts) -> Vec<Command>;

/// Checks safety in all states, and returns those from which the advice does not lead to the end.
fn dead_ends(goal: Goal, advise: Adviser) -> Vec<World> {
    let mut seen = BTreeMap::new();
    let mut open = vec![World::new(goal)];
    while let Some(world) = open.pop() {
        if seen.insert(format!("{world:?}"), world.clone()).is_some() || world.is_closed {
            continue;
        }
        let mut running = world.members.iter().filter(|member| member.could_lead());
        assert!(
            running.all(|member| member.uses_new == world.new_is_committed),
            "the other data could lead in {world:?}"
        );
        open.extend(world.successors());
    }
    let stages: BTreeSet<_> = seen
        .values()
        .map(|world| (world.procedure.stage as u8, world.procedure.back))
        .collect();
    assert_eq!(stages.len(), 10, "some stages were not reached");
    println!("{goal:?}: {} states", seen.len());
    // With two members lost, there may be no complete copy. The advice must then still find a way if there is one.
    let any: Adviser =
        |procedure, _| vec![Command::Finish, Command::Back, Command::To(procedure.goal)];
    let must_end = |world: &World| world.facts().without.len() < 2 || world.clone().can_end(any, 3);
    seen.into_values()
        .filter(|world| !world.clone().can_end(advise, 3) && must_end(world))
        .collect()
}

#[test]
fn no_order_of_commands_and_faults_is_unsafe_or_stuck() {
    for goal in [Goal::Upgrade(18), Goal::Restore(0)] {
        let stuck = dead_ends(goal, advice);
        assert!(
            stuck.is_empty(),
            "{} states, such as {:?}",
            stuck.len(),
            stuck.first()
        );
    }
}

#[test]
fn circular_advice_is_found() {
    let only_back: Adviser = |procedure, facts| match procedure.stage {
        Stage::Stop | Stage::Start if procedure.back => vec![Command::Back],
        _ => advice(procedure, facts),
    };
    assert!(!dead_ends(Goal::Upgrade(18), only_back).is_empty());
}
