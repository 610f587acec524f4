//! Two clusters compete for one repository, without any server: the real rounds and the real gate are interrupted after
//! each step. `trial.rs` has the rules that must hold, with their documented exceptions.

mod trial;
mod world;

use garden_backup::ownership::gate::{self, Doubt, Offer, Verdict};
use garden_backup::ownership::{Change, Facts, Step, Task, next};
use trial::{Checked, Event, MEMBERS, Start, Trial};
use world::Rules;

const STARTS: [Start; 4] = [Start::Empty, Start::Sites, Start::Copy, Start::Unrecorded];

/// A part of a story.
#[derive(Clone, Copy, Debug)]
enum Scene {
    /// The leader of this cluster runs a round to its end.
    Lead(usize),
    /// So does this member.
    Round(usize, usize),
    /// The primary of this cluster finishes a segment, and offers its oldest file.
    Archive(usize),
    Just(Event),
}

fn take_over(c: usize) -> [Scene; 5] {
    let (ask, other) = (Scene::Just(Event::Ask(c)), Scene::Archive(1 - c));
    [other, ask, Scene::Lead(c), other, Scene::Archive(c)]
}

fn swap(c: usize) -> [Scene; 5] {
    let [write, swap] = [Event::Write(1 - c), Event::Swap(c)].map(Scene::Just);
    [
        write,
        swap,
        Scene::Lead(c),
        Scene::Archive(c),
        Scene::Lead(1 - c),
    ]
}

fn promote(c: usize) -> [Scene; 5] {
    let [write, promote] = [Event::Write(1 - c), Event::Promote(c)].map(Scene::Just);
    let archive = Scene::Archive(c);
    [write, promote, archive, Scene::Lead(c), archive]
}

/// What operators do, with the cluster that writes in the end.
fn stories() -> Vec<(Start, Vec<Scene>, usize)> {
    use Event::{Ask, Demote, Failover};
    use Scene::{Archive, Just, Lead, Round};
    let both = [
        Lead(0),
        Archive(0),
        Lead(1),
        Archive(1),
        Round(0, 1),
        Round(1, 1),
    ];
    let failover = [Just(Failover(0, 1)), Archive(0), Lead(0), Archive(0)];
    vec![
        (Start::Empty, [&both[..], &failover].concat(), 0),
        (
            Start::Unrecorded,
            [&[Round(1, 1), Lead(1)], &both[..]].concat(),
            0,
        ),
        (
            Start::Unrecorded,
            [&[Lead(1), Archive(1), Just(Ask(1)), Lead(1)], &both[..]].concat(),
            1,
        ),
        (Start::Copy, [&both[..], &take_over(1), &both].concat(), 1),
        (
            Start::Copy,
            [&take_over(1)[..], &both, &take_over(0)].concat(),
            0,
        ),
        (
            Start::Sites,
            [&promote(1)[..], &both, &take_over(1)].concat(),
            1,
        ),
        (
            Start::Sites,
            [&promote(1)[..], &[Just(Demote(1))], &both].concat(),
            0,
        ),
        (Start::Sites, [&swap(1)[..], &both, &swap(0)].concat(), 0),
        (
            Start::Sites,
            [&swap(1)[..], &promote(0), &take_over(0)].concat(),
            0,
        ),
    ]
}

/// What can happen between any two steps. The scenes of a fault are not interrupted.
fn faults() -> Vec<Vec<Scene>> {
    use Event::{Ask, Failover, Initialize, Interrupt, LoseKeys, Mount, Wait};
    use Scene::{Archive, Just, Lead, Round};
    let mut all = vec![vec![Just(Wait(10_000)), Archive(0), Archive(1)]];
    for c in 0..2 {
        let stop = Vec::from_iter((0..MEMBERS).map(|m| Just(Interrupt(c, m))));
        let (lose, run) = (
            [Just(LoseKeys(c)), Just(Initialize(c))],
            [Archive(c), Lead(c), Archive(c)],
        );
        all.extend([stop.clone(), [&stop[..], &run].concat(), lose.to_vec()]);
        all.push(vec![Just(LoseKeys(c)), Round(c, 2), Just(Initialize(c))]);
        all.push(vec![Just(Ask(c)), Lead(c), Archive(0), Archive(1)]);
        all.push([&[Just(Mount(c, 0, false))], &run[..]].concat());
        for m in 1..MEMBERS {
            let failover = [&[Just(Failover(c, m))], &run[..]].concat();
            all.push([&lose[..], &failover].concat());
            all.push([&[Just(Mount(c, m, false))], &failover[..]].concat());
            all.push(failover);
        }
    }
    all
}

