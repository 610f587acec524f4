//! Who could control this member without proving who they are. Nothing here is corrected automatically, because that
//! could lock clients out.

use super::query::{Failed, session};
use crate::postgres::PgContext;
use garden_client::disk;
use garden_config::{AgentConfig, placeholders};
use garden_report::rest::preflight::{Problem, Topic};
use std::path::Path;

/// The file, line and type of each `trust` rule, and whether it admits an address other than loopback. `samehost`
/// does, because a proxy on this host brings its clients there. PostgreSQL 16 has added `file_name`.
const TRUST: &str = "SELECT coalesce(to_jsonb(r)->>'file_name', current_setting('hba_file')), line_number, type, \
    type <> 'local' AND CASE WHEN netmask IS NULL THEN address <> 'localhost' \
        ELSE NOT (address = '::1' AND netmask LIKE '%:ffff' OR address LIKE '127.%' AND netmask LIKE '255.%') END \
    FROM pg_hba_file_rules r WHERE auth_method = 'trust' ORDER BY 1, 2";

/// The problems that the configuration shows.
pub(super) fn of_configuration(config: &AgentConfig) -> Vec<Problem> {
    let passwords = placeholders::passwords(config).map(|found| {
        let text = format!(
            "{found}. Set a new one (for PostgreSQL with ALTER ROLE, for etcd with `etcdctl user passwd`), write it into \
             each member's file, and reload the agents"
        );
        Problem::new(Topic::Password, text)
    });
    let rest = (!config.restapi.identifies_callers()).then(|| {
        let text = "the REST API needs neither a secret password nor a client certificate, so every user of an admitted \
                    host can run commands on the members. Set the same restapi.authentication on all members, or \
                    restapi.verify_client, and reload the agents";
        Problem::new(Topic::RestAccess, text)
    });
    passwords.into_iter().chain(rest).collect()
}

/// The `trust` rules that no configuration names, such as those of `initdb`, and the named ones for other hosts.
pub(super) async fn trust(ctx: &PgContext) -> Result<Vec<Problem>, Failed> {
    let (client, config) = (session(ctx, None).await?, ctx.config());
    let mut rules: Vec<(String, i32, String, bool)> = Vec::new();
    for row in client.query(TRUST, &[]).await? {
        rules.push((
            row.try_get(0)?,
            row.try_get(1)?,
            row.try_get(2)?,
            row.try_get(3)?,
        ));
    }
    let find = move || {
        let (mut places, mut is_open) = (Vec::new(), false);
        for (file, number, kind, is_remote) in rules {
            let text = disk::read_small(Path::new(&file)).ok()??;
            let text = String::from_utf8_lossy(&text);
            let line = text.lines().nth(usize::try_from(number - 1).ok()?)?;
            if !is_named(&config, line, &kind) {
                places.push((file, number));
            } else {
                is_open |= is_remote;
            }
        }
        Some((places, is_open))
    };
    let (places, is_open) = disk::on_disk(find)
        .await
        .flatten()
        .ok_or_else(Failed::silent)?;
    let problem = |same_file: &[(String, i32)]| {
        let (file, _) = same_file.first()?;
        let lines = Vec::from_iter(same_file.iter().map(|(_, number)| number.to_string()));
        let text = format!(
            "{file} lets clients in without a password (trust in line {}), and no configuration names those rules. \
             Change them to peer or scram-sha-256 and reload PostgreSQL, or list all rules that you want in \
             postgresql.pg_hba",
            lines.join(", ")
        );
        Some(Problem::new(Topic::Trust, text))
    };
    let files = places.chunk_by(|one, next| one.0 == next.0);
    let named = is_open.then(|| {
        let text = "a trust rule lets clients from other hosts in without a password. Change it to scram-sha-256 in \
                    postgresql.pg_hba, with `gardenctl edit-config` or in the member's file, or else in pg_hba.conf";
        Problem::new(Topic::RemoteTrust, text)
    });
    Ok(files.filter_map(problem).chain(named).collect())
}

/// Whether the owner has asked for this line: in a list of rules, or with an option of `initdb`.
fn is_named(config: &AgentConfig, line: &str, kind: &str) -> bool {
    let words = |line: &str| {
        let rule = line.split('#').next().unwrap_or_default();
        Vec::from_iter(rule.split_whitespace().map(str::to_owned))
    };
    let (pg, bootstrap) = (&config.postgresql, config.bootstrap.as_ref());
    let lists = (pg.pg_hba.iter().chain(pg.pg_hba_by_role.values()))
        .chain(bootstrap.map(|section| &section.pg_hba));
    let mut named = lists.flatten().flat_map(|item| item.lines());
    let own = match kind {
        "local" => "--auth-local=trust",
        _ => "--auth-host=trust",
    };
    let mut options = bootstrap.iter().flat_map(|section| &section.initdb);
    named.any(|rule| words(rule) == words(line))
        || options.any(|option| option == own || option == "--auth=trust")
}
