//! The passwords: in PostgreSQL, in `patroni.yml`, and the deputy role that PgBouncer uses meanwhile.
//!
//! The deputy is a superuser with the superuser's new password. Its own never changes, so it can also set the others
//! again if a failover has lost that commit.

use super::change::Change;
use super::progress::Here;
use crate::access::cluster::Cluster;
use crate::access::session::QUESTION_LIMIT;
use crate::access::wait::until;
use crate::error::{CtlResult, chain, says};
use crate::proxy::{self, DEPUTY_FILE, DEPUTY_PREFIX, PGBOUNCER_INI};
use crate::say;
use crate::setup::files::{self, Access};
use crate::setup::host::{CONFIG, ETC};
use crate::setup::kept::Login;
use crate::setup::renewal;
use garden_client::postgres::session::{Session, SessionKind, connect};
use garden_client::postgres::{Address, ConnectError};
use garden_config::secret::Secret;
use garden_config::yaml;
use garden_report::rest::cluster::host_and_port;
use hyper::Method;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use postgres_protocol::password::scram_sha_256;
use proto::core::reason::Cause;
use proto::dcs::MemberRecord;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio_postgres::Client;

/// How long a commit may wait for a synchronous standby, and the follower may take to change PgBouncer's files.
const LIMIT: Duration = Duration::from_secs(30);

/// The section with which `gardenctl` and the other members call the REST API, if it is not the API's own.
const CTL: &str = "/ctl/authentication";

fn deputy(change: &Change) -> String {
    let id: String = change.id.chars().take(8).collect();
    format!("{DEPUTY_PREFIX}{id}")
}

/// Logs in to a member as the configured superuser, or with another name or password.
async fn log_in(
    here: &Here,
    member: Option<&MemberRecord>,
    user: Option<String>,
    password: Option<&str>,
) -> Result<Client, ConnectError> {
    let place = member.and_then(|record| host_and_port(record.conn_url.as_deref()?));
    let (host, port) = place.ok_or(ConnectError::NoAddress("no such member runs".into()))?;
    let config = here.session.config();
    let mut credentials = config.superuser.clone();
    credentials.username = user.or(credentials.username);
    credentials.password = password.map(Secret::new).or(credentials.password);
    let session = Session {
        database: config.database.as_deref().unwrap_or("postgres"),
        application_name: "gardenctl rotate",
        credentials: &credentials,
        kind: SessionKind::Superuser,
        kept_password: None,
    };
    connect(&Address::Tcp(host, port), &session).await
}

fn leader(cluster: &Cluster) -> Option<&MemberRecord> {
    cluster.leader_member().map(|(_, record)| record)
}

fn is_wrong<T>(login: &Result<T, ConnectError>) -> bool {
    matches!(login, Err(ConnectError::Denied(Cause::WrongPassword, _)))
}

fn admitted(login: Result<Client, ConnectError>, user: &str) -> CtlResult<Client> {
    login.or_else(|err| {
        says(
            format!("cannot log in to the primary as {user}: {err}"),
            "see `gardenctl doctor`, and repeat the command",
        )
    })
}

/// Runs statements in one transaction. They have only the hashes of passwords.
async fn execute(client: &Client, sql: &str) -> CtlResult<()> {
    let why = match tokio::time::timeout(LIMIT, client.batch_execute(sql)).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(err)) => chain(&err),
        Err(_) => String::from("the commit has not returned"),
    };
    says(
        format!("the primary has not changed its roles: {why}"),
        "see `gardenctl doctor`, and repeat the command",
    )
}

fn alter(role: &str, password: &str) -> String {
    let hash = escape_literal(&scram_sha_256(password.as_bytes()));
    format!("ALTER ROLE {} PASSWORD {hash};", escape_identifier(role))
}

/// The deputies in PostgreSQL. A restore may have brought back an earlier one.
async fn deputies(client: &Client) -> CtlResult<Vec<String>> {
    let query = "SELECT rolname::text FROM pg_roles WHERE starts_with(rolname::text, $1)";
    let rows = client.query(query, &[&DEPUTY_PREFIX]).await;
    let names = rows.and_then(|rows| rows.iter().map(|row| row.try_get(0)).collect());
    names.or_else(|err| {
        says(
            format!("cannot list the roles: {}", chain(&err)),
            "repeat the command",
        )
    })
}

