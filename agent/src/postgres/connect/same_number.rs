//! Protects the WAL of a standby cluster whose remote primary has another timeline with the same number.
//!
//! PostgreSQL would stream that timeline as if it were its own, and overwrite the current segment, which the comparison
//! and `pg_rewind` need. A standby cluster connects before the HA rules compare the timelines, so its members get no
//! `primary_conninfo` in this case. The rules then find the divergence, as for any standby that does not stream.

use super::{first_record, lineage};
use crate::postgres::context::PgContext;
use crate::postgres::pgdata::history;
use garden_client::disk;
use garden_report::lost::fork;
use proto::core::seen::Upstream;
use proto::wal::TimelineHistory;

/// Whether the configuration that is being written must omit `primary_conninfo`.
pub(crate) fn withhold(ctx: &PgContext, upstream: &Upstream) -> bool {
    let forbidden = forbids_streaming(ctx, upstream);
    ctx.clashes.with(|found| found.withheld = forbidden);
    forbidden
}

/// Whether the configuration was written for another verdict than the current one.
pub(crate) fn needs_rewrite(ctx: &PgContext, upstream: &Upstream) -> bool {
    let withheld = ctx.clashes.with(|found| found.withheld);
    upstream.streams() && withheld != forbids_streaming(ctx, upstream)
}

/// Asks the remote primary once for each run of PostgreSQL, because a silent one costs seconds. Returns whether it was
/// asked now.
pub(crate) async fn ask_once(ctx: &PgContext, upstream: &Upstream) -> bool {
    let remote = remote_behind(ctx, upstream);
    if remote.is_none() || ctx.clashes.with(|found| found.asked == remote) {
        return false;
    }
    ask(ctx, upstream).await;
    ctx.clashes.with(|found| found.asked = remote);
    true
}

/// Updates the verdict after `from` has reported its history.
pub(crate) async fn review(ctx: &PgContext, from: &Upstream, theirs: &TimelineHistory) {
    if matches!(from, Upstream::Remote { .. }) {
        judge(ctx, theirs).await;
    } else if forbids_streaming(ctx, from) {
        ask(ctx, from).await;
    }
}

fn forbids_streaming(ctx: &PgContext, upstream: &Upstream) -> bool {
    ctx.clashes.with(|found| found.harmful) && remote_behind(ctx, upstream).is_some()
}

/// The remote primary whose WAL arrives through `upstream`. A standby leader keeps its upstream until it is promoted,
/// although `standby_cluster` is already removed.
fn remote_behind(ctx: &PgContext, upstream: &Upstream) -> Option<Upstream> {
    let remote = match upstream {
        Upstream::None | Upstream::Voter { .. } => return None,
        Upstream::Remote { .. } => first_record::server(upstream),
        Upstream::Member { .. } => {
            let remote = ctx.cluster().standby_cluster.clone()?;
            Upstream::Remote {
                host: remote.host,
                port: remote.port,
                slot: None,
            }
        }
    };
    remote.streams().then_some(remote)
}

/// A remote primary that does not respond proves nothing, so the last verdict then stays.
async fn ask(ctx: &PgContext, upstream: &Upstream) -> Option<()> {
    let remote = remote_behind(ctx, upstream)?;
    let theirs = lineage::ask(ctx, "remote".into(), &remote).await.ok()?;
    judge(ctx, &theirs.history).await
}

async fn judge(ctx: &PgContext, theirs: &TimelineHistory) -> Option<()> {
    let (own, dir) = (first_record::reached(ctx).await?, ctx.data_dir());
    let mine = disk::on_disk(move || history::of(&dir, own)).await??;
    let has_number = theirs.timeline == own || theirs.switch_point(own).is_some();
    let harmful = has_number && fork::find(&mine, theirs).is_some_and(|fork| fork.timeline < own);
    ctx.clashes.with(|found| found.harmful = harmful);
    Some(())
}
