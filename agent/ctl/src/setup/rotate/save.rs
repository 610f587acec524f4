//! `rotate save`: writes the kept directory again from what a host has, which is everything but `ca.key`.

use super::change::must_not_be_staged;
use super::progress::Here;
use crate::error::{CtlResult, says};
use crate::output::console;
use crate::setup::authority::{Certificate, Names, server_names};
use crate::setup::files::{self, Access};
use crate::setup::host::{AUTHORITY, ETC, SERVER_CERTIFICATE};
use crate::setup::kept::{Kept, Login, PASSPHRASE, Record};
use crate::setup::{make_certs, roster};
use crate::{prose, say};
use proto::dcs::hosts::Host;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// Writes the directory. It appears at once or not at all.
pub async fn save(dir: &Path) -> CtlResult<()> {
    let dir = std::path::absolute(dir).map_err(files::failed("use", dir))?;
    must_not_be_staged()?;
    let kept = gather(&Here::open()?, &files::unfinished(&dir)).await?;
    let is_same = |found: Kept| {
        (&found.record, &found.files, &found.passwords)
            == (&kept.record, &kept.files, &kept.passwords)
    };
    if files::entries(&dir)?.is_empty() {
        files::remove(&kept.dir)?;
        files::make_dir(&kept.dir, 0o700)?;
        if let Some(pem) = files::read_if_there(AUTHORITY)? {
            files::write(kept.dir.join("ca.crt"), pem, Access::PRIVATE)?;
        }
        let also = make_certs::lines(&kept.record.also);
        files::write(kept.dir.join(make_certs::ALSO), also, Access::PRIVATE)?;
        kept.write()?;
        files::rename(&kept.dir, &dir)?;
        say!("==> made {}", dir.display());
    } else if !Kept::read(&dir).is_ok_and(is_same) {
        return says(
            format!("{} is not empty", dir.display()),
            "name a new directory",
        );
    }
    prose!(
        "Move {} off this host. It lacks ca.key, so make a new authority with `gardenctl rotate begin --authority`.",
        dir.display()
    );
    Ok(())
}

async fn gather(here: &Here, dir: &Path) -> CtlResult<Kept> {
    let (dynamic, hosts, replaced) = shared(here).await?;
    let section = |of: &Value, pointer: &str| of.pointer(pointer).cloned().unwrap_or(json!({}));
    let own = section(&here.config, "/garden/backup");
    let mut secrets = BTreeMap::new();
    for name in [PASSPHRASE, "s3.key", "s3.secret", "s3.ca"] {
        let path = format!("{ETC}/{name}");
        if own.to_string().contains(&json!(path).to_string()) {
            secrets.insert(name.to_owned(), format!("{}\n", files::read(path)?.trim()));
        }
    }
    let mut passwords = BTreeMap::new();
    for login in Login::ALL {
        let text = |key: &str| here.text(&format!("{}/{key}", login.section()));
        let stored = text("password_file").map(files::read).transpose()?;
        let password = stored.as_deref().map(str::trim).or(text("password"));
        passwords.extend(password.map(|text| (login, text.to_owned())));
    }
    let present = files::read_if_there(SERVER_CERTIFICATE)?;
    let present = present.map(|pem| Certificate::from_pem(&pem)).transpose()?;
    let of_hosts = server_names(&[hosts.as_slice(), &replaced].concat(), []);
    let names: Names = present.map(|found| found.names).unwrap_or_default();
    let notify = section(&here.config, "/garden/notify");
    Ok(Kept {
        dir: dir.to_owned(),
        record: Record {
            name: here.session.scope_or(None)?.to_owned(),
            hosts,
            also: &names - &of_hosts,
            postgres: None,
            backup: (section(&dynamic, "/garden/backup"), own),
            notify: notify.as_object().cloned().unwrap_or_default(),
            restore: None,
            has_new_secrets: false,
        },
        files: secrets,
        passwords,
    })
}

/// The dynamic configuration, the hosts, and the replaced hosts. After an expiry, only the agent's copy can be read.
async fn shared(here: &Here) -> CtlResult<(Value, Vec<Host>, Vec<Host>)> {
    let err = match here.cluster().await {
        Ok(cluster) => {
            let dynamic = json!(cluster.view.config.document());
            return Ok((
                dynamic,
                roster::members(&cluster),
                roster::hosts(&cluster)?.replaced,
            ));
        }
        Err(err) => err,
    };
    let data_dir = Path::new(here.text("/postgresql/data_dir").unwrap_or_default());
    let copy = data_dir.join("patroni.dynamic.json");
    let text = files::read_if_there(&copy)?;
    let dynamic = text
        .and_then(|text| serde_json::from_str(&text).ok())
        .ok_or(err)?;
    console::note(&format!(
        "etcd cannot be read, so the repository is taken from {}",
        copy.display()
    ));
    Ok((dynamic, vec![here.me.clone()], Vec::new()))
}
