//! Finds a password where libpq does: in `PGPASSWORD` or in the password file.

use super::Address;
use super::session::Session;
use super::user_of;
use crate::disk;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// The password that libpq would find for this session in `PGPASSWORD`, `PGPASSFILE` or
/// `~/.pgpass`.
pub async fn kept_for_libpq(address: &Address, session: &Session<'_>) -> Option<String> {
    if let Ok(password) = std::env::var("PGPASSWORD") {
        return Some(password);
    }
    let (host, port) = match address {
        Address::Socket(dir, port) => (dir.to_string_lossy().into_owned(), *port),
        Address::Tcp(host, port) => (host.clone(), *port),
    };
    let wanted = [
        host,
        port.to_string(),
        session.database.to_owned(),
        user_of(session.credentials),
    ];
    disk::on_disk(move || find(&wanted)).await?
}

/// The password for this host, port, database and user in `PGPASSFILE` or `~/.pgpass`. Blocks while it reads the file.
pub fn find(wanted: &[String; 4]) -> Option<String> {
    let file = std::env::var_os("PGPASSFILE").map(PathBuf::from);
    let file = &file.or_else(|| Some(std::env::home_dir()?.join(".pgpass")))?;
    let meta = std::fs::metadata(file).ok()?;
    if !meta.is_file() || meta.mode() & 0o077 != 0 {
        // libpq also ignores a file that other users can access.
        return None;
    }
    let text = disk::read_small(file).ok()??;
    let text = String::from_utf8_lossy(&text);
    text.lines().find_map(|line| password_in(line, wanted))
}

/// The password in a `.pgpass` line, if its first four fields match (PostgreSQL documentation, "The Password File").
fn password_in(line: &str, wanted: &[String; 4]) -> Option<String> {
    if line.starts_with('#') {
        return None;
    }
    let mut fields = vec![String::new()];
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            ':' if fields.len() <= wanted.len() => fields.push(String::new()),
            '\\' => fields.last_mut()?.extend(chars.next()),
            other => fields.last_mut()?.push(other),
        }
    }
    let password = fields.pop()?;
    let socket = wanted[0].starts_with('/');
    let fits = |(index, (field, wanted)): (usize, (&String, &String))| {
        field == "*" || field == wanted || (index == 0 && socket && field == "localhost")
    };
    let all = fields.len() == wanted.len() && fields.iter().zip(wanted).enumerate().all(fits);
    all.then_some(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_own_passfile_is_read_as_libpq_reads_it() {
        let found = |line: &str, host: &str| {
            let wanted = [host, "5432", "postgres", "a:b"].map(str::to_owned);
            password_in(line, &wanted)
        };
        for (line, host, password) in [
            ("db:5432:*:a\\:b:p\\:w\\\\", "db", Some("p:w\\")),
            ("db:5432:*:a\\:b:p:w", "db", Some("p:w")),
            ("other:5432:*:*:x", "db", None),
            ("localhost:*:*:*:x", "/run/postgresql", Some("x")),
            ("#*:*:*:*:x", "db", None),
            ("db:5432", "db", None),
            ("", "db", None),
        ] {
            assert_eq!(found(line, host).as_deref(), password, "{line}");
        }
    }
}
