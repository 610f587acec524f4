//! Whether a standby has replayed all WAL on its own disk.
//!
//! After a restart PostgreSQL takes connections as soon as it is consistent, while it may have minutes of local
//! WAL to replay. Until then `pg_last_wal_replay_lsn()` says far less than the server holds, and
//! `pg_last_wal_receive_lsn()` is null: no WAL receiver is started before the end of the local WAL (seen on 14 to
//! 18, `agent/tests/drivers/real_postgres/position.rs`). What is on the disk may have been acknowledged, so a position counts
//! only when that end is reached (S3).
//!
//! Without a WAL receiver there are two proofs. The startup process pauses at the end of the WAL, but only for what
//! `restore_command` has left of `wal_retrieve_retry_interval`, which may be nothing. So when replay stalls, `pg_wal`
//! is read, too.

use crate::postgres::context::PgContext;
use crate::postgres::context::disk_proof::Life;
use crate::postgres::pgdata::unreplayed;
use proto::wal::Lsn;
use serde::Deserialize;

/// The startup process as JSON. `waits`: it has found no more WAL, neither here nor in an archive, and pauses before
/// it looks again.
pub(crate) const STARTUP: &str = "(SELECT pg_catalog.row_to_json(s)::text FROM (SELECT pid, \
    (EXTRACT(epoch FROM backend_start) * 1000000)::int8 AS started, \
    COALESCE(wait_event IN ('RecoveryRetrieveRetryInterval', 'RecoveryWalStream'), false) AS waits \
    FROM pg_catalog.pg_stat_activity WHERE backend_type = 'startup' LIMIT 1) s)";

/// The answer to [`STARTUP`].
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Startup {
    pid: i32,
    started: Option<i64>,
    waits: bool,
}

impl Startup {
    fn life(self) -> Life {
        (self.pid, self.started)
    }
}

/// What earlier looks have shown. The process stands for this life of the server: a crash of any backend begins
/// another one under the same postmaster.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    waited: Option<(Life, Lsn)>,
    ended: Option<Life>,
}

impl Backlog {
    /// Whether `replayed` is only a lower bound of what the standby holds. It never waits.
    pub(crate) fn remains(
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

    /// The same by what the server reports alone.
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
            // It looks for the next file. Most looks hit that where `restore_command` takes long.
            self.waited = self.waited.filter(|waited| *waited == now);
            return true;
        }
        // A single look may have hit the moment between two files.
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
        })
    }

    #[test]
    fn a_later_startup_process_with_the_same_number_has_proven_nothing() {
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
    fn a_slow_archive_hides_the_end_only_for_a_while() {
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
    fn a_server_that_has_received_was_at_the_end() {
        let mut backlog = Backlog::default();
        assert!(!backlog.may_remain(Lsn(1), Lsn(5), None));
        assert!(backlog.may_remain(Lsn::NONE, Lsn(5), None));
    }
}
