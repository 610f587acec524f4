//! Repeats PostgreSQL's check of the target timeline (PostgreSQL source, `InitWalRecovery`). The failed start has left
//! the history files that it has restored in `pg_wal`.

use crate::postgres::context::PgContext;
use crate::postgres::pgdata::{self, controldata, history};
use garden_client::disk;
use proto::core::reason::{Cause, Diagnosis};
use proto::wal::{Lsn, Timeline};

/// Reports a target timeline that does not contain this server's WAL. `target` is `None` for the latest one.
pub(super) async fn unreachable(ctx: &PgContext, target: Option<Timeline>) -> Option<Diagnosis> {
    let (control, dir) = (controldata::read(ctx).await.ok()?, ctx.data_dir());
    let own = control.last_timeline();
    let read = move || {
        let known = |timeline: &Timeline| history::is_there(&dir, *timeline);
        let later = std::iter::successors(Some(own.next()), |last| Some(last.next()));
        let target = target.or_else(|| later.take_while(known).last())?;
        history::of(&dir, target).filter(|_| pgdata::has_signal_file(&dir))
    };
    let theirs = disk::on_disk(read).await??;
    // A timeline that begins at the checkpoint lacks that record.
    let reached = Lsn(control.checkpoint.0.saturating_add(1)).max(control.min_recovery_end);
    let text = format!(
        "requested timeline {} is not a child of this server's history, which has reached {reached} on timeline {own}",
        theirs.timeline
    );
    (!theirs.contains(own, reached)).then(|| Diagnosis {
        // Other members are compared with their leader, which gives better advice.
        cause: (ctx.cluster().standby_cluster.as_ref()).map(|_| Cause::ForeignTimeline),
        text,
    })
}
