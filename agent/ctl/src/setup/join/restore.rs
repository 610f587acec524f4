//! The part of `join` for a bundle of `init --restore-from`.
//!
//! The agent that creates the cluster does the restore, so it continues when `join` is interrupted. `join` gives the
//! agents what the lost etcd had: the settings, the strictness of commits, and the right to write to the repository.
//!
//! The worst case: the owner is wrong, and the old cluster still runs. It then stops archiving and reports that, and its
//! later commits are in no backup.

use super::trial::Trial;
use super::{backups, settings};
use crate::error::{CtlResult, says};
use crate::output::console;
use crate::setup::bundle::{self, Bundle, set};
use crate::setup::kept::Login;
use crate::setup::survey::{self, By};
use crate::setup::{files, host, in_use};
use crate::{prose, say};
use garden_backup::contents::Contents;
use garden_backup::ownership::Claim;
use garden_client::etcd::EtcdClient;
use jiff::Timestamp;
use proto::config::MODE_KEY;
use proto::core::judge::defaults;
use proto::dcs::hosts::Host;
use proto::dcs::{ClusterView, Compare, JoinedRecord, Key, Op, Snapshot, Txn};
use proto::ids::MemberName;
use proto::time::WallTime;
use serde_json::Value;

/// The JSON pointer of the options of the restore.
pub const ORDER: &str = "/bootstrap/backup";

/// What a restored cluster takes over from the lost one.
pub struct Succession {
    /// The token of the repository's writer.
    writer: String,
    hosts: Vec<Host>,
}

impl Succession {
    /// The write that is still missing, if any. It makes commits wait for the first clone, because these hosts count as
    /// joined, and lets the leader take the repository over.
    pub fn txn(&self, snapshot: &Snapshot) -> Option<Txn> {
        let stored = snapshot.entries.get(&Key::BackupToken.to_string());
        let before: Claim = serde_json::from_str(stored.map_or("{}", |it| &it.value)).ok()?;
        let claim = before
            .succeeding(&self.writer)
            .filter(|claim| *claim != before)?;
        let mut members = ClusterView::read(snapshot)
            .joined
            .unwrap_or_default()
            .members;
        for host in &self.hosts {
            let joined = members
                .entry(MemberName::new(host.name.clone()))
                .or_default();
            (joined.served, joined.defaults) = (true, true);
        }
        let as_read = |key: Key| match snapshot.entries.get(&key.to_string()) {
            Some(entry) => Compare::Unchanged(key, entry.modified),
            None => Compare::Absent(key),
        };
        Some(Txn::when(
            [Key::BackupToken, Key::Joined].map(as_read).into(),
            vec![
                Op::put(Key::BackupToken, serde_json::to_string(&claim).ok()?),
                Op::put(Key::Joined, JoinedRecord::value(&members)),
            ],
        ))
    }
}

fn is_rehearsal(bundle: &Bundle) -> bool {
    bundle.config["bootstrap"]["backup"]["staging"] == true
}

/// Reads the repository, and fails unless it has a backup.
pub fn read(bundle: &Bundle, trial: &Trial) -> CtlResult<Contents> {
    let (place, found) = backups::survey(bundle, trial)?;
    let why = match found {
        Ok(contents) if !contents.backups.is_empty() => return Ok(contents),
        Ok(_) => format!("{place} has no backup of this cluster"),
        Err(why) => why,
    };
    says(
        format!("nothing can be restored: {why}"),
        "nothing was changed. Check that the repository is mounted or reachable here. `gardenctl check-kept` tries the kept \
         directory, and `init` can be repeated with other options",
    )
}

/// `None` for a rehearsal.
pub fn succession(bundle: &Bundle, contents: &Contents) -> Option<Succession> {
    (!is_rehearsal(bundle)).then(|| Succession {
        writer: contents.writer.clone(),
        hosts: bundle.hosts.clone(),
    })
}

/// Gives the bundle the backups' version of PostgreSQL, and the lost cluster's settings.
pub fn complete(bundle: &mut Bundle, contents: &Contents) -> CtlResult<()> {
    if let Some(authority) = bundle
        .certs
        .get("ca.crt")
        .filter(|_| !bundle.has_new_secrets)
    {
        let password = bundle.text(&format!("{}/password", Login::Superuser.section()));
        in_use::must_be_current(contents, authority, password)?;
    }
    let target = bundle.config["bootstrap"]["backup"]["to"].as_str();
    let target = target.and_then(|text| text.parse::<Timestamp>().ok());
    let version = contents.version(target.map(|time| WallTime(time.as_millisecond())));
    if let Some(version) = version.filter(|_| bundle.text("/postgresql/bin_dir").is_none()) {
        let scope = bundle.scope().to_owned();
        bundle::use_postgres(&mut bundle.config, &scope, version);
    }
    survey::recency(contents).inspect(|text| prose!("In the repository, {text}."));
    if is_rehearsal(bundle) {
        return Ok(());
    }
    let Some(stored) = &contents.settings else {
        console::complain(
            "warning: the repository lacks the dynamic configuration, because no agent of this version has led the lost \
             cluster. The new one gets that of `init`. The member that restores leaves the former one in \
             DATA_DIR.garden/restored-settings.json",
        );
        // The leader would write this default only after the first commits.
        set(
            &mut bundle.config,
            "/bootstrap/dcs",
            MODE_KEY,
            defaults::MODE,
        );
        return Ok(());
    };
    let (config, notes) =
        settings::for_hosts(stored, &bundle.config["bootstrap"]["dcs"], &bundle.hosts);
    notes
        .iter()
        .for_each(|note| say!("Left out of the old settings: {note}"));
    must_have_files(&config)?;
    set(&mut bundle.config, "/bootstrap", "dcs", config);
    Ok(())
}

