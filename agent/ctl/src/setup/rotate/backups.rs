//! The passphrase, and the move to the new repository.
//!
//! The hosts get the passphrase first. Until the repository follows, the primary cannot archive, and keeps its WAL. In the
//! other order, it would create the new repository with the former passphrase.

use super::change::{Backups, Change};
use super::progress::{self, Here};
use crate::access::cluster::Cluster;
use crate::error::{CtlResult, says};
use crate::say;
use crate::setup::authority::fingerprint;
use crate::setup::bundle::set;
use crate::setup::files::{self, Access};
use crate::setup::host;
use crate::setup::survey::{self, By};
use garden_backup::State;
use garden_config::Location;
use proto::dcs::{Compare, ConfigRecord, Key, Op, Txn};
use serde_json::{Value, json};
use std::path::Path;

const REPOSITORY: &str = "/garden/backup/repository";

const PASSPHRASE_FILE: &str = "/garden/backup/passphrase_file";

/// Holds the new passphrase while `postgres` reads the new repository.
const TRIAL: &str = "/run/garden-rotate.passphrase";

/// Whether the kept directory had, or has now, this host's passphrase.
pub fn is_known(here: &Here, change: &Change) -> CtlResult<bool> {
    let Some((file, former)) = here
        .text(PASSPHRASE_FILE)
        .zip(change.former_passphrase.as_ref())
    else {
        return Ok(true);
    };
    let own = files::read(file)?;
    Ok(fingerprint(&own) == *former
        || change
            .backups
            .iter()
            .any(|new| new.passphrase == own.trim()))
}

fn is_at(repository: Option<&str>, new: &Backups) -> bool {
    let location = repository.and_then(|text| text.parse::<Location>().ok());
    location.is_some_and(|location| location.to_string() == new.repository)
}

/// Fails unless this host can use the new repository, and it has no backups of this cluster's name.
pub fn check(here: &Here, cluster: &Cluster, new: &Backups) -> CtlResult<()> {
    let dynamic = json!(cluster.view.config.document());
    let present = dynamic.pointer(REPOSITORY).and_then(Value::as_str);
    let file = here.text(PASSPHRASE_FILE);
    let (Some(file), Some(_), None) = (file, present, here.text(REPOSITORY)) else {
        return says(
            "the passphrase can be replaced only with garden.backup.passphrase_file in this host's file, and \
             garden.backup.repository in the dynamic configuration alone",
            "nothing was changed. Move these settings there",
        );
    };
    // So it is after a restore from a directory whose rotation had not ended.
    if is_at(present, new) && files::read(file)?.trim() == new.passphrase {
        return Ok(());
    }
    let moved = json!({"repository": new.repository, "passphrase_file": TRIAL});
    let sections = [&dynamic, &here.config].map(|config| config.pointer("/garden/backup"));
    let backup = survey::merged(sections.into_iter().flatten().chain([&moved]));
    files::write(TRIAL, &new.passphrase, Access::user("postgres")?)?;
    let contents = survey::read(&cluster.scope, &backup, By::Postgres);
    files::remove(TRIAL)?;
    let problem = match contents? {
        Ok(contents) if !contents.exists => {
            return host::must_write_backups(new.repository.parse().ok());
        }
        Ok(_) => String::from("it has backups of this cluster's name"),
        Err(why) => why,
    };
    says(
        format!("{} cannot be the new repository: {problem}", new.repository),
        "nothing was changed. Repeat `gardenctl rotate begin` with an empty one",
    )
}

/// Installs the passphrase. The host that completes that on all running members sets the repository.
pub async fn switch(here: &Here, cluster: &Cluster, id: &str, new: &Backups) -> CtlResult<()> {
    let file = Path::new(here.text(PASSPHRASE_FILE).unwrap_or_default());
    // A link stays a link.
    let file = std::fs::canonicalize(file).map_err(files::failed("read", file))?;
    files::put(&file, format!("{}\n", new.passphrase), Access::of(&file)?)?;
    let rotation = progress::note(cluster, id, &here.me, |it| &mut it.has_passphrase).await?;
    if rotation.has_moved_backups {
        return Ok(());
    }
    let mut members = cluster.members().map(|(name, _)| name.as_str());
    if let Some(name) = members.find(|name| !rotation.has_passphrase.contains(*name)) {
        return says(format!("{name} does not have the new passphrase yet"), "");
    }
    let ConfigRecord::Document {
        document, modified, ..
    } = &cluster.view.config
    else {
        return says("the cluster has no dynamic configuration", "");
    };
    let mut document = json!(**document);
    if !is_at(document.pointer(REPOSITORY).and_then(Value::as_str), new) {
        set(
            &mut document,
            "/garden/backup",
            "repository",
            new.repository.clone(),
        );
        let put = Op::put(Key::Config, document.to_string());
        let txn = Txn::when(vec![Compare::Unchanged(Key::Config, *modified)], vec![put]);
        if !cluster.commit(&txn).await? {
            return says("the dynamic configuration has just changed", "");
        }
        say!("garden.backup.repository is now {}", new.repository);
    }
    let moved = progress::update(cluster, id, |rotation| {
        rotation.has_moved_backups = true;
        Ok(())
    });
    moved.await.map(drop)
}

/// What the leader knows of the new repository; `None` until it uses that one.
pub async fn state(here: &Here, cluster: &Cluster, new: &Backups) -> Option<State> {
    let replies = here.session.backups(cluster).await;
    let state = replies.get(cluster.leader()?)?.state()?;
    is_at(state.repository.as_deref(), new).then(|| state.clone())
}

/// Whether a trial has restored a backup that is in this repository.
pub fn is_proved(state: &State) -> bool {
    let first = state.backups.iter().map(|backup| backup.stop).min();
    state.restorable.is_some()
        && first
            .zip(state.last_proved)
            .is_some_and(|(first, proved)| proved >= first)
}
