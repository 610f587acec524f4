//! `init` for hosts that restore a cluster from its backups.
//!
//! A replacement keeps the secrets, and so the directory. A rehearsal only reads that directory, and gets an authority and
//! passwords of its own, so that none of its hosts can reach the cluster that may still run.

use super::{apply, blank, directory, make, must_be_name, repository, write};
use crate::args::Init;
use crate::error::{CtlResult, says};
use crate::output::moment;
use crate::setup::authority::secret;
use crate::setup::bundle::{Bundle, Etcd};
use crate::setup::files;
use crate::setup::kept::{self, Kept, PASSPHRASE};
use crate::{prose, say};
use garden_config::backup::Syntax;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::{Map, Value, json};
use std::path::Path;

/// Writes the bundles, and returns their directory.
pub fn prepare(args: &Init) -> CtlResult<Kept> {
    let asked = &args.restore;
    if !asked.old_cluster_is_gone && !asked.rehearsal {
        return says(
            "the old cluster may still run, and the new one would take its backups over",
            "if none of its hosts can start again, add --old-cluster-is-gone. To try the restore beside it, add --rehearsal",
        );
    }
    if args.repository.backup.as_deref() == Some("none") {
        return says(
            "--backup none has nothing to restore",
            "name the repository",
        );
    }
    let before = match (&asked.restore_from, &asked.passphrase_file) {
        (Some(dir), _) => Kept::read(dir)?,
        (None, file) => with_passphrase(args, file.as_deref().unwrap_or(Path::new("")))?,
    };
    let mut kept = before.clone();
    kept.record.also = before.also()?;
    apply(args, &mut kept)?;
    kept.must_open_backups()?;
    let (mut order, to) = order(args)?;
    let (name, place) = (
        kept.record.name.clone(),
        repository::place(&kept.record).to_owned(),
    );
    if asked.rehearsal {
        make_harmless(args, &mut kept, &mut order)?;
    }
    kept.record.restore = Some(order.into());
    kept.record.has_new_secrets = asked.rehearsal || asked.restore_from.is_none();
    let kept = match (&asked.restore_from, asked.rehearsal) {
        (Some(_), false) if args.dir.is_some() => {
            return says(
                "the bundles of a restore go into the kept directory, so that there is only one",
                "leave --dir out",
            );
        }
        (Some(_), false) => rewrite(&before, kept)?,
        _ => made_or_rewritten(kept)?,
    };
    prose!("`gardenctl join` will restore cluster {name} from {place}, up to {to}.");
    Ok(kept)
}

fn with_passphrase(args: &Init, file: &Path) -> CtlResult<Kept> {
    let (mut kept, text) = (blank(args)?, files::read(file)?);
    if text.trim().is_empty() || !Syntax::Line.accepts(text.trim()) {
        return says(
            format!(
                "{} is empty, or has more than the passphrase",
                file.display()
            ),
            "put only the passphrase into the file, in one line",
        );
    }
    kept.files
        .insert(PASSPHRASE.into(), format!("{}\n", text.trim()));
    Ok(kept)
}

/// `bootstrap.backup`, and the target in words. The target is fixed here, because the hosts may have another zone.
fn order(args: &Init) -> CtlResult<(Map<String, Value>, String)> {
    let (asked, zone) = (&args.restore, TimeZone::system());
    let now = Timestamp::now().to_zoned_datetime(zone.clone());
    let target = moment::target(asked.to.as_deref().unwrap_or("latest"), &now);
    let target = target.or_else(|(text, advice)| says(text, advice))?;
    let to = target.map_or_else(|| "latest".into(), |time| time.to_string());
    let mut order = Map::from_iter([("to".into(), to.into())]);
    for (key, is_set) in [
        ("accept_short", asked.accept_short),
        ("accept_damage", asked.accept_damage),
    ] {
        order.extend(is_set.then(|| (key.into(), true.into())));
    }
    let words = target.map(|time| moment::echo(time, &zone));
    Ok((
        order,
        words.unwrap_or_else(|| "the end of the archive".into()),
    ))
}

/// Names the repository only for the bootstrap, as `garden-agent clone` does, so that the cluster never writes to it.
fn make_harmless(args: &Init, kept: &mut Kept, order: &mut Map<String, Value>) -> CtlResult<()> {
    let record = &mut kept.record;
    let shared = &record.backup.0;
    let stanza = shared.get("stanza").cloned().unwrap_or(json!(record.name));
    order.extend([
        ("from".into(), shared["repository"].clone()),
        ("stanza".into(), stanza),
        ("staging".into(), true.into()),
    ]);
    let s3 = shared.get("s3").map(|s3| ("s3".into(), s3.clone()));
    let shared = Map::from_iter(s3.into_iter().chain([("check".into(), false.into())]));
    record.backup.0 = shared.into();
    record.notify = Map::from_iter([("check".into(), false.into())]);
    record.name.push_str("-rehearsal");
    must_be_name(&record.name)?;
    // No application that is set up for production may take the rehearsal for it.
    record.also = crate::setup::names::addresses(&args.also.join(","))?;
    kept.dir = directory(args, &record.name)?;
    kept.passwords.clear();
    kept.complete_passwords()
}

/// Makes a new directory. One from the same kind of restore keeps its secrets, because hosts may have joined.
fn made_or_rewritten(mut kept: Kept) -> CtlResult<Kept> {
    let is_rehearsal = |order: &Value| order.get("staging").is_some();
    let kind = |record: &kept::Record| {
        (
            record.name.clone(),
            record.restore.as_ref().map(is_rehearsal),
        )
    };
    if Kept::record_in(&kept.dir)?.is_none_or(|found| kind(&found) != kind(&kept.record)) {
        return make(kept);
    }
    let before = Kept::read(&kept.dir)?;
    kept.passwords.extend(before.passwords.clone());
    rewrite(&before, kept)
}

/// Replaces the bundles in a directory that has the authority.
fn rewrite(before: &Kept, kept: Kept) -> CtlResult<Kept> {
    let authority = kept.authority()?;
    let (former, hosts) = (kept::bundles(&kept.dir)?, &kept.record.hosts);
    // If the command is repeated, some hosts may have joined with these bundles.
    let token = |bundle: Bundle| match bundle.etcd {
        Etcd::Founder { ref token, .. } if bundle.restores() && bundle.hosts == *hosts => {
            Some(token.clone())
        }
        _ => None,
    };
    let token = former
        .iter()
        .find_map(|path| token(Bundle::read(path).ok()?));
    repository::keep_former(before, &kept)?;
    write(&kept, &authority, &token.map_or_else(secret, Ok)?)?;
    let is_new = |path: &Path| {
        hosts
            .iter()
            .any(|host| super::bundle_path(&kept.dir, host) == path)
    };
    former
        .iter()
        .filter(|path| !is_new(path))
        .try_for_each(files::remove)?;
    say!("==> wrote new bundles to {}", kept.dir.display());
    Ok(kept)
}
