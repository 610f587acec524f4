//! Takes the leader lock. A claim needs evidence that the old primary is [`Excluded`], and that this member is
//! [`Complete`]. No other module orders these transactions.

mod bars;
pub mod evidence;

pub use bars::{granted_until, not_allowed, note_listing, note_request};
pub use evidence::{Complete, Excluded};

use self::evidence::Exclusion;
use super::{epochs, fence, heirs, older_data, outdated};
use crate::config::SyncMode;
use crate::core::decision::LogLevel;
use crate::core::judge::election::Proof;
use crate::core::judge::tenure::Lock;
use crate::core::judge::{confirmed, lag, slots, sync, transactions};
use crate::core::reason::Reason;
use crate::core::rules::context::Context;
use crate::core::seen::{Session, Task};
use crate::dcs::{ClusterView, Key, Op, StatusRecord, SyncRecord, Txn};

type Bar = fn(&mut Context) -> Option<Reason>;

/// Nothing on this member forbids taking the lock.
pub struct Admitted(Exclusion);

/// Checks all conditions that do not depend on WAL. The error is the first one that forbids a claim.
pub fn admit(cx: &mut Context, Excluded(why): Excluded) -> Result<Admitted, Reason> {
    if why == Exclusion::Ourselves
        && !cx.may_write()
        && !cx.paused()
        && let Some(reason) = bars::lock_deleted(cx)
    {
        // A `/leader` with our name may belong to a copy of this member.
        return Err(reason);
    }
    // These conditions keep a member from becoming the primary. They are no reason to stop one.
    if matches!(
        why,
        Exclusion::Ourselves | Exclusion::Restart | Exclusion::NewCluster(_)
    ) {
        return Ok(Admitted(why));
    }
    let needs_no_wait = cx.paused() || why == Exclusion::Operator;
    // Each condition, and whether this claim is exempt from it.
    let table: [(Bar, bool); 10] = [
        (bars::failed_lately, false),
        (bars::obstacle, false),
        // This applies in pause, too, because a leader without etcd does not know of the pause.
        (bars::open_grant, false),
        // In pause no primary stops at the end of its lease, so waiting for that would prove nothing.
        (bars::unknown_cluster, cx.paused()),
        (bars::lock_deleted, needs_no_wait),
        (bars::lease_may_be_longer, needs_no_wait),
        (bars::pause_just_ended, needs_no_wait),
        (bars::crashed_in_pause, needs_no_wait),
        (bars::not_in_failsafe, why == Exclusion::Operator),
        // The other kinds of exclusion do not rest on the end of the lease.
        (bars::just_listed, why != Exclusion::LockFree),
    ];
    let mut applicable = table.into_iter().filter(|(_, exempt)| !exempt);
    applicable
        .find_map(|(bar, _)| bar(cx))
        .map_or(Ok(Admitted(why)), Err)
}

/// [`admit`] and [`Admitted::claim`] in one step. Returns the reason if the claim is forbidden.
pub fn claim(cx: &mut Context, (excluded, complete): (Excluded, Complete)) -> Option<Reason> {
    admit(cx, excluded)
        .map(|admitted| admitted.claim(cx, &complete))
        .err()
}

