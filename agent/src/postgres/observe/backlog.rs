//! Whether a standby has replayed all WAL on its own disk.
//!
//! After a restart PostgreSQL accepts connections as soon as it is consistent, while it may have
//! minutes of local WAL to replay. During that replay `pg_last_wal_replay_lsn()` is far behind the
//! end of the local WAL, and `pg_last_wal_receive_lsn()` is null: no WAL receiver is started before
//! the end of the local WAL (seen on 14 to 18, `agent/tests/drivers/real_postgres/position.rs`).
//! The local WAL may contain acknowledged commits, so the standby's position is valid only when
//! replay has reached the end (S3).
//!
//! Without a WAL receiver, the end is detected in two ways. First, the startup process pauses there for
//! `wal_retrieve_retry_interval` minus the time spent in `restore_command`. Second, because that pause may be zero, the
//! agent reads `pg_wal` when replay stalls.
//!
//! With `recovery_min_apply_delay`, replay reaches the end only after that delay. The end is then read from `pg_wal`.

use crate::postgres::context::PgContext;
use crate::postgres::context::disk_proof::Life;
use crate::postgres::pgdata::{last_record, unreplayed};
use proto::wal::Lsn;
use serde::Deserialize;

/// Selects the startup process as JSON. `waits` means that it has found no more WAL locally or in the archive, and is
/// pausing before a retry.
pub(crate) const STARTUP: &str = "(SELECT pg_catalog.row_to_json(s)::text FROM (SELECT pid, \
    (EXTRACT(epoch FROM backend_start) * 1000000)::int8 AS started, \
    COALESCE(wait_event IN ('RecoveryRetrieveRetryInterval', 'RecoveryWalStream'), false) AS waits, \
    COALESCE(wait_event = 'RecoveryApplyDelay', false) AS delayed \
    FROM pg_catalog.pg_stat_activity WHERE backend_type = 'startup' LIMIT 1) s)";

/// The result of [`STARTUP`].
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Startup {
    pid: i32,
    started: Option<i64>,
    waits: bool,
    delayed: bool,
}

impl Startup {
    fn life(self) -> Life {
        (self.pid, self.started)
    }
}

/// The results of earlier samples. They apply to one startup process, because a backend crash restarts recovery under
/// the same postmaster.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    waited: Option<(Life, Lsn)>,
    ended: Option<Life>,
}

impl Backlog {
    /// The position up to which the standby has received WAL, or [`Lsn::NONE`] if that is `replayed`. `None` while it may
    /// have more. Does not block.
    pub(crate) fn received(
        &mut self,
        ctx: &PgContext,
        received: Lsn,
        replayed: Lsn,
        startup: Option<Startup>,
    ) -> Option<Lsn> {
        if !self.remains(ctx, received, replayed, startup) {
            return Some(received);
        }
        let (startup, owned) = (startup?, ctx.clone());
        let read = async move { Ok(last_record::read(&owned, None).await?.map(|last| last.end)) };
        ctx.disk_end.of(startup.life(), startup.delayed, read)
    }

    /// Whether the standby may have local WAL beyond `replayed`.
    fn remains(
        &mut self,
        ctx: &PgContext,
        received: Lsn,
        replayed: Lsn,
        startup: Option<Startup>,
    ) -> bool {
        if !self.may_remain(received, replayed, startup) {
            return false;
        }
        let life = startup.map(Startup::life);
        let proven = life.is_some_and(|life| {
            let owned = ctx.clone();
            let has_more = async move { unreplayed::exists(&owned, replayed).await };
            ctx.disk_proof.holds((life, replayed), has_more)
        });
        if proven {
            self.ended = life;
        }
        !proven
    }

    /// Like [`Self::remains`], without reading `pg_wal`.
    fn may_remain(&mut self, received: Lsn, replayed: Lsn, startup: Option<Startup>) -> bool {
        if received != Lsn::NONE {
            *self = Self::default();
            return false;
        }
        let Some(startup) = startup else {
            return true;
        };
        if self.ended == Some(startup.life()) {
            return false;
        }
        let now = (startup.life(), replayed);
        if !startup.waits {
            // Between pauses, the startup process may be running a slow `restore_command`. So keep an earlier sample
            // that saw it pause at this position.
            self.waited = self.waited.filter(|waited| *waited == now);
            return true;
        }
        // Two samples must agree, because one may have caught a pause between two files.
        if self.waited == Some(now) {
            self.ended = Some(startup.life());
            return false;
        }
        self.waited = Some(now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn startup(pid: i32, waits: bool) -> Option<Startup> {
        let started = Some(1);
        Some(Startup {
            pid,
            started,
            waits,
            delayed: false,
        })
    }

    #[test]
    fn a_new_startup_process_with_a_reused_pid_must_reach_the_end_of_wal_again() {
        let mut backlog = Backlog::default();
        assert!(backlog.may_remain(Lsn::NONE, Lsn(7), startup(1, true)));
        assert!(!backlog.may_remain(Lsn::NONE, Lsn(7), startup(1, true)));
        let later = startup(1, false).map(|s| Startup {
            started: Some(2),
            ..s
        });
        assert!(backlog.may_remain(Lsn::NONE, Lsn(5), later));
    }

    #[test]
    fn the_end_is_reached_when_the_startup_process_waits_twice_at_one_place() {
        let mut backlog = Backlog::default();
        assert!(backlog.may_remain(Lsn::NONE, Lsn(5), startup(1, false)));
        assert!(backlog.may_remain(Lsn::NONE, Lsn(6), startup(1, true)));
        assert!(
            backlog.may_remain(Lsn::NONE, Lsn(7), startup(1, true)),
            "it moved"
        );
        assert!(!backlog.may_remain(Lsn::NONE, Lsn(7), startup(1, true)));
        assert!(
            !backlog.may_remain(Lsn::NONE, Lsn(9), startup(1, false)),
            "WAL of an archive"
        );
        assert!(
            backlog.may_remain(Lsn::NONE, Lsn(5), startup(2, false)),
            "another life"
        );
    }

    #[test]
    fn the_end_of_wal_is_detected_between_runs_of_a_slow_restore_command() {
        let mut backlog = Backlog::default();
        assert!(backlog.may_remain(Lsn::NONE, Lsn(7), startup(1, true)));
        assert!(backlog.may_remain(Lsn::NONE, Lsn(7), startup(1, false)));
        assert!(!backlog.may_remain(Lsn::NONE, Lsn(7), startup(1, true)));
        let mut backlog = Backlog::default();
        assert!(backlog.may_remain(Lsn::NONE, Lsn(7), startup(1, true)));
        assert!(backlog.may_remain(Lsn::NONE, Lsn(8), startup(1, false)));
        assert!(
            backlog.may_remain(Lsn::NONE, Lsn(8), startup(1, true)),
            "it moved between the two"
        );
    }

    #[test]
    fn a_standby_that_has_streamed_has_replayed_its_local_wal() {
        let mut backlog = Backlog::default();
        assert!(!backlog.may_remain(Lsn(1), Lsn(5), None));
        assert!(backlog.may_remain(Lsn::NONE, Lsn(5), None));
    }
}