/// Plays the scenes, and calls `between` after each step.
fn play(
    trial: &mut Trial,
    scenes: &[Scene],
    between: &mut dyn FnMut(&mut Trial) -> Checked,
) -> Checked {
    for scene in scenes {
        match *scene {
            Scene::Just(event) => trial.apply(event)?,
            Scene::Lead(c) => {
                let leader = Scene::Round(c, trial.clusters[c].leader);
                play(trial, &[leader], between)?;
            }
            Scene::Round(c, m) => {
                while trial.step(c, m)?.is_none() {
                    between(trial)?;
                    if trial.clusters[c].members[m].round.is_none() {
                        break;
                    }
                }
            }
            Scene::Archive(c) => {
                trial.apply(Event::Write(c))?;
                let m = trial.clusters[c].leader;
                while !trial.clusters[c].members[m].ready.is_empty() && trial.gate(c, m)?.is_none()
                {
                    between(trial)?;
                }
            }
        }
        between(trial)?;
    }
    Ok(())
}

fn is_long() -> bool {
    std::env::var_os("GARDEN_LONG").is_some()
}

/// Plays each story with each fault after each step. Returns the number of runs.
///
/// Except in the long tests, only the interruptions come after each step, and the other faults take turns.
fn every_interruption(rules: Rules) -> Result<usize, String> {
    let mut runs = 0;
    for (number, (start, scenes, _)) in stories().into_iter().enumerate() {
        for (index, fault) in faults().into_iter().enumerate() {
            let is_interruption = matches!(fault.last(), Some(Scene::Just(Event::Interrupt(..))));
            let stride = if is_long() || is_interruption { 1 } else { 12 };
            for at in (1 + index % stride..).step_by(stride) {
                let (mut trial, mut steps) = (Trial::new(start, rules), 0);
                let played = play(&mut trial, &scenes, &mut |trial| {
                    steps += 1;
                    match steps == at {
                        true => play(trial, &fault, &mut |_| Ok(())),
                        false => Ok(()),
                    }
                });
                let settled = played.and_then(|()| trial.settle());
                settled.map_err(|broken| {
                    format!("{broken}: story {number}, {fault:?} after step {at}")
                })?;
                runs += 1;
                if at >= steps {
                    break;
                }
            }
        }
    }
    Ok(runs)
}

fn random_event(random: &mut fastrand::Rng, trial: &Trial) -> Event {
    let c = random.usize(..2);
    let any = random.usize(..MEMBERS);
    let m = if random.bool() {
        trial.clusters[c].leader
    } else {
        any
    };
    match random.u32(..100) {
        0..45 => Event::Step(c, m),
        45..60 => Event::Gate(c, m),
        60..67 => Event::Write(c),
        67..71 => Event::Wait(random.i64(..6000).max(0)),
        71..76 => Event::Interrupt(c, m),
        76..80 => Event::Ask(c),
        80..82 => Event::Failover(c, any),
        82..84 => Event::LoseKeys(c),
        84..89 => Event::Initialize(c),
        89..94 => Event::Mount(c, m, random.u32(..6) > 0),
        94..96 => Event::Demote(c),
        96..98 => Event::Promote(c),
        _ => Event::Swap(c),
    }
}

/// Counts in `complete` whether the archive had to be complete in the end.
fn random_run(seed: u64, complete: &mut u64) -> Checked {
    let mut random = fastrand::Rng::with_seed(seed);
    let (start, mut events) = (STARTS[random.usize(..STARTS.len())], Vec::new());
    let mut trial = Trial::new(start, Rules::REAL);
    let result = (0..random.usize(10..120)).try_for_each(|_| {
        let event = random_event(&mut random, &trial);
        let times = match event {
            Event::Step(..) | Event::Gate(..) => random.usize(1..16),
            _ => 1,
        };
        events.push((event, times));
        (0..times).try_for_each(|_| trial.apply(event))
    });
    let Err(broken) = result
        .and_then(|()| trial.settle())
        .inspect(|is_whole| *complete += u64::from(*is_whole))
    else {
        return Ok(());
    };
    // Leaves out each event without which the run fails all the same.
    for index in (0..events.len()).rev() {
        let mut fewer = events.clone();
        fewer.remove(index);
        let mut trial = Trial::new(start, Rules::REAL);
        let mut single = fewer
            .iter()
            .flat_map(|(event, times)| std::iter::repeat_n(*event, *times));
        let result = single.try_for_each(|event| trial.apply(event));
        if result
            .and_then(|()| trial.settle())
            .is_err_and(|it| it == broken)
        {
            events = fewer;
        }
    }
    Err(format!("{broken}: seed {seed}, {start:?}, {events:?}"))
}

