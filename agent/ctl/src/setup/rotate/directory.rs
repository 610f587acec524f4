//! `rotate begin` and `rotate end`, in the kept directory. They need neither root nor a network.
//!
//! The directory cannot change at the same moment as the cluster, so it gets the new secrets first, and keeps a complete
//! copy of itself until the end. In the other order, a restore would silently use a repository that has ceased to get WAL.

use super::change::{Backups, Change, FORMAT, receipt};
use crate::args::RotateBegin;
use crate::error::{CtlResult, says};
use crate::setup::authority::{Authority, HOST_DAYS, fingerprint, secret, server_names};
use crate::setup::bundle::set;
use crate::setup::files::{self, Access};
use crate::setup::kept::{Kept, Login, PASSPHRASE, bundles};
use crate::setup::make_certs::{self, ROTATION};
use crate::setup::names;
use crate::{prose, say};
use garden_config::Location;
use proto::dcs::hosts::Host;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;

/// The copy of the kept directory, in the folder [`ROTATION`].
const BEFORE: &str = "before";

/// The file with the [`Plan`], in that folder.
const PLAN: &str = "plan.json";

/// The folder with a folder for each former passphrase.
const FORMER: &str = "former";

/// The files that [`Kept`] leaves to others.
const AUTHORITY_FILES: [&str; 3] = ["ca.key", "ca.crt", make_certs::ALSO];

/// The new secrets. They are made once, so a repeated `begin` has the same.
#[derive(Serialize, Deserialize)]
struct Plan {
    begun: i64,
    /// `ca.crt` and `ca.key`.
    authority: Option<(String, String)>,
    passwords: BTreeMap<String, String>,
    backups: Option<Backups>,
}

/// Makes the new secrets, and the files of the hosts.
pub fn begin(args: &RotateBegin) -> CtlResult<()> {
    let hosts = names::new_hosts(&args.hosts.join(","))?;
    let folder = args.dir.join(ROTATION);
    let earlier = Plan::read(&folder)?;
    let is_new = earlier.is_none();
    let before = match is_new {
        true => Kept::read(&args.dir)?,
        false => Kept::read(&folder.join(BEFORE))?,
    };
    let plan = Plan::make(args, &before, earlier)?;
    let changes = plan.changes(&before, &hosts)?;
    if is_new {
        let new = files::unfinished(&folder);
        files::remove(&new)?;
        files::make_dir(new.join(BEFORE), 0o700)?;
        copy(&before, &new.join(BEFORE))?;
        plan.write(&new)?;
        files::rename(&new, &folder)?;
    } else {
        plan.write(&folder)?;
    }
    plan.put_into(&args.dir, before)?;
    say!("==> {} has the new secrets", args.dir.display());
    for change in &changes {
        change.write(&folder.join(format!("{}.rotation", change.host.name)))?;
    }
    let trusted = changes.first().and_then(|change| {
        let former = change.former_authority.as_deref()?;
        Some(format!("{}{former}", change.authority()?))
    });
    if let Some(both) = trusted {
        files::write(folder.join("ca.crt"), both, Access::PRIVATE)?;
        prose!(
            "Give {}/ca.crt to the applications. It has both authorities.",
            folder.display()
        );
    }
    say!(
        "Copy each file from {} to its host, and run there as root:",
        folder.display()
    );
    for Host { name, address } in &hosts {
        say!("  {address}: gardenctl rotate prepare {name}.rotation");
    }
    Ok(())
}

