//! What the first failover will need on this member, checked beforehand for `gardenctl doctor`.
//!
//! The agent runs the checks, because only the agent sees the files with its own user and through the restrictions of
//! its systemd unit. Nothing is changed.

mod archive;
mod doors;
mod files;
mod hazards;
pub(crate) mod profile;
mod rewind;

use crate::postgres::PgContext;
use crate::postgres::jobs::would_start::libraries;
use garden_client::disk;
use garden_config::Loader;
use garden_report::rest::preflight::Problem;
use garden_report::rest::preflight::Topic;
use std::time::Duration;

/// Timeout of each check that queries the server, including the login.
const LIMIT: Duration = Duration::from_secs(5);

/// Runs all checks.
pub async fn problems(ctx: &PgContext) -> Vec<Problem> {
    let on_disk = ctx.clone();
    let (archive, hazards, files, rewind, libraries, trust) = tokio::join!(
        tokio::time::timeout(LIMIT, archive::problem(ctx)),
        async {
            tokio::time::timeout(LIMIT, hazards::problems(ctx))
                .await
                .ok()?
        },
        disk::on_disk(move || files::problems(&on_disk)),
        rewind::problems(ctx),
        tokio::time::timeout(LIMIT, missing_libraries(ctx)),
        tokio::time::timeout(LIMIT, doors::unnamed_trust(ctx))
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
    found.extend(doors::of_configuration(&ctx.config()));
    found.extend(trust.ok().flatten().unwrap_or_else(|| {
        unchecked("pg_hba.conf was not checked, because PostgreSQL or the disk does not respond")
    }));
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
