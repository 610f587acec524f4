//! What the first failover will need on this member, checked beforehand for `gardenctl doctor`.
//!
//! The agent runs the checks, because only the agent sees the files with its own user and through the restrictions of
//! its systemd unit. Nothing is changed.

mod archive;
mod files;
mod hazards;
pub(crate) mod profile;
mod rewind;

use crate::postgres::PgContext;
use crate::postgres::jobs::would_start::libraries;
use garden_client::disk;
use garden_config::secret::Secret;
use garden_config::{AgentConfig, Loader};
use garden_report::rest::preflight::Problem;
use garden_report::rest::preflight::Topic;
use std::time::Duration;

/// Timeout of each check that queries the server, including the login.
const LIMIT: Duration = Duration::from_secs(5);

/// Runs all checks.
pub async fn problems(ctx: &PgContext) -> Vec<Problem> {
    let on_disk = ctx.clone();
    let (archive, hazards, files, rewind, libraries) = tokio::join!(
        tokio::time::timeout(LIMIT, archive::problem(ctx)),
        async {
            tokio::time::timeout(LIMIT, hazards::problems(ctx))
                .await
                .ok()?
        },
        disk::on_disk(move || files::problems(&on_disk)),
        rewind::problems(ctx),
        tokio::time::timeout(LIMIT, missing_libraries(ctx))
    );
    let unchecked = |why: &str| vec![Problem::new(Topic::Unchecked, why)];
    let mut found = files
        .unwrap_or_else(|| unchecked("files were not checked, because the disk does not respond"));
    found.extend(hazards.unwrap_or_else(|| {
        unchecked("settings and rights were not checked, because PostgreSQL does not respond")
    }));
    found.extend(
        ctx.config()
            .warnings
            .iter()
            .map(|text| Problem::new(Topic::Setting, text)),
    );
    found.extend(archive.map_or_else(
        |_| unchecked("restore_command was not checked, because it takes too long"),
        Vec::from_iter,
    ));
    found.extend(rewind);
    found.extend(previous_configuration(ctx).await);
    found.extend(libraries.ok().flatten());
    found.extend(example_passwords(&ctx.config()));
    found
}

/// Finds the configuration that was saved when an etcd with lower revisions replaced it.
async fn previous_configuration(ctx: &PgContext) -> Option<Problem> {
    let name = crate::postgres::pgdata::config_versions::PREVIOUS_FILE;
    let path = ctx.data_dir().join(name);
    let text = format!(
        "the dynamic configuration may have come from a backup of etcd. The previous one is {name} in the data \
         directory: `gardenctl edit-config --replace FILE` shows the differences and offers to undo them. Then delete the file"
    );
    let exists = disk::on_disk(move || path.exists()).await?;
    exists.then(|| Problem::new(Topic::Setting, text))
}

/// Finds `shared_preload_libraries` that are not installed. Checks all roles, because a failover changes the role.
async fn missing_libraries(ctx: &PgContext) -> Option<Problem> {
    const NAME: &str = "shared_preload_libraries";
    let config = ctx.config();
    let pg = &config.postgresql;
    let roles = pg.parameters_by_role.values().chain([&pg.parameters]);
    let lists: Vec<&str> = roles.filter_map(|role| role.get(NAME)?.as_str()).collect();
    let mut missing = libraries::missing(ctx, &lists.join(",")).await?;
    missing.sort();
    missing.dedup();
    let text = format!(
        "{NAME} names {}, which is not installed, so PostgreSQL would not start again. Install it, or remove it from the \
         parameter",
        missing.join(", ")
    );
    (!missing.is_empty()).then(|| Problem::new(Topic::Library, text))
}

/// Finds passwords left at the example value of the package and the manual: `CHANGE-ME`, with or without a number.
fn example_passwords(config: &AgentConfig) -> Option<Problem> {
    fn of(login: Option<&(String, Secret)>) -> Option<&Secret> {
        login.map(|(_, password)| password)
    }
    let pg = &config.postgresql;
    let rewind = pg.rewind.as_ref().and_then(|user| user.password.as_ref());
    let passwords = [
        (
            "restapi.authentication",
            of(config.restapi.authentication.as_ref()),
        ),
        ("etcd3", config.etcd.password.as_ref()),
        (
            "postgresql.authentication.superuser",
            pg.superuser.password.as_ref(),
        ),
        (
            "postgresql.authentication.replication",
            pg.replication.password.as_ref(),
        ),
        ("postgresql.authentication.rewind", rewind),
    ];
    let is_example = |password: &Secret| password.reveal().to_uppercase().starts_with("CHANGE-ME");
    let keys: Vec<&str> = passwords
        .into_iter()
        .filter_map(|(key, password)| password.is_some_and(is_example).then_some(key))
        .collect();
    let text = format!(
        "the password of {} is still CHANGE-ME from the example, which everybody knows. Set a new one (for PostgreSQL \
         with ALTER ROLE, for etcd with `etcdctl user passwd`), write it into each member's file, and reload the agents",
        keys.join(", ")
    );
    (!keys.is_empty()).then(|| Problem::new(Topic::Password, text))
}

/// Reads the configuration as the next start of the agent would.
pub async fn configuration(loader: Option<Loader>) -> Option<Problem> {
    let read = move || {
        loader?
            .load()
            .and_then(|local| local.effective(&Default::default()))
            .err()
    };
    let error = disk::on_disk(read).await??;
    Some(Problem::new(
        Topic::Setting,
        format!("the agent would not start again with its file: {error}"),
    ))
}
