//! Conditions that every decision must meet. They show a missing precondition at once, without the second fault that
//! would let it do harm. The simulator and the tests fail on a violation, and the agent logs it.
//!
//! The checks read the observation directly, so that they do not share a mistake with the rules.

use crate::config::Settings;
use crate::core::decision::{Action, Decision};
use crate::core::judge::standby_names::parse_names;
use crate::core::judge::{offline, tenure};
use crate::core::reason::Reason;
use crate::core::seen::{Job, Memory, Observation, Process, RESPONSE_LIMIT, Sql, Task};
use crate::dcs::{Key, LeaseRecord, Op, PgRole, RecordState};

/// A condition that a decision has broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// Guarantee S2.
    #[error("a primary runs without a deadline, and is not being stopped")]
    Unfenced,
    /// Guarantees S1, S2.
    #[error("a primary is started or promoted without the leader lock or a deadline")]
    OpenedUnguarded,
    /// Guarantee S3.
    #[error(
        "a primary is started or promoted, and its commits would wait for fewer standbys than /sync says"
    )]
    NamesTooWeak,
    /// Guarantee S10.
    #[error("the leader lock is released while PostgreSQL may accept writes")]
    ReleasedWritable,
    /// Guarantee L1.
    #[error("primary_start_timeout has passed, and the other members were not queried")]
    NoSearch,
}

/// Checks a decision and the memory that it has returned.
///
/// # Errors
/// The first condition that does not hold.
pub fn check(o: &Observation, m: &Memory, s: &Settings, d: &Decision) -> Result<(), Violation> {
    // Without etcd, the keys that the disk remembers are all that the decision could read.
    let from_disk = offline::observation(o, m, s);
    let o = from_disk.as_ref().unwrap_or(o);
    let c = Checked { o, m, s, d };
    let opens = c.orders(|a| {
        matches!(
            a,
            Action::Start(Job::StartPrimary { .. } | Job::Promote { .. })
        )
    });
    let rows = [
        (
            c.writes() && c.is_managed() && !c.is_fenced(),
            Violation::Unfenced,
        ),
        (
            (opens || c.starts_stopped_primary()) && !c.is_guarded(),
            Violation::OpenedUnguarded,
        ),
        (opens && !c.names_cover_sync(), Violation::NamesTooWeak),
        (c.writes() && c.releases(), Violation::ReleasedWritable),
        (c.start_is_overdue() && !c.searches(), Violation::NoSearch),
    ];
    let broken = rows.into_iter().find(|(broken, _)| *broken);
    broken.map_or(Ok(()), |(_, violation)| Err(violation))
}

struct Checked<'a> {
    o: &'a Observation,
    m: &'a Memory,
    s: &'a Settings,
    d: &'a Decision,
}

