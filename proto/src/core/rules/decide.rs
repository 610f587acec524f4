//! The decision. Rules in order; the first that applies gives the reason.
//!
//! The order is Patroni's, preceded by [`fence`], so that no branch has to consider a primary without the lock.
//! Each branch has a module: [`super::empty`] (no data), [`super::down`] (PostgreSQL is not running), [`super::lead`]
//! (we lead), [`super::race`] (no leader) and [`super::follow`] (another member leads). [`super::housekeeping`] runs in
//! every decision and maintains etcd keys and slots.

use super::context::Context;
use super::lead::{promotion, recovered};
use super::steps::{archive, by_hand, configure, expiry, heirs, older_data, remember, withdraw};
use super::steps::{
    claim, doubt, epochs, fence, outdated, reads, release, senders, stalls, standing, stop,
    upstream,
};
use super::{
    auto_reinit, down, empty, finished, follow, give_way, handover, health, hold, housekeeping,
    inherit, lead, lease_goal, preparation, race, rejoin, requests, reverted, shutdown,
};
use crate::config::Settings;
use crate::core::decision::{Action, Decision, LeaseGoal, LogLevel, Standing};
use crate::core::judge::offline;
use crate::core::judge::old_store::{Elsewhere, lives_elsewhere};
use crate::core::judge::senders::attributed;
use crate::core::judge::tenure::{Lock, Unknown};
use crate::core::reason::Reason;
use crate::core::seen::{
    DataDir, Job, Memory, Observation, Phase, Process, RunningJob, Sql, StopReason, Upstream,
};
use crate::dcs::PgRole;
use std::borrow::Cow;
use std::time::Duration;

/// Decides. Equal inputs give equal outputs; nothing else is read.
pub fn decide(o: &Observation, memory: &Memory, s: &Settings) -> (Decision, Memory) {
    let from_disk = offline::observation(o, memory, s);
    let o = from_disk.as_ref().unwrap_or(o);
    let view = o.dcs.view.as_ref();
    let attributed = attributed(&o.postgres, view, &memory.senders, &s.cluster);
    let attributed = attributed.map(|postgres| Observation {
        postgres,
        ..o.clone()
    });
    let mut cx = Context::new(attributed.as_ref().unwrap_or(o), memory, s);
    // A result can change the role, and the knowledge of a fork or a divergence. All later phases read these.
    note_results(&mut cx);
    // No rule may trust etcd or the data directory before both were checked for a return to an older state.
    note_history(&mut cx);
    note_health(&mut cx);
    note_leadership(&mut cx);
    // An expired request is refused before a rule can begin to serve it. Its age depends on the leader race.
    refuse_expired_request(&mut cx);
    let reason = judge(&mut cx);
    let reason = auto_reinit::consider(&mut cx, reason);
    // Only one task of each kind can be ordered, so the rules come before the routine work.
    close_requests(&mut cx, &reason);
    maintain(&mut cx);
    conclude(cx, reason)
}

/// Notes what has begun or ended since the last decision: a pause, an outage of etcd, a job, a request.
fn note_results(cx: &mut Context) {
    cx.memory.began.get_or_insert(cx.seen.now);
    if cx.paused() || cx.memory.was_paused {
        cx.memory.paused_at = Some(cx.seen.now);
    }
    cx.memory.was_paused = cx.paused();
    doubt::note_outage(cx);
    finished::take_note(cx);
    // After `finished`, so that a request whose job has just ended is no longer pending.
    requests::take_note(cx);
    hold::note_result(cx);
    claim::note_request(cx);
}

/// Compares etcd and the local data with what this member has seen before (guarantees S3, S4, S23).
fn note_history(cx: &mut Context) {
    epochs::note_epoch(cx);
    outdated::take_note(cx);
    by_hand::take_note(cx);
    // After `by_hand`, because a promotion by hand can repeat the number of a timeline, which looks like a fork.
    older_data::take_note(cx);
    claim::note_listing(cx);
}