/// Deletes what is no longer needed. The receipt of a cancelled rotation puts the former secrets back.
pub fn end(dir: &Path, given: &str) -> CtlResult<()> {
    let (folder, kept) = (dir.join(ROTATION), Kept::read(dir)?);
    let removed = files::unfinished(&folder);
    let Some(plan) = Plan::read(&folder)? else {
        files::remove(removed)?;
        say!("No secret of {} is being replaced.", dir.display());
        return Ok(());
    };
    let before = Kept::read(&folder.join(BEFORE))?;
    let is_given = |is_cancelled: &bool| given.trim() == receipt(&plan.id(), *is_cancelled);
    let Some(is_cancelled) = [false, true].into_iter().find(is_given) else {
        return says(
            format!("{given:?} is not the receipt of this rotation"),
            "nothing was changed. `gardenctl rotate finish` prints it when all hosts have finished",
        );
    };
    if let Some(backups) = Backups::of(&before).filter(|_| plan.backups.is_some() && !is_cancelled)
    {
        let date = jiff::Timestamp::from_millisecond(plan.begun).unwrap_or_default();
        let name = format!("{}-{}", date.strftime("%F"), given.trim());
        let former = dir.join(FORMER).join(name);
        files::make_dir(&former, 0o700)?;
        for (file, text) in [
            (PASSPHRASE, &backups.passphrase),
            ("repository", &backups.repository),
        ] {
            files::write(former.join(file), format!("{text}\n"), Access::PRIVATE)?;
        }
        say!(
            "==> {} has the passphrase of {}",
            former.display(),
            backups.repository
        );
    }
    if is_cancelled {
        copy(&before, &kept.dir)?;
    } else {
        plan.put_into(dir, before)?;
        // They have the former secrets. What else only they had is in files of its own now.
        bundles(dir)?.into_iter().try_for_each(files::remove)?;
    }
    files::remove(&removed)?;
    files::rename(&folder, &removed)?;
    files::remove(removed)?;
    prose!(
        "Success: {} has the {} secrets. Update each copy of it.",
        dir.display(),
        if is_cancelled { "former" } else { "new" }
    );
    Ok(())
}

/// Gives another directory the files of this one, and no further key or password.
fn copy(kept: &Kept, to: &Path) -> CtlResult<()> {
    for name in AUTHORITY_FILES {
        match files::read_if_there(kept.dir.join(name))? {
            Some(text) => files::write(to.join(name), text, Access::PRIVATE)?,
            None => files::remove(to.join(name))?,
        }
    }
    let mut unknown = Login::ALL
        .into_iter()
        .filter(|login| !kept.passwords.contains_key(login));
    unknown.try_for_each(|login| files::remove(to.join(login.file())))?;
    let dir = to.to_owned();
    Kept {
        dir,
        ..kept.clone()
    }
    .write()
}

impl Backups {
    fn of(kept: &Kept) -> Option<Self> {
        Some(Self {
            passphrase: kept.files.get(PASSPHRASE)?.trim().to_owned(),
            repository: kept.record.backup.0.get("repository")?.as_str()?.to_owned(),
        })
    }
}

impl Plan {
    fn read(folder: &Path) -> CtlResult<Option<Self>> {
        let text = files::read_if_there(folder.join(PLAN))?;
        let plan = text.map(|text| serde_json::from_str(&text)).transpose();
        plan.or_else(|_| {
            says(
                format!("{} is damaged", folder.join(PLAN).display()),
                "use another copy of the directory",
            )
        })
    }

    fn write(&self, folder: &Path) -> CtlResult<()> {
        files::write(
            folder.join(PLAN),
            format!("{:#}\n", json!(self)),
            Access::PRIVATE,
        )
    }

    fn id(&self) -> String {
        fingerprint(&json!(self).to_string())
    }

