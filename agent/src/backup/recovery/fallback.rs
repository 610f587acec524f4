//! Decides whether a failure is the backup's, so that the recovery continues with an earlier one.
//!
//! Only a failure that is known to come from the backup's content counts. At worst, the damage is in the WAL or in all
//! backups, and each of them is restored once before the recovery fails.

use super::{Private, Programs, Purpose, Request, Source, replay, tablespaces};
use anyhow::{Error, Result};
use garden_backup::choice::{Base, Damage, Refusal, damage_of};
use proto::wal::Timeline;

/// A backup with the damage that its recovery has met.
#[derive(Debug, thiserror::Error)]
#[error("the backup is damaged: {}", .0.problem().unwrap_or_default())]
struct BadBackup(Base);

/// What the earlier attempts of one recovery have shown.
#[derive(Default)]
pub struct Attempts {
    /// This timeline had not begun at the target.
    pub(super) too_late: Option<Timeline>,
    /// The backups that have failed, with their damage.
    pub(super) failed: Vec<Base>,
}

/// The error after which another backup is tried.
pub(super) fn blame(backup: &Base, damage: Damage) -> Error {
    let damage = Some(damage);
    Error::new(BadBackup(Base {
        damage,
        ..backup.clone()
    }))
}

/// Blames the backup for the failure of its server, if an earlier backup can avoid that.
pub(super) fn judged(error: Error, copy: &Private, request: &Request, backup: &Base) -> Error {
    /// The SQLSTATEs of corrupted data, of a corrupted index, and of a record that does not fit its page.
    const CORRUPTED: [&str; 4] = ["XX001 FATAL:", "XX001 ERROR:", "XX002 ", "XX000 PANIC:"];
    // An earlier backup needs that WAL, too, so it only gives the data up to the gap.
    let cause = match replay::lacks_own_wal(copy) {
        true => (request.accept_short).then(|| "the archive lacks its own WAL".to_owned()),
        false => CORRUPTED.iter().find_map(|mark| copy.logged(mark).pop()),
    };
    cause.map_or(error, |cause| blame(backup, Damage::Failed(cause)))
}

impl Attempts {
    /// Empties the copy's directory for an earlier backup.
    ///
    /// # Errors
    /// `error` itself, with the earlier failures, unless another backup may avoid it.
    pub(super) async fn fall_back(
        &mut self,
        programs: &Programs,
        request: &Request,
        error: Error,
    ) -> Result<()> {
        let place = request.place();
        // A full disk can look like any damage.
        if let Some(shortage) = place.shortage().filter(|_| error.is::<BadBackup>()) {
            return Err(shortage.into());
        }
        match error.downcast_ref::<BadBackup>() {
            Some(BadBackup(backup)) if request.falls_back => {
                tracing::warn!("{error:#}");
                self.failed.push(backup.clone());
                let is_ours = matches!(request.source, Source::Repository(_));
                if is_ours && request.purpose == Purpose::Cluster {
                    request.server(programs).abort().await;
                    let version = programs.ctx.major_version().await?;
                    tablespaces::remove_restored(&request.dir, version)?;
                }
                place.clear(programs).await
            }
            _ if self.failed.is_empty() => Err(error),
            _ if matches!(error.downcast_ref(), Some(Refusal::Damaged(_))) => Err(error),
            _ => Err(error.context(format!(
                "each backup that was restored is damaged: {}. No earlier backup could be restored",
                damage_of(&self.failed)
            ))),
        }
    }
}