impl Admitted {
    /// Orders the transaction that takes the lock, if etcd is reachable.
    pub fn claim(self, cx: &mut Context, Complete(proof): &Complete) {
        let view = cx.view().filter(|_| cx.seen.dcs.confirmed);
        let Some((view, session)) = view.zip(cx.seen.dcs.session) else {
            return;
        };
        let gives_up = older_data::missing(cx).filter(|_| *proof == Proof::Operator);
        let mut txn = match self.0 {
            Exclusion::NewCluster(system) => {
                // Our own `/initialize` key may have expired with an earlier etcd lease.
                let claimed = view.initialize.is_some();
                fence::ready_to_publish(cx, view, &session)
                    .then(|| transactions::finish_bootstrap(cx.settings, &session, claimed, system))
            }
            Exclusion::CutOff(set) => transactions::fenced_claim(view, &epochs::claimant(cx), &set),
            Exclusion::Ourselves if cx.lock == Lock::Inherited && !cx.is_native() => {
                reattach(cx, view, &session)
            }
            // Our etcd lease may have expired, and a new one can take longer than our primary may wait. A renewal of
            // `/record` writes `/leader` again.
            Exclusion::Ourselves
                if cx.lock == Lock::Inherited
                    && !cx.paused()
                    && cx.seen.now >= session.sent_at + session.ttl =>
            {
                let mut txn = free_lock(cx, view, &self.0, false);
                txn.then.retain(|op| *op.key() != Key::Leader);
                Some(txn)
            }
            Exclusion::LockFree
            | Exclusion::Operator
            | Exclusion::Ourselves
            | Exclusion::Restart => Some(free_lock(cx, view, &self.0, gives_up.is_some())),
        };
        // A position that has not bound this claim must not bind the leader later, as when the mode is switched on again.
        let is_void = gives_up.is_some()
            || confirmed::published(view, &cx.settings.cluster) != view.status.confirmed;
        if is_void && let Some(txn) = &mut txn {
            txn.then.push(without_confirmed(cx, view));
        }
        if let Some(txn) = txn
            && cx.write(Task::Lock, txn)
        {
            heirs::note_claim(cx, view);
            let end = slots::clean_end(view, &cx.settings.cluster);
            cx.memory.candidacy.note_clean_end(end);
            if let Some(point) = gives_up {
                let text = format!(
                    "taking over as requested, although commits were confirmed up to {point}: those that this member lacks are lost"
                );
                cx.log(LogLevel::Warning, text);
            }
            cx.log(
                LogLevel::Debug,
                format!("claiming the leader lock: {proof}"),
            );
        }
    }
}

/// Guarantee L10: `/leader` is not rewritten if it is already attached to our etcd lease. That lease has expired by
/// our clock, and a write would not extend it. The next keepalive either renews the lease or finds it gone.
fn reattach(cx: &mut Context, view: &ClusterView, session: &Session) -> Option<Txn> {
    view.leader.as_ref().filter(|key| key.lease != session.id)?;
    // Guarantee S2x: the renewal thread may have moved the key to a lease of the new `ttl` that we do not know yet.
    // If the response to this write were lost, we would rely on that lease while the key expires with the old one.
    if session.ttl != cx.settings.cluster.timing.ttl() {
        return None;
    }
    transactions::inherit(view, cx.settings).filter(|_| fence::within(cx, session))
}

fn without_confirmed(cx: &Context, view: &ClusterView) -> Op {
    let status = StatusRecord {
        optime: lag::local_position(&cx.seen.postgres).or(view.status.optime),
        replicated: None,
        confirmed: None,
        ..view.status.clone()
    };
    Op::put(Key::Status, status.to_value())
}

fn free_lock(cx: &Context, view: &ClusterView, why: &Exclusion, gives_up_commits: bool) -> Txn {
    let claimant = epochs::claimant(cx);
    let mut txn = transactions::claim(view, &claimant);
    let strict = cx.settings.cluster.synchronous_mode_strict;
    let standbys = match cx.settings.cluster.synchronous_mode {
        // Guarantee S3: empty a restored `/sync`. Its standbys may lack commits, and would be
        // trusted again in the new epoch.
        _ if view.sync.is_active() && outdated::is_outdated(cx) => Some(Vec::new()),
        // The listed standbys may be ahead of us, and would confirm commits that they lack.
        _ if gives_up_commits => Some(Vec::new()),
        // The listed standbys must be able to take over if the start fails.
        _ if *why == Exclusion::Restart && sync::keeps_key(&view.sync, &cx.settings.me) => None,
        // `/sync` must name us before the promotion anyway. Writing it with the lock saves a round trip.
        SyncMode::On => Some(sync::pre_promotion(view, &cx.settings.me, strict).standbys),
        SyncMode::Off | SyncMode::Quorum => None,
    };
    if standbys.is_some() || cx.settings.cluster.is_synchronous() {
        // Guarantee S3: the election and the names for the promotion rest on our copy of the key.
        txn.when.push(transactions::sync_as_read(&view.sync));
    }
    if let Some(standbys) = standbys {
        txn.then.push(Op::put(
            Key::Sync,
            SyncRecord::value(&cx.settings.me, &standbys, 0),
        ));
    }
    txn
}