/// Notes the stalls and failures of this member, and forgets a planned stop that is no longer wanted.
fn note_health(cx: &mut Context) {
    stalls::take_note(cx);
    health::take_note(cx);
    preparation::take_note(cx);
    // After `health`, which notes when PostgreSQL last accepted sessions. That time shows whether a crash is new.
    give_way::take_note(cx);
}

/// Follows a change of leader: the race, the promotion, and what they mean for our WAL.
fn note_leadership(cx: &mut Context) {
    let record = cx.view().and_then(|view| view.record.as_ref());
    let record = record.map(|entry| entry.modified);
    cx.memory.race.look(cx.lock == Lock::Free, record);
    recovered::unready_while_recovering(cx);
    // Before `heirs` and `upstream`, which assume that a server with a pending promotion may have written WAL.
    promotion::watch(cx);
    heirs::take_note(cx);
    upstream::take_note(cx);
    archive::take_note(cx);
}

fn refuse_expired_request(cx: &mut Context) {
    if let Some((request, why)) = expiry::expired(cx) {
        let is_new = !handover::is_refused(cx, request);
        let refusal = handover::refuse(cx, request, why);
        if is_new {
            cx.log(LogLevel::Warning, refusal.to_string());
        }
    }
}

/// Ends what no rule has taken up in this decision: a pause of the poolers, and requests that have waited too long.
fn close_requests(cx: &mut Context, reason: &Reason) {
    hold::watch(cx);
    requests::refuse_what_waits(cx, reason);
    handover::refuse_what_waits(cx);
}

/// Does the routine work, whichever rule has applied. Callbacks and the member key show the role that the rule has set.
fn maintain(cx: &mut Context) {
    greet(cx);
    follow::do_not_connect_for_ever(cx);
    doubt::watch_leader(cx);
    follow::watch_arrivals(cx);
    reads::take_note(cx);
    senders::verify(cx);
    housekeeping::housekeeping(cx);
    housekeeping::forget_what_is_over(cx);
}

/// Chooses the leases to renew and the state to publish. This is last, because a rule may have given up the leadership.
fn conclude(mut cx: Context, reason: Reason) -> (Decision, Memory) {
    let goal = lease_goal::lease_goal(&mut cx);
    // Setting the leases to renew is cheap, so it is the first action of every decision.
    cx.actions.insert(0, Action::Lease(goal.clone()));
    cx.memory.last_rule = Cow::Borrowed(reason.rule());
    let standing = published(&mut cx, goal);
    let decision = Decision {
        reason,
        actions: cx.actions,
        wake_at: cx.wake_at,
        probe_every: cx.probe_every,
        standing,
    };
    (decision, cx.memory)
}

fn published(cx: &mut Context, goal: LeaseGoal) -> Standing {
    Standing {
        state: standing::state(cx),
        role: standing::role(cx),
        leader_until: standing::leader_until(cx),
        lease_until: cx.tenure().map(|tenure| tenure.deadline),
        writable: standing::writable(cx),
        unready: cx.unready.clone().or_else(|| promotion::unready(cx)),
        failsafe_active: standing::failsafe_active(cx),
        epoch: epochs::highest_epoch(cx),
        leaders_timeline: standing::leaders_timeline(cx),
        archive_off: cx.archive_off,
        unfit_for_reads: reads::is_unfit(cx),
        etcd_outdated: cx.memory.etcd.is_outdated(),
        by_hand: by_hand::applies(cx),
        forked: older_data::is_forked(cx),
        remember: remember::to_store(cx),
        goal,
    }
}

