//! Makes HAProxy's checks use a changed `ca.crt`.
//!
//! That needs a reload: the admin socket accepts `set ssl ca-file`, but a server without a client certificate keeps its
//! authorities. A new process takes every server for up until it has checked it, and would send writes to standbys. So
//! for this one reload, `haproxy.cfg` names a file with the states that the old process has found.

use super::config::tls_option;
use super::running::{Wanted, send};
use crate::access::wait::until;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// How the lines end that are in `haproxy.cfg` only during the reload.
const TEMPORARY: &str = " # only during a reload by follow-members";

/// How long the follower may take to notice the file, and HAProxy to start its new process.
const LOAD_LIMIT: Duration = Duration::from_secs(45);

/// The content of the `certs/ca.crt` beside `file`, if HAProxy's checks use it, and have loaded another one.
pub(super) async fn unloaded(file: &Path, run_dir: &Path) -> Result<Option<String>, String> {
    let read = |path: &Path| {
        fs::read_to_string(path).map_err(|err| format!("{} cannot be read: {err}", path.display()))
    };
    let path = file.with_file_name("certs/ca.crt");
    if tls_option(&read(file)?, "ca-file").map(Path::new) != Some(&path) {
        return Ok(None);
    }
    let text = read(&path)?;
    let fingerprint = |der: CertificateDer<'_>| -> String {
        let sum = digest(&SHA1_FOR_LEGACY_USE_ONLY, &der);
        let bytes = sum.as_ref().iter();
        bytes.map(|byte| format!("{byte:02X}")).collect()
    };
    let all = CertificateDer::pem_slice_iter(text.as_bytes());
    let wanted = all.map(|der| der.map(fingerprint));
    let wanted = wanted.collect::<Result<BTreeSet<String>, _>>().ok();
    let wanted = wanted.filter(|all| !all.is_empty());
    let wanted = wanted.ok_or(format!("{} is damaged", path.display()))?;
    let command = format!("show ssl ca-file {}", path.display());
    let shown = send(&run_dir.join("admin"), &command).await?;
    let loaded: BTreeSet<String> = shown
        .lines()
        .filter_map(|line| Some(line.strip_prefix("SHA1 FingerPrint: ")?.trim().to_owned()))
        .collect();
    // The response is empty while the old process stops.
    if shown.trim().is_empty() {
        return Err("HAProxy has not listed its authorities".into());
    }
    // HAProxy lists none before version 2.5, or while it runs with an earlier file that had no TLS.
    Ok((!loaded.is_empty() && loaded != wanted).then_some(text))
}

/// Waits until the running HAProxy has the authorities of `ca.crt`.
pub async fn until_loaded(file: &Path, run_dir: &Path) -> Result<(), String> {
    until(LOAD_LIMIT, async || match unloaded(file, run_dir).await? {
        Some(_) => Err("HAProxy has not loaded the changed ca.crt".into()),
        None => Ok(()),
    })
    .await
}

/// `haproxy.cfg` with the lines that load the servers' states from a file.
pub(super) fn with_state(text: &str, state: &Path) -> String {
    let extend = |line: &str| match line.trim_end() {
        "global" => format!(
            "{line}    server-state-file {}{TEMPORARY}\n",
            state.display()
        ),
        "defaults" => format!("{line}    load-server-state-from-file global{TEMPORARY}\n"),
        _ => line.to_owned(),
    };
    text.split_inclusive('\n').map(extend).collect()
}

/// `haproxy.cfg` without those lines, which an interrupted follower leaves behind.
pub(super) fn without_state(text: &str) -> String {
    let lines = text.split_inclusive('\n');
    lines
        .filter(|line| !line.trim_end().ends_with(TEMPORARY))
        .collect()
}

/// The states of the running HAProxy's servers, as a file for its next process.
pub(super) async fn state(socket: &Path, members: &[Wanted<'_>]) -> Result<String, String> {
    let shown = send(socket, "show servers state").await?;
    renamed(&shown, members).ok_or_else(|| "HAProxy's list of servers cannot be read".into())
}

/// Gives each server the name that it has in `haproxy.cfg`, and leaves out the others. A member that was added while
/// HAProxy ran has a spare server there.
fn renamed(shown: &str, members: &[Wanted<'_>]) -> Option<String> {
    let mut lines = shown.lines().filter(|line| !line.is_empty());
    let (version, header) = (lines.next()?, lines.next()?);
    let column = |name: &str| header.split(' ').skip(1).position(|found| found == name);
    let (backend, name) = (column("be_name")?, column("srv_name")?);
    let (address, port, admin) = (
        column("srv_addr")?,
        column("srv_port")?,
        column("srv_admin_state")?,
    );
    let rows: Vec<Vec<&str>> = lines.map(|line| line.split(' ').collect()).collect();
    let label = |row: &[&str]| {
        let at = SocketAddr::new(
            row.get(address)?.parse().ok()?,
            row.get(port)?.parse().ok()?,
        );
        let is_enabled = row.get(admin)?.parse::<u32>().ok()? & super::running::MAINTENANCE == 0;
        let member = members.iter().find(|one| one.addresses.contains(&at))?;
        (is_enabled && *row.get(backend)? == "current_primary").then(|| member.server.label())
    };
    let labels: BTreeMap<&str, &str> = rows
        .iter()
        .filter_map(|row| Some((*row.get(name)?, label(row)?)))
        .collect();
    let mut text = format!("{version}\n{header}\n");
    for mut row in rows.iter().cloned() {
        if let Some(label) = labels.get(row.get(name)?) {
            *row.get_mut(name)? = label;
            // A spare server remembers that the file had disabled it.
            *row.get_mut(admin)? = "0";
            text += &(row.join(" ") + "\n");
        }
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::{Server, haproxy_cfg};

    #[test]
    fn a_member_on_a_spare_server_keeps_its_state_under_its_own_name() {
        let header = "1\n# be_name srv_name srv_addr srv_op_state srv_admin_state srv_port\n";
        let shown = format!(
            "{header}current_primary a 192.0.2.1 0 1 5432\ncurrent_primary spare:1 192.0.2.4 0 4 5432\n\
             current_primary spare:2 127.0.0.1 0 5 1\nreads spare:1 192.0.2.4 2 4 5432\n\n"
        );
        let server = Server::with_ports("d", "192.0.2.4", 5432, 8008).expect("a server");
        let member = Wanted {
            server: &server,
            addresses: vec!["192.0.2.4:5432".parse().expect("an address")],
            former: Vec::new(),
        };
        let expected =
            format!("{header}current_primary d 192.0.2.4 0 0 5432\nreads d 192.0.2.4 2 0 5432\n");
        assert_eq!(renamed(&shown, &[member]), Some(expected));

        let text = haproxy_cfg(&[server], None, None);
        let reloading = with_state(&text, Path::new("/state"));
        assert_eq!(reloading.lines().count(), text.lines().count() + 2);
        assert_eq!(without_state(&reloading), text);
    }
}
