//! The authentication methods of a new cluster's `pg_hba.conf`. Without options, `initdb` trusts every local user.

use crate::postgres::connect::user_of;
use garden_config::{BootstrapConfig, Credentials, PostgresConfig};

/// The options of `initdb`. They go before those of `bootstrap.initdb`, which therefore win.
///
/// The worst case is an agent that locks itself out. So the socket takes a password where `peer` would refuse the
/// superuser, and an agent without a password uses the socket ([`crate::postgres::connect::superuser_to`]).
pub(super) fn options(pg: &PostgresConfig) -> [String; 2] {
    // `scram-sha-256` refuses a password that is stored as an MD5 hash.
    let encryption = pg.parameters.get("password_encryption");
    let is_md5 = encryption.and_then(|value| value.as_str());
    let password = match is_md5.is_some_and(|name| name.eq_ignore_ascii_case("md5")) {
        true => "md5",
        false => "scram-sha-256",
    };
    let local = match is_peer(pg) || pg.superuser.password.is_none() {
        true => "peer",
        false => password,
    };
    [
        format!("--auth-local={local}"),
        format!("--auth-host={password}"),
    ]
}

/// Why the agent could not log in to the cluster that `initdb` would create, if that is certain.
pub(super) fn lockout(pg: &PostgresConfig, bootstrap: &BootstrapConfig) -> Option<String> {
    let has_own_rules = pg.pg_hba.is_some()
        || !pg.pg_hba_by_role.is_empty()
        || pg.parameters.contains_key("hba_file")
        || (bootstrap.initdb.iter()).any(|option| option.starts_with("--auth"));
    let can_log_in = pg.superuser.password.is_some() || is_peer(pg);
    (bootstrap.method.is_none() && !has_own_rules && !can_log_in).then(|| {
        format!(
            "the superuser {} has no password and is not the agent's system user, so the agent could not log in: set \
             postgresql.authentication.superuser.password, or list your own rules in postgresql.pg_hba",
            user_of(&pg.superuser)
        )
    })
}

fn is_peer(pg: &PostgresConfig) -> bool {
    user_of(&pg.superuser) == user_of(&Credentials::default())
}
