//! `make-certs`.

use super::authority::{Authority, Certificate, Names, server_names};
use super::files::{self, Access};
use super::names;
use crate::args::MakeCerts;
use crate::error::{CtlResult, says};
use crate::say;
use std::path::Path;

/// The folder that the directory has while `rotate` replaces its secrets.
pub const ROTATION: &str = "rotation";

/// The file with the names of `--also`, one in each line.
pub const ALSO: &str = "also";

/// Makes the authority if it is missing, and a directory with certificates for each member that has none.
pub fn make_certs(args: &MakeCerts) -> CtlResult<()> {
    let (dir, hosts) = (&args.dir, names::list(&args.members.join(","))?);
    must_be_settled(dir)?;
    let earlier = files::read_if_there(dir.join(ALSO))?.unwrap_or_default();
    let also: Names = names::addresses(&format!("{earlier},{}", args.also.join(",")))?;
    let mut wanted = Vec::new();
    for host in &hosts {
        let own = dir.join(&host.name);
        if args.renew || !files::exists(&own)? {
            wanted.push(host);
            continue;
        }
        must_name(&own, "etcd.crt", [&host.address])?;
        must_name(&own, "server.crt", &also)?;
        say!("==> {} stays as it is", own.display());
    }
    if args.renew && !files::exists(dir.join("ca.key"))? {
        return says(
            format!(
                "{} has no ca.key, so it cannot renew certificates",
                dir.display()
            ),
            "nothing was changed. If that key is lost, `gardenctl rotate` gives the cluster a new authority",
        );
    }
    let authority = authority(dir)?;
    if !also.is_empty() {
        files::write(dir.join(ALSO), lines(&also), Access::PRIVATE)?;
    }
    let server = server_names(&hosts, also);
    for host in wanted {
        let own = dir.join(&host.name);
        let is_new = !files::exists(&own)?;
        let into = if is_new {
            files::unfinished(&own)
        } else {
            own.clone()
        };
        files::make_dir(&into, 0o700)?;
        for (file, text) in authority.issue(host, &server, args.days)? {
            files::write(into.join(file), text, Access::PRIVATE)?;
        }
        if is_new {
            files::rename(&into, &own)?;
        }
        say!("==> made {}, valid for {} days", own.display(), args.days);
    }
    Ok(())
}

/// The content of [`ALSO`].
pub fn lines(also: &Names) -> String {
    also.iter().flat_map(|name| [name.as_str(), "\n"]).collect()
}

fn must_name<'a>(
    dir: &Path,
    file: &str,
    names: impl IntoIterator<Item = &'a String>,
) -> CtlResult<()> {
    let found = Certificate::from_pem(&files::read(dir.join(file))?)?.names;
    match names.into_iter().find(|name| !found.contains(*name)) {
        Some(name) => says(
            format!("the certificates in {} are not for {name}", dir.display()),
            "use --renew",
        ),
        None => Ok(()),
    }
}

/// The authority of the directory. It is made only if nothing shows that there was one.
fn authority(dir: &Path) -> CtlResult<Authority> {
    let (certificate, key) = (dir.join("ca.crt"), dir.join("ca.key"));
    // While this file exists, the authority is incomplete and has signed nothing.
    let pending = dir.join("ca.crt.pending");
    if files::exists(&certificate)? || (files::exists(&key)? && !files::exists(&pending)?) {
        return Authority::load(files::read(certificate)?, &files::read(key)?);
    }
    let signed = |entry: &&std::path::PathBuf| {
        entry.join("ca.crt").exists() || entry.extension().is_some_and(|kind| kind == "bundle")
    };
    if let Some(entry) = files::entries(dir)?.iter().find(signed) {
        return says(
            format!(
                "{} exists, but {} and {} do not",
                entry.display(),
                certificate.display(),
                key.display()
            ),
            "put them back, or use a new directory",
        );
    }
    let authority = Authority::generate()?;
    files::make_dir(dir, 0o700)?;
    files::write(&pending, &authority.pem, Access::PRIVATE)?;
    files::write(&key, authority.key(), Access::PRIVATE)?;
    files::rename(&pending, &certificate)?;
    say!("==> made {} and {}", certificate.display(), key.display());
    Ok(authority)
}

/// Fails between `rotate begin` and `rotate end`, when the directory's authority may not be that of the hosts.
pub fn must_be_settled(dir: &Path) -> CtlResult<()> {
    match files::exists(dir.join(ROTATION))? {
        true => says(
            format!("the secrets in {} are being replaced", dir.display()),
            "nothing was changed. Complete that with `gardenctl rotate end` first",
        ),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_makes_no_authority() {
        let temp = tempfile::tempdir().expect("a directory");
        let renewed = make_certs(&MakeCerts {
            dir: temp.path().join("lost"),
            members: vec!["a=10.0.0.1".into()],
            also: Vec::new(),
            days: 1,
            renew: true,
        });
        assert!(renewed.is_err() && files::entries(temp.path()).expect("listed").is_empty());
    }

    #[test]
    fn a_later_certificate_has_the_names_of_the_earlier_ones() {
        let dir = tempfile::tempdir().expect("a directory");
        let make = |members: &str, also: &[&str]| {
            make_certs(&MakeCerts {
                dir: dir.path().to_owned(),
                members: vec![members.into()],
                also: also.iter().map(ToString::to_string).collect(),
                days: 1,
                renew: false,
            })
        };
        make("a=10.0.0.1", &["db.test"]).expect("made");
        make("a=10.0.0.1,b=10.0.0.2", &[]).expect("made");
        must_name(
            &dir.path().join("b"),
            "server.crt",
            [&String::from("db.test")],
        )
        .expect("named");
        assert!(make("a=10.0.0.1", &["new.test"]).is_err());
        assert!(make("a=10.0.0.9", &[]).is_err());
        for file in ["ca.crt", "ca.key"] {
            files::remove(dir.path().join(file)).expect("removed");
            assert!(make("c=10.0.0.3", &[]).is_err(), "without {file}");
        }
    }
}
