//! Collects the values with which this member would lead; see [`garden_report::overview::differences`].

mod databases;
mod settings;

pub(crate) use databases::{COLLATIONS, DEFAULT_COLLATION, Databases};

use super::query::{session, texts};
use crate::postgres::context::{ProgramError, SHORT_PROGRAM_LIMIT};
use crate::postgres::{PgContext, conf, libraries};
use garden_client::{disk, tls};
use garden_report::rest::profile::Profile;
use proto::config::PermanentSlot;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio_postgres::Client;

const TLS_FILES: &str = "SELECT name, setting FROM pg_settings \
    WHERE name IN ('ssl_cert_file', 'ssl_ca_file') AND current_setting('ssl')::bool";

const PLUGINS: &str = "SELECT plugin::text FROM pg_replication_slots WHERE plugin IS NOT NULL";

/// `None` if PostgreSQL does not respond. What was found in the databases is reused up to `max_age`; without that,
/// they are not examined.
pub(crate) async fn collect(
    ctx: &PgContext,
    databases: &mut Databases,
    max_age: Option<Duration>,
) -> Option<Profile> {
    let client = session(ctx, None).await.ok()?;
    let mut profile = Profile::default();
    let mut needed = databases
        .examine(ctx, &client, max_age, &mut profile)
        .await?;
    settings::read(&client, &ctx.config().postgresql, &mut profile).await?;
    let mut plugins = texts(&client, PLUGINS).await.ok()?;
    for (_, slot) in &ctx.cluster().slots {
        if let PermanentSlot::Logical { plugin, .. } = slot {
            plugins.insert(plugin.clone());
        }
    }
    needed.extend(plugins.iter().cloned());
    for name in libraries::missing(ctx, &Vec::from_iter(needed).join(","))
        .await
        .ok()?
    {
        profile.defects.insert(format!("the library {name}, which an extension or a logical slot needs, is missing. Install its package"));
    }
    profile.forbidden_plugins = forbidden(ctx, plugins).await?;
    for name in &profile.forbidden_plugins {
        profile.defects.insert(format!("the installed PostgreSQL does not decode with {name}. Add it to output_plugin_libraries"));
    }
    certificates(ctx, &client, &mut profile).await?;
    Some(profile)
}

/// Asks the installed program, because `output_plugin_libraries` came with a minor release.
async fn forbidden(ctx: &PgContext, mut plugins: BTreeSet<String>) -> Option<BTreeSet<String>> {
    const NAME: &str = "output_plugin_libraries";
    if plugins.is_empty() {
        return Some(plugins);
    }
    let config = ctx.config();
    let (dir, file) = (
        ctx.data_dir(),
        format!(
            "--config_file={}",
            conf::main_file(&config.postgresql).display()
        ),
    );
    let printed = ctx
        .run(
            "postgres",
            &["-D", dir.to_str()?, "-C", NAME, &file],
            SHORT_PROGRAM_LIMIT,
        )
        .await;
    let printed = match printed {
        // This release lacks the parameter, or would not start, which another check reports.
        Err(ProgramError::Status { .. }) => return Some(BTreeSet::new()),
        other => other.ok()?,
    };
    // The file lacks a parameter that the running release does not know.
    let allowed = config
        .postgresql
        .parameters
        .get(NAME)
        .and_then(|value| value.as_str())
        .unwrap_or(&printed.stdout);
    plugins.retain(|plugin| {
        allowed
            .split(',')
            .all(|name| name.trim().trim_matches('"') != plugin)
    });
    Some(plugins)
}

async fn certificates(ctx: &PgContext, client: &Client, profile: &mut Profile) -> Option<()> {
    let mut files: Vec<(String, String)> = Vec::new();
    for row in client.query(TLS_FILES, &[]).await.ok()? {
        files.push((row.try_get(0).ok()?, row.try_get(1).ok()?));
    }
    let config = ctx.config();
    let pg = &config.postgresql;
    for (user, login) in [
        ("superuser", Some(&pg.superuser)),
        ("replication", Some(&pg.replication)),
        ("rewind", pg.rewind.as_ref()),
    ] {
        for option in ["sslcert", "sslrootcert"] {
            files.extend(
                login
                    .and_then(|login| login.options.get(option))
                    .map(|path| (format!("authentication.{user}.{option}"), path.clone())),
            );
        }
    }
    files.extend(config.etcd.cert.iter().map(|path| {
        (
            String::from("etcd3.cert"),
            path.to_string_lossy().into_owned(),
        )
    }));
    for (key, path) in files {
        let path = pg.data_dir.join(path);
        let read = move || {
            CertificateDer::pem_file_iter(path)
                .into_iter()
                .flatten()
                .map_while(Result::ok)
                .collect::<Vec<_>>()
        };
        let chain = disk::on_disk(read).await?;
        if key == "ssl_cert_file" {
            profile.certificate_names = chain
                .iter()
                .take(1)
                .flat_map(|own| tls::host_names(own))
                .collect();
        }
        let all = chain
            .iter()
            .filter_map(|certificate| tls::validity(certificate));
        // A chain needs all its certificates, but a bundle of authorities may keep expired ones.
        let validity = if key == "ssl_ca_file" || key.ends_with("sslrootcert") {
            all.max_by_key(|(_, until)| *until)
        } else {
            all.min_by_key(|(_, until)| *until)
        };
        if let Some((since, until)) = validity {
            profile.certificates_since.insert(key.clone(), since);
            profile.certificates.insert(key, until);
        }
    }
    Some(())
}