impl Checked<'_> {
    fn orders(&self, wanted: impl Fn(&Action) -> bool) -> bool {
        self.d.actions.iter().any(wanted)
    }

    fn writes(&self) -> bool {
        let Self { o, m, .. } = self;
        let primary = match &o.postgres.sql {
            Sql::Sample(sample) => !sample.in_recovery,
            _ => m.role.is(PgRole::Primary) && !o.postgres.signal_file,
        };
        primary
            && matches!(o.postgres.process, Process::Alive { .. })
            && o.guardian.killing_since.is_none()
            && o.job.as_ref().is_none_or(|job| job.ended.is_none())
    }

    /// Whether a restart in pause starts a primary of this cluster that was stopped.
    fn starts_stopped_primary(&self) -> bool {
        let Self { o, s, .. } = self;
        let cluster = o
            .dcs
            .view
            .as_ref()
            .and_then(|view| view.initialize.as_ref()?.system());
        let ours = o.postgres.control.as_ref().map(|control| control.system_id);
        s.cluster.pause
            && o.postgres.process == Process::Gone
            && !o.postgres.signal_file
            && cluster == ours
            && self.orders(|a| matches!(a, Action::Start(Job::Restart { .. })))
    }

    /// Whether the agent is responsible for the server's role.
    fn is_managed(&self) -> bool {
        let Self { o, m, s, d } = self;
        let unpublished = m.bootstrap.is_making() || o.postgres.data_dir.never_presented();
        let waits = matches!(
            d.reason,
            Reason::EtcdNeverRead
                | Reason::OldStoreUnread
                | Reason::LivesInOldStore { .. }
                | Reason::FinishBootstrap
        );
        o.guardian.alive && !(s.cluster.pause || m.bootstrap.is_made() || unpublished || waits)
    }

    fn is_fenced(&self) -> bool {
        let Self { o, m, s, d } = self;
        let stops = o
            .job
            .as_ref()
            .is_some_and(|running| running.cancelled || matches!(running.job, Job::Stop { .. }));
        let retry = s.cluster.timing.retry_timeout();
        let since = m
            .fencing
            .unlocked_since()
            .map(|since| since.max(m.paused_at.unwrap_or(since)));
        let reclaims = since.is_some_and(|since| o.dcs.confirmed && o.now < since + retry);
        // After a pause, the owner of `/record` may also wait for etcd or for a renewal.
        let record = o.dcs.view.as_ref().and_then(|view| view.record.as_ref());
        let resumes = record.is_some_and(|entry| entry.record.owner == s.me)
            && m.paused_at
                .is_some_and(|at| o.now < at + retry.min(s.cluster.native.patience.duration()));
        let arms = d.standing.lease_until.is_some() && m.fencing.is_arming(o.now);
        o.guardian.armed.is_some()
            || arms
            || stops
            || reclaims
            || resumes
            || self.orders(|a| matches!(a, Action::Start(Job::Stop { .. }) | Action::Cancel(_)))
    }

    fn is_guarded(&self) -> bool {
        let Self { o, s, d, .. } = self;
        let armed = o.guardian.armed.is_some_and(|armed| armed.deadline > o.now);
        d.standing.lease_until > Some(o.now)
            && (s.cluster.pause || (armed && !d.actions.contains(&Action::Disarm)))
    }

    fn names_cover_sync(&self) -> bool {
        let Some(view) = &self.o.dcs.view else {
            return false;
        };
        let guaranteed = (view.sync.standbys.len() as u64).saturating_sub(view.sync.quorum.into());
        let names = self
            .o
            .postgres
            .conf
            .as_ref()
            .and_then(|conf| parse_names(&conf.sync_names))
            .unwrap_or_default();
        u64::from(names.count) >= guaranteed
    }

    fn releases(&self) -> bool {
        let by_record = self.o.dcs.view.as_ref().is_some_and(tenure::is_native);
        let frees = |op: &Op| match op {
            Op::Put {
                key: Key::Record,
                value,
                ..
            } => serde_json::from_str::<LeaseRecord>(value)
                .is_ok_and(|r| r.state == RecordState::Released),
            Op::Delete(Key::Leader) => !by_record,
            _ => false,
        };
        self.orders(
            |a| matches!(a, Action::Write { task: Task::Lock, txn } if txn.then.iter().any(frees)),
        )
    }

    fn start_is_overdue(&self) -> bool {
        let Self { o, m, s, d } = self;
        let limit = s.cluster.primary_start_timeout;
        let waits = matches!(d.reason, Reason::Starting | Reason::JobRunning { .. })
            && o.postgres.sql == Sql::Rejecting;
        let free_to_act = o.dcs.confirmed
            && o.dcs
                .view
                .as_ref()
                .is_some_and(|view| view.failover.is_none());
        waits
            && free_to_act
            && d.standing.lease_until.is_some()
            && self.is_managed()
            && !limit.is_zero()
            && m.server.starting_since().is_some_and(|since| {
                o.now
                    >= since
                        + m.aborts
                            .stretch(limit, s.cluster.native.patience.duration())
            })
    }

    fn searches(&self) -> bool {
        let Self { o, s, .. } = self;
        let asked = |name| {
            o.peers
                .get(name)
                .is_some_and(|a| o.now < a.ends_at() + RESPONSE_LIMIT)
        };
        let mut members = o.dcs.view.iter().flat_map(|view| &view.members);
        o.in_flight.contains(&Task::Peers)
            || self.orders(|a| matches!(a, Action::AskPeers { .. }))
            || members
                .all(|(name, entry)| *name == s.me || entry.record.api_url.is_none() || asked(name))
    }
}
