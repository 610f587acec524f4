//! Masks the configuration's secrets in the message of a failed job. PostgreSQL and scripts quote commands in their
//! errors, and the message goes to the log, the journal and the open routes of the REST API.

use super::output::{masked, secrets_in};
use garden_config::PostgresConfig;
use garden_config::hidden::is_secret_name;
use garden_config::secret::Secret;
use proto::config::ClusterConfig;
use proto::core::seen::{Failure, JobEnd};

/// The result of a job, with the secrets masked in its message.
pub(crate) fn without_secrets(
    mut end: JobEnd,
    pg: &PostgresConfig,
    cluster: &ClusterConfig,
) -> JobEnd {
    if let JobEnd::Failed(
        Failure::PrePromote(why)
        | Failure::SourceUnavailable(why)
        | Failure::HalfDone(why)
        | Failure::Place(why)
        | Failure::Other(why),
    ) = &mut end
    {
        *why = masked(why, &secrets(pg, cluster));
    }
    end
}

fn secrets(pg: &PostgresConfig, cluster: &ClusterConfig) -> Vec<Secret> {
    let parameters = (pg.parameters_by_role.values().flatten())
        .chain(&pg.parameters)
        .chain(&pg.recovery_conf);
    let mut texts: Vec<(&str, &str)> = parameters
        .filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)))
        .collect();
    let source = cluster.standby_cluster.iter();
    let commands =
        source.flat_map(|source| [&source.restore_command, &source.archive_cleanup_command]);
    texts.extend(commands.flatten().map(|text| ("command", text.as_str())));
    let rules = pg.pg_hba.iter().chain(pg.pg_hba_by_role.values()).flatten();
    texts.extend(rules.map(|text| ("pg_hba", text.as_str())));
    // A command of one word is the name of a program, which the message needs.
    let is_whole = |(name, text): &&(&str, &str)| {
        is_secret_name(name) && (text.contains(' ') || !name.ends_with("command"))
    };
    let whole = texts.iter().filter(is_whole);
    let parts = texts.iter().flat_map(|(_, text)| secrets_in(text));
    whole
        .map(|(_, text)| Secret::new(*text))
        .chain(parts)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use garden_config::Loader;
    use serde_json::json;

    #[test]
    fn a_failure_quotes_no_secret_of_the_configuration() {
        let file = json!({
            "scope": "a", "name": "a", "restapi": {"listen": "a:1"}, "etcd3": {"host": "a:2"},
            "postgresql": {
                "listen": "a:3", "data_dir": "/a", "authentication": {"replication": {"username": "r"}},
                "parameters": {"recovery_end_command": "tell s3cr3t", "app.jwt_secret": "t0ken"},
                "pg_hba": ["host all all all ldap ldapbindpasswd=pa55"],
            },
        });
        let environment = [(String::from("PATRONI_CONFIGURATION"), file.to_string())];
        let local = Loader::new(None, environment.into()).and_then(|loader| loader.load());
        let effective = local.expect("loads").effective(&Default::default());
        let pg = effective.expect("valid").0.postgresql;
        let failed = |text: &str| JobEnd::Failed(Failure::Other(text.to_owned()));
        let end = failed("command 'tell s3cr3t' was killed; bad value t0ken; near pa55");
        assert_eq!(
            without_secrets(end, &pg, &ClusterConfig::default()),
            failed("command '***' was killed; bad value ***; near ***")
        );
    }
}