/// Runs `on_start` for a server that was already running when the agent started, that a bootstrap has created, or whose
/// start has outlasted its job. A primary is announced only once etcd names it, because scripts look the leader up.
fn greet(cx: &mut Context) {
    let is_named =
        !cx.memory.bootstrap.is_made() && !matches!(cx.lock, Lock::Free | Lock::Other(_));
    let role = cx.memory.role.known().filter(|role| match role {
        PgRole::Uninitialized => false,
        PgRole::Primary => is_named,
        _ => true,
    });
    let ours =
        cx.memory.server.callback_called() || cx.seen.job.is_some() || cx.open_sample().is_none();
    if let Some(role) = role.filter(|_| !ours) {
        cx.callback("on_start", role);
    }
}

fn judge(cx: &mut Context) -> Reason {
    if cx.seen.postgres.process == Process::Gone || cx.sample().is_some_and(|s| s.in_recovery) {
        // What we know about synchronous standbys is valid only while the primary keeps running.
        cx.memory.sync.primary_gone();
    }
    if cx.memory.bootstrap.failure().is_some() {
        return empty::end_after_failure(cx);
    }
    if let Some(reason) = first_look(cx).or_else(|| fence::decide(cx)) {
        return reason;
    }
    if cx.seen.requests.shutdown {
        return shutdown::shutdown(cx);
    }
    if cx.memory.stepping_down.is_some() {
        return release::step_down(cx);
    }
    if cx.seen.job.is_none()
        && cx
            .seen
            .finished
            .as_ref()
            .is_some_and(|job| cx.seen.postgres.sql_at < job.at)
    {
        // On a slow disk the result of a job can arrive before a sample that shows its effects.
        cx.probe(Duration::from_millis(100));
        return Reason::NotLookedYet;
    }
    if let Some(reason) = give_way::decide(cx) {
        return reason;
    }
    if cx.seen.job.is_some() {
        return during_job(cx);
    }
    if let Some(reason) = handover::after_kill(cx)
        .or_else(|| health::hand_over_without_disk(cx))
        .or_else(|| withdraw::without_its_disk(cx))
    {
        return reason;
    }
    by_local_state(cx)
}

/// Chooses the branch for the state of the data directory and of PostgreSQL, while no job runs.
fn by_local_state(cx: &mut Context) -> Reason {
    match &cx.seen.postgres.data_dir {
        DataDir::Unknown => return Reason::NotLookedYet,
        DataDir::Empty => return empty::decide(cx),
        DataDir::Unreadable(why) => return empty::unreadable(cx, why.clone()),
        dir if cx.memory.bootstrap.is_made() && dir.never_presented() => {
            return empty::finish_bootstrap(cx);
        }
        DataDir::Unfinished(why) => return empty::unfinished(cx, why.to_string()),
        DataDir::Initialised => {}
    }
    if cx.memory.bootstrap.is_made() {
        return empty::finish_bootstrap(cx);
    }
    if let Some(reason) = foreign_system(cx).or_else(|| reverted::decide(cx)) {
        return reason;
    }
    if cx.lock == Lock::Inherited {
        return inherit::inherit(cx);
    }
    match cx.seen.postgres.process {
        Process::Unknown => Reason::NotLookedYet,
        Process::Orphans => {
            // Guarantee S10: nothing is released or started while a child of the old postmaster may
            // still commit. The guardian is killing these processes.
            cx.wake_in(Duration::from_millis(50));
            health::give_up_for_orphans(cx);
            Reason::Orphans
        }
        Process::Gone => down::decide(cx),
        Process::Alive { .. } => {
            let reason = running(cx);
            configure::changed_settings(cx);
            reason
        }
    }
}

