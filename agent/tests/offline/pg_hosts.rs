//! `postgresql.pg_hosts`.

use garden_agent::postgres::conf::hba::hosts;
use garden_config::ConfRole;
use support::rest::config;

#[test]
fn pg_hosts_is_written_by_role_since_postgresql_19_unless_the_file_is_elsewhere() {
    let mut pg = config(|_| ()).postgresql.clone();
    pg.pg_hosts = Some(vec!["* all.crt all.key".into()]);
    (pg.pg_hosts_by_role).insert(ConfRole::Primary, vec!["* own.crt own.key".into()]);
    let last = |role| Some(hosts(&pg, role, 19)?.lines().last()?.to_owned());
    assert_eq!(
        last(ConfRole::Replica).as_deref(),
        Some("* all.crt all.key")
    );
    assert_eq!(
        last(ConfRole::Primary).as_deref(),
        Some("* own.crt own.key")
    );
    assert_eq!(hosts(&pg, ConfRole::Primary, 18), None);
    pg.parameters
        .insert("hosts_file".into(), "/elsewhere".into());
    assert_eq!(hosts(&pg, ConfRole::Primary, 19), None);
}