    /// A repetition may name another repository, because a host may have refused the first.
    fn make(args: &RotateBegin, before: &Kept, earlier: Option<Self>) -> CtlResult<Self> {
        let repository = args
            .backup
            .as_deref()
            .map(|text| new_repository(before, text));
        let repository = repository.transpose()?;
        if args.authority && !files::exists(before.dir.join("ca.crt"))? {
            return says(
                format!("{} has no ca.crt", args.dir.display()),
                "nothing was changed. Each host has a copy in /etc/garden-agent/certs",
            );
        }
        if let Some(mut plan) = earlier {
            let replaced = (
                plan.authority.is_some(),
                !plan.passwords.is_empty(),
                plan.backups.is_some(),
            );
            if replaced != (args.authority, args.passwords, args.passphrase) {
                return says(
                    format!("other secrets of {} are being replaced", args.dir.display()),
                    "nothing was changed. Complete that rotation first, or cancel it with `gardenctl rotate finish --cancel NAME.rotation` on each host",
                );
            }
            if let Some((backups, repository)) = plan.backups.as_mut().zip(repository) {
                backups.repository = repository;
            }
            return Ok(plan);
        }
        let authority = args.authority.then(Authority::generate).transpose()?;
        let logins = Login::ALL.iter().filter(|_| args.passwords);
        let passwords = logins.map(|login| Ok((login.file().to_owned(), secret()?)));
        let passphrase = secret()?;
        Ok(Self {
            begun: jiff::Timestamp::now().as_millisecond(),
            authority: authority.map(|made| (made.pem.clone(), made.key())),
            passwords: passwords.collect::<CtlResult<_>>()?,
            backups: repository.map(|repository| Backups {
                passphrase,
                repository,
            }),
        })
    }

    fn changes(&self, before: &Kept, hosts: &[Host]) -> CtlResult<Vec<Change>> {
        let authority = self.authority.as_ref();
        let authority = authority.map(|(pem, key)| Authority::load(pem.clone(), key));
        let (authority, server) = (authority.transpose()?, server_names(hosts, before.also()?));
        let change = |host: &Host| {
            let certs = authority
                .as_ref()
                .map(|it| it.issue(host, &server, HOST_DAYS));
            Ok(Change {
                garden_rotation: FORMAT,
                id: self.id(),
                begun: self.begun,
                scope: before.record.name.clone(),
                host: host.clone(),
                hosts: hosts.to_vec(),
                former_authority: files::read_if_there(before.dir.join("ca.crt"))?,
                former_passphrase: before.files.get(PASSPHRASE).map(|text| fingerprint(text)),
                certs: certs.transpose()?.unwrap_or_default(),
                passwords: self.passwords.clone(),
                backups: self.backups.clone(),
            })
        };
        hosts.iter().map(change).collect()
    }

    /// Writes the kept directory with the new secrets in place of the former ones.
    fn put_into(&self, dir: &Path, mut kept: Kept) -> CtlResult<()> {
        if let Some((pem, key)) = &self.authority {
            files::write(dir.join("ca.key"), key, Access::PRIVATE)?;
            files::write(dir.join("ca.crt"), pem, Access::PRIVATE)?;
        }
        for login in Login::ALL {
            let new = self.passwords.get(login.file());
            kept.passwords.extend(new.map(|text| (login, text.clone())));
        }
        if let Some(backups) = &self.backups {
            let passphrase = format!("{}\n", backups.passphrase);
            kept.files.insert(PASSPHRASE.to_owned(), passphrase);
            set(
                &mut kept.record.backup.0,
                "",
                "repository",
                backups.repository.clone(),
            );
        }
        kept.dir = dir.to_owned();
        kept.write()
    }
}

