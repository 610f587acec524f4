//! Connection strings for programs that use libpq. Passwords go into files, because every local user can read the
//! arguments of a process.

use super::target;
use super::{ConninfoKind, Role};
use crate::postgres::context::PgContext;
use crate::postgres::pgdata;
use garden_client::disk;
use garden_client::postgres::Address;
use garden_client::postgres::ConnectError;
use garden_config::PostgresConfig;
use proto::core::seen::Upstream;
use std::ffi::OsString;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::PathBuf;

/// A libpq keyword/value string for a program or for `primary_conninfo`. Passwords go to the passfile
/// (`postgresql.pgpass`), which is written here, and `passfile=` into the text.
pub async fn conninfo(
    ctx: &PgContext,
    upstream: &Upstream,
    kind: ConninfoKind,
) -> Result<String, ConnectError> {
    let config = ctx.config();
    let pg = &config.postgresql;
    let version = ctx
        .major_version()
        .await
        .map_err(|err| ConnectError::Other(err.to_string()))?;
    write_secrets(pg, &target::remote(upstream)?).await?;
    let with_passfile = has_password(pg, target::role_of(kind));
    let text = target::conninfo(&config, upstream, kind, version, with_passfile)?;
    Ok(match kind {
        ConninfoKind::Method => text,
        ConninfoKind::PrimaryConninfo
        | ConninfoKind::Basebackup
        | ConninfoKind::Rewind
        | ConninfoKind::RewindAsSuperuser => text + &super::hosts::pin(upstream).await,
    })
}

/// A connection string for the superuser and the local server, which is passed to the operator's scripts.
pub async fn local_conninfo(ctx: &PgContext) -> Result<String, ConnectError> {
    let (config, (host, port)) = (ctx.config(), local_address(ctx).await?);
    let pg = &config.postgresql;
    write_secrets(pg, &[(host.clone(), port)]).await?;
    Ok(target::local_conninfo(pg, &host, port))
}

/// The port, and libpq's variables for the superuser and the local server, for a program that takes no connection
/// string. The password file is left alone, because a demotion may need it at the same time.
pub(crate) async fn local_environment(
    ctx: &PgContext,
) -> Result<(u16, Vec<(OsString, OsString)>), ConnectError> {
    let (config, (host, port)) = (ctx.config(), local_address(ctx).await?);
    let pg = &config.postgresql;
    let mut env: Vec<(OsString, OsString)> = vec![("PGHOST".into(), host.into())];
    let password = pg.superuser.password.as_ref();
    env.extend(password.map(|secret| ("PGPASSWORD".into(), secret.reveal().into())));
    for (name, value) in &pg.superuser.options {
        if name == "sslpassword" {
            write(service_file(pg), target::services(pg).unwrap_or_default()).await?;
            env.push(("PGSERVICEFILE".into(), service_file(pg).into()));
            env.push(("PGSERVICE".into(), target::service(Role::Superuser).into()));
        } else {
            let variable = format!("PG{}", name.replace('_', "").to_uppercase());
            env.push((variable.into(), value.into()));
        }
    }
    Ok((port, env))
}

async fn local_address(ctx: &PgContext) -> Result<(String, u16), ConnectError> {
    let config = ctx.config();
    let pg = &config.postgresql;
    let found = target::local(ctx, pg.use_unix_socket).await;
    // Without a password, the script gets the way that admits the agent.
    let socket = match pg.superuser.password {
        Some(_) => None,
        None => (super::log_in_locally(ctx, None, "Patroni", super::SessionKind::Superuser)
            .await
            .ok())
        .and_then(|(_, socket)| socket),
    };
    match socket.into_iter().chain(found).next() {
        Some(Address::Socket(dir, port)) => Ok((dir.to_string_lossy().into_owned(), port)),
        Some(Address::Tcp(host, port)) => Ok((host, port)),
        None => Err(ConnectError::NoAddress(String::from("no local address"))),
    }
}

/// What a program needs in its environment to use a connection string of this user.
pub fn environment(pg: &PostgresConfig, role: Role) -> Vec<(OsString, OsString)> {
    let mut env = Vec::new();
    // Without a configured password, libpq uses its default password file.
    if has_password(pg, role) {
        env.push(("PGPASSFILE".into(), pg.pgpass.clone().into()));
        // An inherited `PGPASSWORD` would override the password file, unless it is empty.
        env.push(("PGPASSWORD".into(), OsString::new()));
    }
    if target::key_password(target::credentials(pg, role)).is_some() {
        env.push(("PGSERVICEFILE".into(), service_file(pg).into()));
    }
    env
}

/// Whether a password is configured for this user.
pub fn has_password(pg: &PostgresConfig, role: Role) -> bool {
    target::credentials(pg, role).password.is_some()
}

/// The path of the connection service file, next to the password file.
fn service_file(pg: &PostgresConfig) -> PathBuf {
    let mut name = pg.pgpass.clone().into_os_string();
    name.push(".service");
    name.into()
}

async fn write_secrets(pg: &PostgresConfig, hosts: &[(String, u16)]) -> Result<(), ConnectError> {
    if let Some(text) = target::passfile(pg, hosts) {
        write(pg.pgpass.clone(), text).await?;
    }
    if let Some(text) = target::services(pg) {
        write(service_file(pg), text).await?;
    }
    Ok(())
}

/// Writes a file that only we may read: libpq ignores a passfile that others may read.
async fn write(path: PathBuf, text: String) -> Result<(), ConnectError> {
    const MODE: u32 = 0o600;
    let name = path.display().to_string();
    let failed = move |why: String| ConnectError::Other(format!("could not write {name}: {why}"));
    let work = move || {
        let mode = std::fs::metadata(&path).map(|meta| meta.mode() & 0o777);
        let same = disk::read_small(&path).is_ok_and(|old| old.as_deref() == Some(text.as_bytes()));
        if same && mode.is_ok_and(|mode| mode == MODE) {
            return Ok(());
        }
        // The directory may be below /run, which is empty after a reboot.
        if let Some(dir) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        pgdata::write_durably(&path, text.as_bytes(), MODE)
    };
    match disk::on_disk(work).await {
        Some(result) => result.map_err(|err: io::Error| failed(err.to_string())),
        None => Err(failed(String::from("the disk does not respond"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn a_passfile_that_others_may_read_is_put_right() {
        let dir = std::env::temp_dir().join(format!("garden-passfile-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&dir);
        let file = dir.join("below/pgpass");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("runtime");
        for _ in 0..2 {
            let written = runtime.block_on(write(file.clone(), String::from("*:*:*:*:x\n")));
            written.expect("written");
            let mode = std::fs::metadata(&file).expect("there").mode() & 0o777;
            assert_eq!(mode, 0o600);
            let open = std::os::unix::fs::PermissionsExt::from_mode(0o644);
            std::fs::set_permissions(&file, open).expect("set");
        }
        std::fs::remove_dir_all(&dir).expect("remove");
    }
}
