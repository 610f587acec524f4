//! Finds pooler settings that would stall clients or prevent pausing them during a switchover, for `gardenctl doctor`.

use super::route;
use crate::postgres::{PgContext, connect};
use anyhow::Context;
use garden_client::disk;
use garden_client::pooler::{Console, State};
use garden_client::postgres::ConnectError;
use garden_ctl::proxy;
use proto::config::Pooler;
use tokio::task::JoinSet;

/// The lowest safe `query_wait_timeout` and `query_timeout` in seconds. A pause may keep clients waiting nearly this long.
const QUERY_WAIT_MIN: f64 = 10.0;

/// What this member finds in the configured poolers.
#[derive(Debug, Default)]
pub struct Findings {
    /// One sentence for each problem. `None` without poolers.
    pub problems: Option<Vec<String>>,
    /// The consoles of the poolers that do not support prepared statements. That is no problem with suitable drivers.
    pub without_prepared_statements: Vec<String>,
}

/// Checks all configured poolers at once.
pub async fn findings(ctx: &PgContext) -> Findings {
    let mut tasks = JoinSet::new();
    for pooler in ctx.cluster().poolers.clone() {
        let ctx = ctx.clone();
        tasks.spawn(async move {
            let login = &ctx.config().pooler_authentication;
            let state = async { State::read(&Console::open(login, &pooler).await?, &pooler).await };
            let (state, route) = tokio::join!(state, of_route(&ctx, &pooler));
            (pooler, state, route)
        });
    }
    let mut found = Findings::default();
    for (pooler, state, route) in tasks.join_all().await {
        let problems = match &state {
            Ok(state) => of_console(ctx, &pooler, state).await,
            Err(err) => vec![err.to_string()],
        };
        let named = problems.into_iter().chain(route);
        let named = named.map(|problem| format!("{}: {problem}", pooler.console));
        found.problems.get_or_insert_default().extend(named);
        // PgBouncer has had this setting since version 1.21.
        if state.is_ok_and(|state| matches!(state.setting("max_prepared_statements"), "" | "0")) {
            found
                .without_prepared_statements
                .push(pooler.console.to_string());
        }
    }
    if let Some(problems) = &mut found.problems {
        problems.extend(of_installed(ctx).await);
    }
    found
}

/// Whether the PgBouncer that `join` has installed on this host could use up the connections for superusers. The console
/// of older versions does not show the limit of a role, so the file is read.
async fn of_installed(ctx: &PgContext) -> Vec<String> {
    const RESERVED: &str =
        "SELECT pg_catalog.current_setting('superuser_reserved_connections')::int8";
    let config = ctx.config();
    if config.pooler_authentication.username.as_deref() != Some(proxy::POOLER_USER) {
        return Vec::new();
    }
    let check = async {
        let file = disk::on_disk(|| disk::read_small(proxy::PGBOUNCER_INI.as_ref())).await;
        let Some(ini) = file.context("the disk does not respond")?? else {
            return Ok(Vec::new());
        };
        // Other checks report a server that does not run.
        let Ok(client) = connect::superuser(ctx).await else {
            return Ok(Vec::new());
        };
        let reserved: i64 = client.query_one(RESERVED, &[]).await?.try_get(0)?;
        anyhow::Ok(proxy::lockout(
            &String::from_utf8_lossy(&ini),
            &connect::user_of(&config.postgresql.superuser),
            ctx.cluster().poolers.len(),
            reserved.try_into()?,
        ))
    };
    let unchecked = |err| {
        vec![format!(
            "the limits in {} were not checked: {err:#}",
            proxy::PGBOUNCER_INI
        )]
    };
    check.await.unwrap_or_else(unchecked)
}

async fn of_console(ctx: &PgContext, pooler: &Pooler, state: &State) -> Vec<String> {
    let config = ctx.config();
    let login = &config.pooler_authentication;
    let databases = state.names(pooler).into_iter().filter_map(|name| {
        let why = state.why_not(&name)?;
        Some(format!("database {name} {why}; its clients are not held"))
    });
    let mut found: Vec<String> = databases.collect();
    let seconds = |name: &str| state.setting(name).parse::<f64>().ok();
    if let Some(retry) = seconds("server_login_retry").filter(|retry| *retry > 1.0) {
        found.push(format!(
            "server_login_retry is {retry} s, so one failed login stalls clients for that long; set it to 1"
        ));
    }
    let too_short = |wait: &f64| *wait > 0.0 && *wait < QUERY_WAIT_MIN;
    for name in ["query_wait_timeout", "query_timeout"] {
        if let Some(wait) = seconds(name).filter(too_short) {
            found.push(format!("{name} is {wait} s, so held clients may be disconnected; set it to {QUERY_WAIT_MIN} or more"));
        }
    }
    if state.setting("server_tls_sslmode") == "disable" && demands_tls(ctx).await == Some(true) {
        found.push(String::from("server_tls_sslmode is disable, but pg_hba.conf admits other hosts only with TLS; set it to verify-full"));
    }
    let user = connect::user_of(login);
    let mut admins = state.setting("admin_users").split(',');
    if !admins.any(|admin| admin.trim() == user.as_str()) && state.setting("auth_type") != "any" {
        found.push(format!("{user} is not in admin_users, and cannot pause"));
    }
    found
}

async fn of_route(ctx: &PgContext, pooler: &Pooler) -> Option<String> {
    let address = pooler.probe.as_ref()?;
    match route(&ctx.config()).probe(address).await {
        Ok(true) => None,
        Ok(false) => Some(format!("the probe address {address} leads to a standby")),
        Err(err @ ConnectError::Silent(_)) => Some(format!(
            "the probe address {address} cannot be used, so clients are held longer than needed: {err}"
        )),
        Err(err) => Some(format!(
            "the probe address {address} cannot be used, so clients are held longer than needed: {err}. With TLS, the \
             members' certificates must name it (`make-certs --renew --also`)"
        )),
    }
}

/// Whether PostgreSQL has rules for TLS, and admits no other host without it.
async fn demands_tls(ctx: &PgContext) -> Option<bool> {
    const QUERY: &str = "SELECT pg_catalog.bool_and(type = 'hostssl') FROM pg_catalog.pg_hba_file_rules \
        WHERE type <> 'local' AND auth_method <> 'reject' AND address NOT IN ('127.0.0.1', '::1', 'localhost')";
    let client = connect::superuser(ctx).await.ok()?;
    client.query_one(QUERY, &[]).await.ok()?.try_get(0).ok()
}
