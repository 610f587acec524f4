//! `check-kept`: proves that the directory of `init` opens the backups. It needs pgBackRest, but no host of the cluster.

use super::authority::secret;
use super::files::{self, Access};
use super::host::ETC;
use super::in_use;
use super::init::repository;
use super::kept::{Kept, Login};
use super::survey::{self, By};
use crate::args::CheckKept;
use crate::error::{CtlResult, says};
use crate::output::console;
use crate::{prose, say};
use garden_backup::contents::Contents;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// The default schedule makes a backup each day. After this many days without one, the cluster probably writes elsewhere.
const STALE_DAYS: i64 = 8;

/// Reads the repository with nothing but the directory and the options.
pub fn check_kept(args: &CheckKept) -> CtlResult<()> {
    let before = Kept::read(&args.dir)?;
    let mut kept = before.clone();
    repository::apply(&args.repository, &mut kept)?;
    kept.must_open_backups()?;
    let work = std::env::temp_dir().join(format!("garden-kept-{}", secret()?));
    let made = std::fs::DirBuilder::new().mode(0o700).create(&work);
    made.map_err(files::failed("create", &work))?;
    let contents = read(&kept, &work);
    files::remove(&work)?;
    let (dir, place) = (kept.dir.display(), repository::place(&kept.record));
    let contents = contents?.or_else(|why| {
        says(
            format!("{dir} does not open the backups: {why}"),
            "this machine needs pgBackRest, and access to the repository. If that is elsewhere here, add --backup",
        )
    })?;
    let Some(recency) = survey::recency(&contents) else {
        return says(
            format!(
                "this machine finds no sound backup of cluster {} in {place}",
                kept.record.name
            ),
            "check that it is mounted here. If it has another path here, or the cluster has another repository now, name that with --backup",
        );
    };
    prose!("{dir} opens the backups in {place}: {recency}.");
    let password = kept.passwords.get(&Login::Superuser).map(String::as_str);
    in_use::must_be_current(&contents, &kept.authority()?.pem, password)?;
    say!("Its ca.key belongs to its ca.crt.");
    warn(&contents);
    if args.save {
        repository::keep_former(&before, &kept)?;
        kept.write()?;
        say!("Saved: a restore from {dir} uses this repository.");
    } else if (&kept.record, &kept.files) != (&before.record, &before.files) {
        prose!("If the hosts use these options, too, record them for a restore with --save.");
    }
    Ok(())
}

fn read(kept: &Kept, work: &Path) -> CtlResult<Result<Contents, String>> {
    for (name, text) in &kept.files {
        files::write(work.join(name), text, Access::PRIVATE)?;
    }
    let (shared, own) = &kept.record.backup;
    let mut own = own.clone();
    super::bundle::move_paths(&mut own, ETC, &work.to_string_lossy());
    survey::read(
        &kept.record.name,
        &survey::merged([shared, &own]),
        By::Caller,
    )
}

fn warn(contents: &Contents) {
    let newest = contents.backups.iter().map(|backup| backup.stop.0).max();
    let age = jiff::Timestamp::now().as_millisecond() - newest.unwrap_or_default();
    let days = age / (24 * 3600 * 1000);
    if days >= STALE_DAYS {
        console::complain(&format!(
            "warning: the newest backup is {days} days old. If the cluster has another repository or passphrase now, this directory is outdated"
        ));
    }
    if contents.settings.is_none() {
        console::complain(
            "warning: the repository lacks the dynamic configuration. A leader with this version stores it by itself",
        );
    }
}
