//! Finds out whether a cleanly stopped primary may continue its timeline, which keeps its unlogged tables.
//!
//! After a return to snapshots of all disks, neither the data nor etcd shows that this state was started before. A second
//! start would then write other WAL under names that the archive and other servers already have. So the evidence must be
//! outside the disks: the archive, or else a token in memory that the first start takes.
//!
//! The worst case: there is no archive, and a snapshot with the host's memory brings the token back.

use super::{archive, unlogged};
use crate::postgres::context::PgContext;
use crate::postgres::context::control_cache::Control;
use crate::postgres::fetch_wal::{Answer, FILE, PATH, Source};
use crate::postgres::observe::waits;
use crate::postgres::pgdata::{self, controldata, history, wal_end};
use crate::postgres::shared::Shared;
use garden_client::disk;
use proto::core::seen::{CleanStop, ControlData, ControlState};
use proto::wal::Lsn;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The time for the whole examination, during which the HA rules may keep PostgreSQL down.
const LIMIT: Duration = Duration::from_secs(20);

/// PostgreSQL needs this directory, too. Unlike the service's runtime directory, it outlasts the agent.
fn token(control: &ControlData) -> PathBuf {
    let (system, timeline, at) = (control.system_id, control.timeline, control.checkpoint.0);
    PathBuf::from(format!(
        "/dev/shm/garden-stopped-{system}-{timeline}-{at:X}"
    ))
}

/// Leaves the token for the next agent, after the clean shutdown of a primary.
pub(super) async fn note(ctx: &PgContext) {
    if let Ok(control) = controldata::read(ctx).await {
        // Without the token, the next start is merely an ordinary one.
        let _ = fs::File::create_new(token(&control));
    }
}

/// Any user can create files there, so only our own counts.
fn take_token(control: &ControlData) -> bool {
    let path = token(control);
    let is_ours = |meta: fs::Metadata| meta.uid() == nix::unistd::geteuid().as_raw();
    fs::symlink_metadata(&path).is_ok_and(is_ours) && fs::remove_file(&path).is_ok()
}

/// Examines the data once, at the start of the agent. The first job ends that, and voids the result.
pub(crate) async fn examine(shared: Arc<Shared>) {
    let mut state = shared.clean_stop.subscribe();
    let found = tokio::select! {
        found = tokio::time::timeout(LIMIT, find(&shared.ctx)) => found.ok().flatten(),
        _ = state.wait_for(CleanStop::is_unknown) => None,
    };
    shared.clean_stop.send_modify(|state| {
        if *state == CleanStop::Checking {
            *state = found.unwrap_or_default();
        }
    });
}

async fn find(ctx: &PgContext) -> Option<CleanStop> {
    let dir = ctx.data_dir();
    let is_primary = move || pgdata::pg_version(&dir).is_some() && !pgdata::has_signal_file(&dir);
    disk::on_disk(is_primary).await?.then_some(())?;
    let control = controldata::read_all(ctx).await.ok()?;
    (control.data.state == ControlState::ShutDown).then_some(())?;
    let has_token = take_token(&control.data);
    let dir = ctx.data_dir();
    let databases = tokio::task::spawn_blocking(move || unlogged::databases(&dir));
    databases.await.ok()?.first()?;
    let archives = archive::setting_of(ctx, "archive_mode").await? != "off"
        && !archive::is_placeholder(&archive::setting_of(ctx, "archive_command").await?);
    let restore = match waits::restore_command(&ctx.config(), &ctx.cluster()) {
        Some(configured) => configured,
        None => archive::setting_of(ctx, "restore_command").await?,
    };
    if !archives || restore.is_empty() {
        return Some(match has_token {
            true => CleanStop::Last,
            false => CleanStop::NoWitness,
        });
    }
    if ends_with_the_stop(ctx, &restore, &control).await {
        return Some(CleanStop::Last);
    }
    tracing::warn!(
        "the archive does not end where this primary has stopped, or does not respond: PostgreSQL will start in recovery"
    );
    None
}

/// A shutdown archives every segment before the one with its checkpoint. Asking for the last of those also shows that the
/// archive is there at all.
async fn ends_with_the_stop(ctx: &PgContext, restore: &str, control: &Control) -> bool {
    let (data, size) = (&control.data, control.wal_segment);
    let name = |at: u64| wal_end::segment(data.timeline, Lsn(at), size);
    let (next, last) = (data.checkpoint.0, data.checkpoint.0.saturating_sub(size));
    let script = archive::script(&ctx.data_dir(), restore, PATH, FILE);
    let source = Source::new(script, archive::LOOK.into());
    let (next, last) = (name(next), name(last));
    let witnesses = std::slice::from_ref(&last);
    // The earlier start may have been a promotion.
    for absent in [next, history::name(data.timeline.next())] {
        if !matches!(
            source.has(&absent, witnesses, LIMIT).await,
            Ok(Answer::Missing)
        ) {
            return false;
        }
    }
    matches!(source.has(&last, witnesses, LIMIT).await, Ok(Answer::Found))
}