/// Fails if the passwords could not be changed.
pub async fn check(here: &Here, cluster: &Cluster, change: &Change) -> CtlResult<()> {
    if cluster.config.standby_cluster.is_some() {
        return says(
            "a standby cluster has the passwords of its source",
            "nothing was changed. Change them there, as docs/how-to/rotate-passwords.md says",
        );
    }
    edits(here, change, &Login::ALL)?;
    admitted(
        log_in(here, leader(cluster), None, None).await,
        "the superuser",
    )
    .map(drop)
}

/// Creates the deputy, and makes this host's PgBouncer use it.
pub async fn appoint_deputy(here: &Here, cluster: &Cluster, change: &Change) -> CtlResult<()> {
    let Some(password) = change.password(Login::Superuser) else {
        return Ok(());
    };
    let name = deputy(change);
    let client = admitted(
        log_in(here, leader(cluster), None, None).await,
        "the superuser",
    )?;
    if !deputies(&client).await?.contains(&name) {
        let create = format!("CREATE ROLE {} SUPERUSER LOGIN;", escape_identifier(&name));
        execute(&client, &(create + &alter(&name, password))).await?;
        say!("==> created the role {name}, for the time of the rotation");
    }
    let login = log_in(here, leader(cluster), Some(name.clone()), Some(password));
    admitted(login.await, &name)?;
    let file = Path::new(ETC).join(DEPUTY_FILE);
    files::write(file, format!("{name}\n{password}\n"), Access::PRIVATE)?;
    let superuser = here.session.config().superuser.username.as_deref();
    until_pgbouncer_leaves(|user| Some(user) == superuser).await
}

/// Makes this host's PgBouncer use the superuser again.
pub async fn dismiss_deputy() -> CtlResult<()> {
    files::remove(Path::new(ETC).join(DEPUTY_FILE))?;
    until_pgbouncer_leaves(|user| user.starts_with(DEPUTY_PREFIX)).await
}

async fn until_pgbouncer_leaves(is_former: impl Fn(&str) -> bool) -> CtlResult<()> {
    let has_left = async || {
        let ini = files::read_if_there(PGBOUNCER_INI).map_err(|err| chain(&err))?;
        match ini.as_deref().and_then(proxy::lookup_user) {
            Some(user) if is_former(user) => Err(format!("PgBouncer still logs in as {user}")),
            _ => Ok(()),
        }
    };
    let left = until(LIMIT, has_left).await;
    left.or_else(|why| {
        says(
            why,
            "see `journalctl -u garden-follow`, and repeat the command",
        )
    })?;
    // The follower's own reload may not have been sent yet.
    renewal::reload()
}

/// Drops the deputy, which no PgBouncer uses any more.
pub async fn drop_deputies(here: &Here, cluster: &Cluster) -> CtlResult<()> {
    let client = admitted(
        log_in(here, leader(cluster), None, None).await,
        "the superuser",
    )?;
    for name in deputies(&client).await? {
        execute(
            &client,
            &format!("DROP ROLE IF EXISTS {}", escape_identifier(&name)),
        )
        .await?;
        say!("==> dropped the role {name}");
    }
    Ok(())
}

/// The leader sets the passwords in PostgreSQL. Each host gives them to its agent when PostgreSQL accepts them.
pub async fn switch(here: &Here, cluster: &Cluster, change: &Change) -> CtlResult<()> {
    let new = change.password(Login::Superuser);
    let own = cluster.member(&here.me.name).map(|(_, record)| record);
    let mut login = log_in(here, leader(cluster), None, new).await;
    if is_wrong(&login)
        && cluster
            .leader()
            .is_some_and(|name| name.as_str() == here.me.name)
    {
        let client = admitted(
            log_in(here, own, Some(deputy(change)), new).await,
            &deputy(change),
        )?;
        let statement = |login: Login| {
            let role = here.text(&format!("{}/username", login.section()))?;
            Some(alter(role, change.password(login)?))
        };
        let statements = [Login::Superuser, Login::Replication].map(statement);
        execute(
            &client,
            &statements.into_iter().flatten().collect::<String>(),
        )
        .await?;
        say!("PostgreSQL has the new passwords");
        login = log_in(here, own, None, new).await;
    }
    let at_leader = admitted(login, "the superuser, with the new password").map(drop);
    let at_own = log_in(here, own, None, new).await.map(drop);
    // If the leader is lost just after its commit, each agent needs the new password to take its place.
    if at_leader.is_err() && at_own.is_err() {
        return at_leader;
    }
    // A standby that is behind needs the former password for itself, and the new one to catch up.
    let is_behind = is_wrong(&at_own);
    let mut logins = Login::ALL.to_vec();
    logins.retain(|login| *login != Login::Superuser || !is_behind);
    for (file, text) in edits(here, change, &logins)? {
        // A link stays a link.
        let file = std::fs::canonicalize(&file).map_err(files::failed("read", &file))?;
        if files::read(&file)? != text {
            renewal::owe_reload()?;
            files::put(&file, text, Access::of(&file)?)?;
        }
    }
    renewal::reload_if_owed()?;
    match is_behind {
        true => says(
            "this standby has not replayed the change of the passwords yet",
            "",
        ),
        false => at_leader,
    }
}