fn first_look(cx: &mut Context) -> Option<Reason> {
    if cx.lock == Lock::Unknown(Unknown::NeverRead) && !cx.seen.requests.shutdown {
        return Some(Reason::EtcdNeverRead);
    }
    if cx.lock == Lock::Unknown(Unknown::RecordGarbled) && !cx.alive() && !cx.seen.requests.shutdown
    {
        return Some(Reason::RecordGarbled);
    }
    if cx.lock == Lock::Free
        && !cx.seen.requests.shutdown
        && let Some(view) = cx.view()
        && let Some(elsewhere) = lives_elsewhere(&cx.seen.dcs.old_store, view, &cx.settings.me)
    {
        // The v2 store is read in the background, so check again soon.
        cx.wake_in(Duration::from_millis(200));
        return Some(match elsewhere {
            Elsewhere::Unread => Reason::OldStoreUnread,
            Elsewhere::Lives { leader } => Reason::LivesInOldStore {
                leader: leader.map_or_else(|| String::from("nobody"), |leader| leader.to_string()),
            },
        });
    }
    if !cx.seen.guardian.alive && !cx.seen.requests.shutdown {
        // Without the guardian process, nothing would kill PostgreSQL when the lease expires. Stop
        // renewing the lease, so that another member can lead.
        cx.keep_leading = false;
        return Some(Reason::GuardianLost);
    }
    None
}

/// Lets the running job continue, or cancels it if the situation has changed.
fn during_job(cx: &mut Context) -> Reason {
    let Some(job) = &cx.seen.job else {
        return Reason::NotLookedYet;
    };
    let running = Reason::JobRunning {
        job: job.job.label(),
        phase: job.phase.to_string(),
    };
    if matches!(job.job, Job::Reinitialize { .. }) && !cx.alive() && cx.memory.server.note_stopped()
    {
        cx.callback("on_stop", cx.memory.role.known().unwrap_or(PgRole::Replica));
    }
    if job.cancelled {
        return running;
    }
    if let Some(reason) = leader_changes(cx, job) {
        return reason;
    }
    let replaced = requests::replace(cx, job);
    let cancel = match &job.job {
        Job::StartStandby { .. } if replaced => Some("a restart was requested"),
        _ if down::closed::waits_in_vain(cx, job) => {
            Some("PostgreSQL accepts no connection until it is promoted or gets WAL from a primary")
        }
        _ if job.only_checks() => {
            auto_reinit::has_lapsed(cx, job).or_else(|| follow::source_check::must_end(cx))
        }
        // An election must not wait for this job. If PostgreSQL is already stopped, it is started again for the
        // election.
        Job::CopySlots { leader, .. } if !follows(cx, leader) => {
            Some("its source is no longer the leader")
        }
        Job::CopySlots { .. } if follow::logical_slots::is_needed_again(cx, job) => {
            Some("commits need this standby")
        }
        // The checkpoint before the stop can take minutes. The worst case is a restart that must be requested again.
        Job::Restart { .. } | Job::Follow { .. } if delays_the_election(cx, job) => {
            Some("a new leader must be elected first")
        }
        // The partial data directory is moved aside, so that this member can clone the existing cluster.
        Job::Bootstrap if empty::made_by_another(cx) => {
            Some("another member initialized the cluster meanwhile")
        }
        _ => None,
    };
    cancel
        .and_then(|why| stop::cancel_job(cx, why))
        .unwrap_or(running)
}

/// Lets a change of leader proceed while a job runs. It must not wait for the old leader's archiver or crash recovery,
/// or for a standby's start that needs the old leader's WAL.
fn leader_changes(cx: &mut Context, running: &RunningJob) -> Option<Reason> {
    match running.job {
        Job::Stop {
            why: StopReason::Switchover | StopReason::ManualFailover,
            ..
        } => handover::during_stop(cx, running),
        Job::StartPrimary { .. } if matches!(cx.lock, Lock::Mine(_)) => handover::decide(cx),
        Job::StartStandby { .. } | Job::Restart { .. } | Job::Rewind { .. }
            if cx.tenure().is_some()
                && cx.request().is_some_and(|request| !request.is_switchover()) =>
        {
            handover::decide(cx)
        }
        Job::StartStandby { .. } => rejoin::start_needs_another_source(cx, running.started),
        _ => None,
    }
}

