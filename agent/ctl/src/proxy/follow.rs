//! `follow-members`: the loop that keeps this host's HAProxy and PgBouncer current.

use super::config::List;
use super::logins::Logins;
use super::members::Members;
use super::pgbouncer::requiring_passwords;
use super::processes::{self, OldWorkers};
use super::running::{Running, Wanted, send};
use super::server::Server;
use super::trust;
use crate::args::FollowMembers;
use crate::error::CtlResult;
use crate::say;
use futures_util::future::join_all;
use garden_client::durable::{self, Access};
use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

/// The pause between two rounds.
const EVERY: Duration = Duration::from_secs(2);

/// How long HAProxy may take to check a file. It looks up each host name.
const CHECK_LIMIT: Duration = Duration::from_secs(60);

/// Runs until it is stopped. A problem is printed when it appears and when it ends.
pub async fn follow_members(args: FollowMembers) -> CtlResult<()> {
    let mut follower = Follower {
        args,
        old_workers: OldWorkers::default(),
        reloaded_for: None,
        reloaded_for_authorities: None,
    };
    let mut logins = Logins::default();
    let mut known: Vec<String> = Vec::new();
    loop {
        let mut problems = Vec::new();
        let steps = [
            follower.haproxy(&mut problems).await,
            follower.auth_query(),
            logins.follow(&follower.args).await,
        ];
        problems.extend(steps.into_iter().filter_map(Result::err));
        for problem in problems.iter().filter(|problem| !known.contains(problem)) {
            say!("Problem: {problem}");
        }
        for problem in known.iter().filter(|problem| !problems.contains(problem)) {
            say!("Resolved: {problem}");
        }
        known = problems;
        tokio::time::sleep(EVERY).await;
    }
}

struct Follower {
    args: FollowMembers,
    old_workers: OldWorkers,
    /// The file of the last reload. A reload that has not helped is not repeated, because each leaves a process behind.
    reloaded_for: Option<String>,
    /// The same for the content of `ca.crt`.
    reloaded_for_authorities: Option<String>,
}

impl Follower {
    /// Brings the file up to date, and then the running HAProxy.
    async fn haproxy(&mut self, problems: &mut Vec<String>) -> Result<(), String> {
        let (file, run_dir) = (self.args.file.clone(), self.args.run_dir.clone());
        let about_file = |why: String| format!("{} is left alone: {why}", file.display());
        let found = fs::read_to_string(&file).map_err(|err| about_file(err.to_string()))?;
        let mut text = trust::without_state(&found);
        let before = List::read(&text).map_err(about_file)?;
        let running = Running::read(&run_dir.join("admin")).await;
        let primary = running.as_ref().ok().and_then(Running::primary);
        if let Some(address) = primary {
            self.old_workers.note(&run_dir, address.to_string()).await;
        }
        let answer = Members::of(&text)?.ask(&before, primary).await;
        let (list, lacking) = answer.unwrap_or_else(|why| (before.clone(), vec![why]));
        problems.extend(lacking);
        if list != before || text != found {
            text = list.write(&text);
            replace_checked(&file, &found, &text)
                .await
                .map_err(about_file)?;
            let show = |one: &Server| format!("{}={}", one.label(), one.address());
            let servers: Vec<String> = list.servers.iter().map(show).collect();
            say!("{} has the servers {}", file.display(), servers.join(", "));
        }
        self.apply(&before, &list, text.clone()).await?;
        self.authorities(&list, &text).await
    }

    /// Reloads HAProxy after `ca.crt` has changed. The new process takes over what the checks have found.
    async fn authorities(&mut self, list: &List, text: &str) -> Result<(), String> {
        let (file, run_dir) = (&self.args.file, &self.args.run_dir);
        let Some(authorities) = trust::unloaded(file, run_dir).await? else {
            return Ok(());
        };
        let is_new = self.reloaded_for_authorities.as_ref() != Some(&authorities);
        let Some(master) = processes::master(run_dir).filter(|_| is_new) else {
            return Err("HAProxy has not loaded the changed ca.crt".into());
        };
        let state = file.with_file_name("haproxy.state");
        let reloading = trust::with_state(text, &state);
        replace_checked(file, text, &reloading).await?;
        let addresses = join_all(list.servers.iter().map(|server| wanted(server, list))).await;
        let checked = trust::state(&run_dir.join("admin"), &addresses).await?;
        let written = write_like(file, &state, &checked);
        written.map_err(|err| format!("{} cannot be written: {err}", state.display()))?;
        processes::reload(master)?;
        self.reloaded_for_authorities = Some(authorities);
        let loaded = trust::until_loaded(file, run_dir).await;
        replace_checked(file, &reloading, text).await?;
        let _ = fs::remove_file(state);
        loaded.inspect(|()| say!("Reloaded HAProxy, because ca.crt has changed"))
    }

