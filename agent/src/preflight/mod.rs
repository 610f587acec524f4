//! What the first failover will need on this member, checked beforehand for `gardenctl doctor`.
//!
//! The agent runs the checks, because only the agent sees the files with its own user and through the restrictions of
//! its systemd unit. Nothing is changed.

mod archive;
mod damage;
mod doors;
mod files;
mod hazards;
pub(crate) mod profile;
mod query;
mod rewind;
mod wraparound;

use crate::postgres::PgContext;
use crate::postgres::jobs::would_start::libraries;
use garden_client::disk;
use garden_config::Loader;
use garden_report::rest::preflight::Problem;
use garden_report::rest::preflight::Topic;
use proto::dcs::ClusterView;
use query::{Failed, checked};
use std::time::Duration;

/// Timeout of each check that queries the server, including the login.
const LIMIT: Duration = Duration::from_secs(5);

/// Runs all checks.
pub async fn problems(ctx: &PgContext, view: &ClusterView) -> Vec<Problem> {
    let on_disk = ctx.clone();
    let deadline = tokio::time::Instant::now() + LIMIT;
    let pages = async {
        let counters = checked("checksum failures", damage::read_counters(ctx)).await;
        (counters, damage::problem(ctx, deadline).await)
    };
    let (archive, hazards, files, rewind, libraries, trust, wraparound, (counters, pages)) = tokio::join!(
        checked("restore_command", archive::problem(ctx)),
        checked("settings and rights", hazards::problems(ctx)),
        disk::on_disk(move || files::problems(&on_disk)),
        checked("what pg_rewind needs", rewind::problems(ctx)),
        checked("shared_preload_libraries", missing_libraries(ctx)),
        checked("pg_hba.conf", doors::trust(ctx)),
        checked("transaction IDs", wraparound::problem(ctx, view)),
        pages
    );
    let mut found = files.unwrap_or_else(|| {
        let text = "files were not checked, because the disk does not respond";
        vec![Problem::new(Topic::Unchecked, text)]
    });
    let config = ctx.config();
    let warnings = config.warnings.iter();
    found.extend(warnings.map(|text| Problem::new(Topic::Setting, text)));
    found.extend(previous_configuration(ctx).await);
    found.extend(doors::of_configuration(&config));
    found.extend(pages);
    let results = [
        hazards, archive, rewind, libraries, trust, wraparound, counters,
    ];
    let silent = Vec::from_iter(results.iter().filter_map(|one| one.as_ref().err().copied()));
    if !silent.is_empty() {
        let text = format!(
            "not checked, because PostgreSQL, the disk or a program does not respond: {}",
            silent.join(", ")
        );
        found.push(Problem::new(Topic::Unchecked, text));
    }
    for problem in results.into_iter().flatten().flatten() {
        // One error usually stops all checks.
        if !found.contains(&problem) {
            found.push(problem);
        }
    }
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
async fn missing_libraries(ctx: &PgContext) -> Result<Option<Problem>, Failed> {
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
    Ok((!missing.is_empty()).then(|| Problem::new(Topic::Library, text)))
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