/// Guarantee L11: whether the job has yet to stop a standby that could take the free lock at once.
fn delays_the_election(cx: &Context, running: &RunningJob) -> bool {
    cx.lock == Lock::Free
        && (!cx.paused() || cx.is_named())
        && !cx.settings.tags.nofailover()
        && running.phase == Phase::Checkpoint
        && cx.sample().is_some_and(|sample| sample.in_recovery)
}

/// Whether `source` is the current leader, as far as we know.
fn follows(cx: &Context, source: &Upstream) -> bool {
    matches!((&cx.lock, source), (Lock::Other(leader), Upstream::Member { name, .. }) if leader == name)
}

/// Guarantee S8: handles a data directory whose system identifier differs from the cluster's.
fn foreign_system(cx: &mut Context) -> Option<Reason> {
    let reason = cx.foreign_system()?;
    if cx.paused() {
        return match cx.lock {
            // Guarantees S10, S13: a server that may write keeps the lock, and only stops attracting clients. Other
            // members respect a `/record` that is not renewed, but `/leader` would expire with our old etcd lease.
            Lock::Mine(_) | Lock::Inherited if cx.may_write() => {
                if cx.lock == Lock::Inherited && !cx.is_native() {
                    inherit::inherit(cx);
                }
                Some(reason)
            }
            Lock::Mine(_) => Some(release::begin(cx, None, reason)),
            _ => None,
        };
    }
    cx.push(Action::Exit {
        code: 1,
        why: reason.to_string(),
    });
    Some(reason)
}

fn running(cx: &mut Context) -> Reason {
    if let Some(reason) = handover::end_the_rest(cx) {
        return reason;
    }
    if !matches!(cx.seen.postgres.sql, Sql::Sample(_)) {
        if let Some(reason) = requests::of_a_silent_server(cx) {
            return reason;
        }
        if let Some(reason) = not_answering(cx) {
            return reason;
        }
    }
    match cx.lock.clone() {
        Lock::Mine(tenure) => lead::decide(cx, tenure),
        Lock::Free => race::decide(cx),
        Lock::Other(leader) if leader == cx.settings.me && !cx.may_write() => {
            claim::not_allowed("an agent with my name at another address may still lead")
        }
        Lock::Other(leader) => follow::decide(cx, &leader),
        Lock::Inherited => inherit::inherit(cx),
        Lock::Unknown(_) => blind(cx),
    }
}

/// The postmaster is running but did not respond to the monitoring query. That alone never causes a failover; only a
/// start that takes too long does.
fn not_answering(cx: &mut Context) -> Option<Reason> {
    cx.probe(Duration::from_millis(100));
    match cx.seen.postgres.sql {
        Sql::Silent if !cx.memory.role.is_unknown() => None,
        Sql::None if cx.seen.postgres.sql_at == crate::time::MonoTime::default() => {
            Some(Reason::NotLookedYet)
        }
        _ => {
            let since = cx.memory.server.starting_since().unwrap_or(cx.seen.now);
            match cx.lock {
                Lock::Mine(_) => Some(handover::decide(cx).unwrap_or(Reason::Starting)),
                _ => rejoin::start_needs_another_source(cx, since).or(Some(Reason::Starting)),
            }
        }
    }
}

/// etcd is unreachable, or `/record` cannot be parsed, and we hold no valid lease.
fn blind(cx: &mut Context) -> Reason {
    if !cx.may_write() {
        // A standby can be restarted without etcd or a leader.
        return requests::requested_restart(cx).unwrap_or(match cx.lock {
            // An outdated view may show a record that has since been replaced by a valid lock.
            Lock::Unknown(Unknown::RecordGarbled) if cx.seen.dcs.confirmed => Reason::RecordGarbled,
            _ => Reason::FollowingBlind,
        });
    }
    // If etcd was emptied, we remain the leader once the loss of its data is confirmed.
    match cx.seen.guardian.armed.filter(|_| !cx.paused()) {
        Some(armed) => Reason::LeadingBlind {
            left: cx.seen.now.until(armed.deadline),
        },
        None => Reason::FollowingBlind,
    }
}