#[test]
fn each_story_ends_with_the_expected_writer_and_a_complete_archive() {
    for (number, (start, scenes, writer)) in stories().into_iter().enumerate() {
        let mut trial = Trial::new(start, Rules::REAL);
        let played = play(&mut trial, &scenes, &mut |_| Ok(()));
        // In this story, the writer has discarded WAL between two take-overs.
        let is_complete = number != 4;
        assert_eq!(
            played.and_then(|()| trial.settle()),
            Ok(is_complete),
            "story {number}"
        );
        assert_eq!(trial.holder(), Some(writer), "story {number}");
        let mut needed = trial.clusters[writer].wal.keys();
        let has_all = needed.all(|name| trial.share.files.contains_key(name));
        assert_eq!(has_all, is_complete, "story {number}");
    }
}

#[test]
fn no_fault_after_any_step_admits_a_second_writer_or_costs_wal() {
    let runs = every_interruption(Rules::REAL).unwrap_or_else(|broken| panic!("{broken}"));
    println!("{runs} runs");
}

#[test]
fn no_random_sequence_of_faults_does() {
    let runs = if is_long() { 50_000 } else { 2000 };
    let mut complete = 0;
    let broken = (0..runs).filter_map(|seed| random_run(seed, &mut complete).err());
    let broken = Vec::from_iter(broken.take(8));
    assert!(broken.is_empty(), "{broken:#?}");
    assert!(
        complete * 10 > runs,
        "the exceptions excuse all but {complete} runs"
    );
    println!("{complete} of {runs} runs had to end with a complete archive");
}

#[test]
fn a_copy_does_not_take_a_directory_that_is_briefly_unmounted_for_an_empty_archive() {
    for before in 6..8 {
        let mut trial = Trial::new(Start::Unrecorded, Rules::REAL);
        let steps = |count| vec![Event::Step(1, 0); count];
        let events = [steps(before), vec![Event::Mount(1, 0, false)], steps(3)].concat();
        let played = events.into_iter().try_for_each(|event| trial.apply(event));
        played
            .and_then(|()| trial.settle())
            .expect("no rule is broken");
        assert_eq!(trial.holder(), Some(0));
    }
}

fn is_found(rules: Rules, expected: &str) {
    let broken = every_interruption(rules).expect_err("the mistake is found");
    assert!(broken.contains(expected), "{broken}");
}

#[test]
fn a_take_over_that_does_not_wait_is_found() {
    let round = |facts: &Facts| match next(facts) {
        Step::Change(Change::AwaitPermits) => Step::Change(Change::WakeArchiver),
        step => step,
    };
    is_found(
        Rules {
            round,
            ..Rules::REAL
        },
        "a second writer",
    );
}

#[test]
fn a_leader_that_takes_over_whenever_etcd_has_no_claim_is_found() {
    let round = |facts: &Facts| {
        let is_lost = facts.keys.as_ref().is_some_and(|keys| keys.claim.is_none());
        let task = match facts.task {
            Task::Lead if is_lost => Task::TakeOver,
            task => task,
        };
        next(&Facts {
            task,
            ..facts.clone()
        })
    };
    is_found(
        Rules {
            round,
            ..Rules::REAL
        },
        "a cluster became the writer unasked",
    );
}

#[test]
fn a_gate_that_takes_an_unmounted_directory_for_another_clusters_is_found() {
    let gate = |offer: &Offer| match gate::next(offer) {
        gate::Step::Done(Verdict::Keep(Doubt::Elsewhere)) => gate::Step::Done(Verdict::Discard),
        step => step,
    };
    is_found(
        Rules {
            gate,
            ..Rules::REAL
        },
        "WAL was discarded",
    );
}