/// PostgreSQL would refuse to start without these files, but only after the whole restore.
fn must_have_files(config: &Value) -> CtlResult<()> {
    let parameters = config["postgresql"]["parameters"]
        .as_object()
        .into_iter()
        .flatten();
    for (name, value) in
        parameters.filter(|(name, _)| name.starts_with("ssl_") && name.ends_with("_file"))
    {
        let path = value.as_str().unwrap_or_default();
        if path.starts_with('/') && !path.starts_with(host::CERTS) && !files::exists(path)? {
            return says(
                format!("the cluster's {name} is {path}, which this host lacks"),
                "nothing was changed. Put that file there, and repeat the command",
            );
        }
    }
    Ok(())
}

/// Fails unless the agent would find a backup that reaches the target and fits on the disk.
pub async fn must_be_possible(
    bundle: &Bundle,
    trial: &Trial,
    client: &EtcdClient,
) -> CtlResult<()> {
    let mut command = survey::agent(By::Postgres)?;
    let dir = bundle.text("/postgresql/data_dir").unwrap_or_default();
    command.args(["recover", "--bootstrap", "--dry-run", "--into", dir]);
    command.arg(trial.file(bundle)?);
    for (key, value) in bundle.config["bootstrap"]["backup"]
        .as_object()
        .into_iter()
        .flatten()
    {
        let option = format!("--{}", key.replace('_', "-"));
        command.arg(
            value
                .as_str()
                .map_or(option.clone(), |text| format!("{option}={text}")),
        );
    }
    match survey::output(&mut command)? {
        _ if backups::begun(client).await.is_some() => {
            prose!("Another member has begun the restore, with the options of its own bundle.");
        }
        Ok(plan) => plan.lines().for_each(|line| prose!("{line}")),
        Err(why) => {
            return says(
                format!("the cluster cannot be restored: {why}"),
                "nothing was changed. Remove the cause, or repeat `gardenctl init` with other options",
            );
        }
    }
    Ok(())
}

/// Fails unless the options of a restore may still be replaced on a host that has joined. Only its own data counts:
/// the first host that gets the new options begins the restore, and the others must still be able to follow.
pub fn must_be_open() -> CtlResult<()> {
    let dir = host::local_config()?.data_dir().unwrap_or_default();
    if files::entries(dir)?.is_empty() {
        return Ok(());
    }
    says(
        "a restore with other options is running, or has succeeded",
        "nothing was changed. `gardenctl restore --to TIME` takes the restored cluster to another time",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::names;
    use proto::dcs::Entry;

    fn apply(snapshot: &mut Snapshot, key: &Key, value: &str) {
        let entry = Entry {
            value: value.to_owned(),
            lease: Default::default(),
            created: Default::default(),
            modified: Default::default(),
        };
        snapshot.entries.insert(key.to_string(), entry);
    }

    #[test]
    fn commits_are_strict_before_the_first_clone_and_the_repository_is_taken_only_once() {
        let succession = Succession {
            writer: "old".into(),
            hosts: names::list("a=10.0.0.1,b=10.0.0.2,c=10.0.0.3").expect("hosts"),
        };
        let mut snapshot = Snapshot::default();
        apply(
            &mut snapshot,
            &Key::Config,
            r#"{"synchronous_mode": "quorum"}"#,
        );
        // The leader may have been faster.
        apply(
            &mut snapshot,
            &Key::BackupToken,
            r#"{"reads": "old", "keeps_wal": true}"#,
        );
        let is_strict = |snapshot: &Snapshot| {
            let config = defaults::of_view(&ClusterView::read(snapshot));
            config.expect("a configuration").synchronous_mode_strict
        };
        assert!(!is_strict(&snapshot));
        for op in succession.txn(&snapshot).expect("a write").then {
            let Op::Put { key, value, .. } = op else {
                panic!("{op:?}")
            };
            apply(&mut snapshot, &key, &value);
        }
        let claim: Claim =
            serde_json::from_str(&snapshot.entries["backup_token"].value).expect("a claim");
        assert!(
            is_strict(&snapshot) && claim.keeps_wal && claim.inherits.as_deref() == Some("old")
        );
        assert!(succession.txn(&snapshot).is_none());

        apply(
            &mut snapshot,
            &Key::BackupToken,
            r#"{"token": "own", "reads": "later"}"#,
        );
        assert!(succession.txn(&snapshot).is_none());
    }
}