    /// Makes the running HAProxy use the servers of `list`, and checks the result.
    async fn apply(&mut self, before: &List, list: &List, text: String) -> Result<(), String> {
        let socket = self.args.run_dir.join("admin");
        let wanted = join_all(list.servers.iter().map(|server| wanted(server, before))).await;
        let running = match Running::read(&socket).await {
            Ok(running) => running,
            // It was started before its file had a socket.
            Err(why) if !socket.exists() => return self.reload(text, why),
            Err(why) => return Err(why),
        };
        let Some(lines) = running.changes(&wanted) else {
            return self.reload(text, "HAProxy has no spare server left".into());
        };
        if lines.is_empty() {
            return Ok(());
        }
        let mut responses = String::new();
        for line in &lines {
            responses += &send(&socket, line).await?;
        }
        let left = Running::read(&socket).await?.changes(&wanted);
        if left.is_none_or(|left| !left.is_empty()) {
            return Err(format!(
                "HAProxy has not taken its servers: {}",
                responses.trim()
            ));
        }
        say!("The running HAProxy has these servers, too");
        Ok(())
    }

    fn reload(&mut self, text: String, why: String) -> Result<(), String> {
        let master = processes::master(&self.args.run_dir);
        let Some(master) = master.filter(|_| self.reloaded_for.as_ref() != Some(&text)) else {
            return Err(why);
        };
        processes::reload(master)?;
        self.reloaded_for = Some(text);
        say!("Reloaded HAProxy. {why}");
        Ok(())
    }

    /// Repairs the `auth_query` that version 0.6.0 has installed.
    fn auth_query(&self) -> Result<(), String> {
        let file = self.args.file.with_file_name("pgbouncer.ini");
        let failed = |err: io::Error| format!("{} is left alone: {err}", file.display());
        // A link stays a link.
        let place = match fs::canonicalize(&file) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(()),
            found => found.map_err(failed)?,
        };
        let Some(text) = requiring_passwords(&fs::read_to_string(&place).map_err(failed)?) else {
            return Ok(());
        };
        write_like(&place, &place, &text).map_err(failed)?;
        processes::reload_pgbouncer(&self.args.run_dir)?;
        say!("{} now refuses roles without a password", file.display());
        Ok(())
    }
}

async fn wanted<'s>(server: &'s Server, before: &List) -> Wanted<'s> {
    let mut servers = before.servers.iter();
    let moved = servers.find(|one| one.label() == server.label() && *one != server);
    Wanted {
        server,
        addresses: server.resolve().await,
        former: match moved {
            Some(former) => former.resolve().await,
            None => Vec::new(),
        },
    }
}

/// Replaces `haproxy.cfg`, if HAProxy accepts the new text and the file still has the text `found`.
async fn replace_checked(file: &Path, found: &str, text: &str) -> Result<(), String> {
    // A link stays a link.
    let file = fs::canonicalize(file).map_err(|err| err.to_string())?;
    // A file that HAProxy refuses stays, so that the owner can look at it.
    let staged = file.with_extension("proposed");
    write_like(&file, &staged, text).map_err(|err| err.to_string())?;
    let mut check = tokio::process::Command::new("/usr/sbin/haproxy");
    check.args(["-c", "-q", "-f"]).arg(&staged);
    let checked = tokio::time::timeout(CHECK_LIMIT, check.kill_on_drop(true).output()).await;
    let checked = checked.map_err(|_| "HAProxy has not checked the new file in time")?;
    let checked = checked.map_err(|err| format!("/usr/sbin/haproxy cannot be run: {err}"))?;
    if !checked.status.success() {
        let staged = staged.display();
        return Err(format!(
            "HAProxy refuses the new file; see `haproxy -c -f {staged}`"
        ));
    }
    if fs::read_to_string(&file).ok().as_deref() != Some(found) {
        return Err("it was just edited".into());
    }
    let replaced = fs::rename(&staged, &file).and_then(|()| durable::sync_parent(&file));
    replaced.map_err(|err| err.to_string())
}

/// Replaces `file`, with the owner and mode of `model`.
pub(super) fn write_like(model: &Path, file: &Path, text: &str) -> io::Result<()> {
    let temporary = file.with_extension("following");
    durable::write(file, &temporary, text.as_bytes(), Access::of(model)?)
}