/// Fails until the agent has read its file: before that, it refuses the new password of its REST API.
pub async fn must_be_loaded(cluster: &Cluster) -> CtlResult<()> {
    let here = Here::open()?;
    let Some((_, record)) = cluster.member(&here.me.name) else {
        return says("this host's agent does not run", "");
    };
    let request = here
        .session
        .request(record, Method::POST, Some("reload"), None, QUESTION_LIMIT);
    match request.await {
        Ok(response) if response.status.is_success() => Ok(()),
        _ => says("the agent has not loaded the new passwords yet", ""),
    }
}

/// The files with these logins' passwords, and their new contents.
fn edits(here: &Here, change: &Change, logins: &[Login]) -> CtlResult<Vec<(PathBuf, String)>> {
    let (mut text, mut edits) = (files::read(CONFIG)?, Vec::new());
    let sections = logins.iter().map(|login| (login.section(), *login));
    for (section, login) in sections.chain([(CTL, Login::Rest)]) {
        let Some(password) = change.password(login) else {
            continue;
        };
        let value = |key: &str| here.config.pointer(&format!("{section}/{key}"));
        let is_role = matches!(login, Login::Superuser | Login::Replication);
        if let Some(Value::String(file)) = value("password_file") {
            files::read(file)?;
            edits.push((Path::new(ETC).join(file), format!("{password}\n")));
        } else if is_role || value("password").is_some() {
            let edited = with_value(&text, &format!("{section}/password"), password);
            let Some(edited) = edited.filter(|_| value("username").is_some()) else {
                return says(
                    format!(
                        "the password of {} in {CONFIG} cannot be replaced",
                        section.trim_start_matches('/').replace('/', ".")
                    ),
                    "nothing was changed. Write username and password there, without escapes or aliases",
                );
            };
            text = edited;
        }
    }
    edits.push((PathBuf::from(CONFIG), text));
    Ok(edits)
}

/// Replaces one value, and keeps all other text. `None` if the result would differ in any other way.
fn with_value(text: &str, pointer: &str, new: &str) -> Option<String> {
    let mut expected = yaml::from_str(text).ok()?;
    let old = match std::mem::replace(expected.pointer_mut(pointer)?, json!(new)) {
        Value::String(old) => old,
        number => number.to_string(),
    };
    // Without quotes, YAML takes some random texts for numbers.
    let forms = [new.to_owned(), json!(new).to_string()];
    let places = text.match_indices(&old).map(|(at, _)| at);
    let mut candidates = places.flat_map(|at| {
        let (before, after) = (text.get(..at), text.get(at + old.len()..));
        forms
            .iter()
            .filter_map(move |form| Some([before?, form, after?].concat()))
    });
    candidates.find(|edited| yaml::from_str(edited).is_ok_and(|found| found == expected))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_changes() {
        let text =
            "# same\r\na: {username: same, password: same}\r\nb:\r\n  password: 'same' # mine\r\n";
        let edit = |pointer, new| with_value(text, pointer, new);
        assert_eq!(
            edit("/a/password", "new"),
            Some(text.replace("d: same}", "d: new}"))
        );
        assert_eq!(
            edit("/a/password", "123"),
            Some(text.replace("d: same}", "d: \"123\"}"))
        );
        assert_eq!(
            edit("/b/password", "new"),
            Some(text.replace("'same'", "'new'"))
        );
        assert_eq!(with_value("a: &x old\nb: *x\n", "/a", "new"), None);
    }
}
