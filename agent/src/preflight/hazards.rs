//! Settings in force that defeat the configuration or a guarantee, even if all members agree on them.

use super::query::{Failed, session, texts};
use crate::postgres::PgContext;
use crate::postgres::connect::user_of;
use garden_report::rest::preflight::{Problem, Topic};

/// Each query returns one sentence for each problem.
const ALWAYS: [&str; 3] = [
    "SELECT 'fsync is off, so a power cut can corrupt the data and lose acknowledged commits. Switch it on with `gardenctl edit-config`, or where the member overrides it' \
     WHERE NOT current_setting('fsync')::bool",
    "SELECT format('ALTER SYSTEM overrides %s of the agent''s configuration. Run ALTER SYSTEM RESET %1$s and SELECT pg_reload_conf() there', a.name) \
     FROM pg_file_settings a JOIN pg_file_settings b ON lower(a.name) = lower(b.name) AND a.setting <> b.setting \
     JOIN pg_settings s ON lower(s.name) = lower(a.name) AND s.source <> 'command line' \
     WHERE a.sourcefile LIKE '%/postgresql.auto.conf' AND b.sourcefile = current_setting('config_file')",
    "SELECT format('the file of %s has changed since PostgreSQL read it. Run `gardenctl reload`', name) FROM pg_settings \
     WHERE CASE WHEN name = 'hba_file' OR name = 'ssl_cert_file' AND current_setting('ssl')::bool \
     THEN (pg_stat_file(setting, true)).modification > pg_conf_load_time() END",
];

const SYNCHRONOUS: &str = "SELECT format('synchronous_commit is %s%s, so a failover can lose those commits in spite of synchronous_mode', setting, whose) \
    FROM (SELECT name, setting, '' FROM pg_file_settings WHERE applied UNION ALL \
    SELECT option_name, option_value, concat(' for role ' || nullif(setrole, 0)::regrole, ' in database ' || datname) \
    FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase, pg_options_to_table(setconfig)) s (name, setting, whose) \
    WHERE name = 'synchronous_commit' AND lower(setting) IN ('off', 'local', 'false', 'no', '0')";

const EXPIRING: &str = "SELECT format('the password of %s is valid only until %s. Extend it with ALTER ROLE', rolname, rolvaliduntil::date) \
    FROM pg_roles WHERE rolname = ANY ($1::text[]) AND rolvaliduntil < now() + interval '30 days'";

const PROMOTABLE: &str = "SELECT 'recovery_min_apply_delay is set, so this standby is slow to take over. Give it the tags nofailover and nosync' \
    WHERE current_setting('recovery_min_apply_delay') <> '0'";

pub(super) async fn problems(ctx: &PgContext) -> Result<Vec<Problem>, Failed> {
    let client = session(ctx, None).await?;
    let conditional = [
        (ctx.cluster().is_synchronous(), SYNCHRONOUS),
        (!ctx.config().tags.nofailover(), PROMOTABLE),
    ];
    let mut found = Vec::new();
    for query in conditional
        .into_iter()
        .filter_map(|(applies, query)| applies.then_some(query))
        .chain(ALWAYS)
    {
        found.extend(
            texts(&client, query)
                .await?
                .into_iter()
                .map(|text| Problem::new(Topic::Setting, text)),
        );
    }
    let config = ctx.config();
    let pg = &config.postgresql;
    let users: Vec<String> = [&pg.superuser, &pg.replication]
        .into_iter()
        .chain(&pg.rewind)
        .map(user_of)
        .collect();
    for row in client.query(EXPIRING, &[&users]).await? {
        found.push(Problem::new(Topic::Setting, row.try_get::<_, String>(0)?));
    }
    Ok(found)
}