/// The usual form of a repository that can take the place of the present one.
fn new_repository(kept: &Kept, text: &str) -> CtlResult<String> {
    let present = Backups::of(kept).and_then(|it| it.repository.parse::<Location>().ok());
    let problem = match (text.parse::<Location>(), present) {
        (Err(why), _) => format!("--backup: {why}"),
        (_, None) => format!(
            "{} has no passphrase, or names no repository",
            kept.dir.display()
        ),
        (Ok(new), Some(present)) if new == present => {
            format!("{new} is the present repository, whose passphrase cannot be changed")
        }
        (Ok(Location::S3 { .. }), Some(Location::Directory(_))) => {
            String::from("the hosts have no keys for S3")
        }
        (Ok(new), Some(_)) => return Ok(new.to_string()),
    };
    says(
        problem,
        "nothing was changed; see `gardenctl rotate begin --help`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, Command, RotateStep};
    use clap::Parser;

    const ALL: &str = "a=10.0.0.1 --passwords --authority --passphrase --backup /new";

    /// The directory of version 0.6.0 without its bundles, with a repository in a directory.
    fn released() -> tempfile::TempDir {
        let stored =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/offline/stored/94ee1563/init");
        let (mut kept, temp) = (
            Kept::read(&stored).expect("read"),
            tempfile::tempdir().expect("made"),
        );
        kept.passwords.retain(|login, _| *login == Login::Superuser);
        kept.record.backup.0 = json!({"repository": "/old"});
        copy(&kept, temp.path()).expect("copied");
        temp
    }

    fn run(dir: &Path, line: &str) -> CtlResult<()> {
        let dir = dir.to_string_lossy();
        let words = ["gardenctl", "rotate", "begin", &dir]
            .into_iter()
            .chain(line.split(' '));
        match Cli::try_parse_from(words)?.command {
            Command::Rotate(crate::args::Rotate {
                step: RotateStep::Begin(args),
            }) => begin(&args),
            _ => panic!("another command"),
        }
    }

    fn contents(dir: &Path) -> BTreeMap<std::path::PathBuf, String> {
        let paths = files::entries(dir)
            .expect("listed")
            .into_iter()
            .filter(|path| path.is_file());
        paths
            .map(|path| (path.clone(), files::read(path).expect("read")))
            .collect()
    }

    #[test]
    fn the_directory_has_the_secrets_of_the_hosts_and_keeps_the_former_passphrase() {
        let temp = released();
        let (dir, before) = (temp.path(), Kept::read(temp.path()).expect("read"));
        files::remove(dir.join("ca.key")).expect("lost");
        run(dir, ALL).expect("begun");
        let read = || Change::read(&dir.join("rotation/a.rotation")).expect("a file");
        let change = read();
        run(dir, ALL).expect("repeated");
        assert_eq!(read().id, change.id);
        assert!(
            run(dir, "a=10.0.0.1 --passwords").is_err()
                && make_certs::must_be_settled(dir).is_err()
        );
        assert!(end(dir, "00000000").is_err());
        files::write(dir.join("a.bundle"), "former", Access::PRIVATE).expect("written");
        end(dir, &receipt(&change.id, false)).expect("ended");
        assert!(bundles(dir).expect("listed").is_empty());

        let kept = Kept::read(dir).expect("read");
        assert_eq!(
            Some(&*kept.authority().expect("whole").pem),
            change.authority()
        );
        for login in Login::ALL {
            assert_eq!(change.password(login), Some(&*kept.passwords[&login]));
        }
        assert_eq!(json!(Backups::of(&kept)), json!(change.backups));
        let former = &files::entries(dir.join(FORMER)).expect("listed")[0];
        assert_eq!(
            files::read(former.join(PASSPHRASE)).expect("read"),
            before.files[PASSPHRASE]
        );
        assert_eq!(
            files::read(former.join("repository")).expect("read"),
            "/old\n"
        );
        assert!(!dir.join(ROTATION).exists());
    }

    #[test]
    fn a_refused_or_cancelled_rotation_leaves_the_files_as_they_were() {
        let temp = released();
        let (dir, before) = (temp.path(), contents(temp.path()));
        for line in [
            "a=10.0.0.1",
            "a=db.test --passwords",
            "a=10.0.0.1 --passphrase",
            "a=10.0.0.1 --passwords --backup /new",
            "a=10.0.0.1 --passphrase --backup /old/",
            "a=10.0.0.1 --passphrase --backup new",
            "a=10.0.0.1 --passphrase --backup s3://b/p",
        ] {
            assert!(run(dir, line).is_err(), "{line}");
            assert!(
                contents(dir) == before && !dir.join(ROTATION).exists(),
                "{line}"
            );
        }
        run(dir, ALL).expect("begun");
        assert!(contents(dir) != before);
        let change = Change::read(&dir.join("rotation/a.rotation")).expect("a file");
        end(dir, &receipt(&change.id, true)).expect("cancelled");
        assert!(contents(dir) == before);
    }
}
