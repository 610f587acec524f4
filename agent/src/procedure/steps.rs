//! Carries out the steps that change this member's files or take long.

use super::state::State;
use super::{archive, commits, config_files, directories, restore, review, survey, upgrade};
use crate::backup::recovery::Programs;
use crate::postgres::pgdata::kept;
use crate::postgres::{PgContext, connect};
use anyhow::{Context, Result, bail, ensure};
use garden_config::layout::Layout;
use garden_config::{Loader, LocalConfig};
use proto::dcs::ClusterView;
use proto::procedure::{Goal, Procedure, Recovery, Report, Stage, Step};
use proto::wal::Lsn;
use std::path::Path;

const POSITION: &str = "SELECT (GREATEST(pg_catalog.pg_last_wal_receive_lsn(), pg_catalog.pg_last_wal_replay_lsn()) \
    - '0/0')::bigint, EXISTS (SELECT FROM pg_catalog.pg_stat_activity WHERE wait_event = 'RecoveryApplyDelay') \
    WHERE pg_catalog.pg_is_in_recovery()";

/// A step that `/procedure` allows, with what it needs.
pub struct Order {
    /// The step.
    pub step: Step,
    /// `None` for [`Step::Survey`] and [`Step::Plan`].
    pub procedure: Option<Procedure>,
    /// The cluster's keys.
    pub view: ClusterView,
    /// Finds the paths in force, which a step may change.
    pub loader: Loader,
    /// This process runs no HA loop.
    pub parked: bool,
}

/// Carries out [`Step::Position`]; `None` if no standby responds.
pub async fn position(ctx: &PgContext) -> Option<Report> {
    let row = connect::superuser(ctx)
        .await
        .ok()?
        .query_one(POSITION, &[])
        .await
        .ok()?;
    Some(Report {
        position: u64::try_from(row.try_get::<_, i64>(0).ok()?).ok().map(Lsn),
        is_delayed: row.try_get(1).ok()?,
        ..Report::default()
    })
}

pub(super) async fn carry_out(programs: &Programs, order: &Order) -> Result<Report> {
    let local = order.loader.load()?;
    let procedure = match (order.step, &order.procedure) {
        (Step::Survey(goal), _) => {
            return survey::survey(programs, &local, goal, &order.view).await;
        }
        (Step::Plan(time, options), _) => {
            return restore::plan(programs, &order.view, (time, options)).await;
        }
        (_, procedure) => procedure.as_ref().context("no procedure is in progress")?,
    };
    let data_dir = local.data_dir().context("postgresql.data_dir is not set")?;
    match (State::read(&data_dir)?, order.step) {
        // The primary archives for another member's copy even if it could not take part in the replacement.
        (_, Step::Archive) => {
            let (position, oldest_open) = restore::written(programs).await.ok().unzip();
            let timeline = archive::catch_up(programs).await?;
            let mut notes = Vec::new();
            if let (Some(timeline), Goal::Restore(_)) = (timeline, procedure.goal) {
                match archive::await_former_leaders(programs, timeline).await {
                    // The gap may lie before the backup. A recovery that must reach `position` shows that.
                    Err(gap) if position.is_some() => notes.push(format!("{gap:#}")),
                    awaited => awaited?,
                }
            }
            return Ok(Report {
                position,
                oldest_open,
                notes,
                ..Report::default()
            });
        }
        (Some(state), _) if state.id == procedure.id => {
            return with_state(programs, order, procedure, &local, state).await;
        }
        (None, Step::Begin) => {
            survey::is_reloaded(&programs.ctx.config(), &local)?;
            begin(programs, procedure).await?;
        }
        // The member has not begun, has ended already, or was replaced.
        (None, Step::Switch | Step::SwitchBack | Step::Unpark) | (_, Step::End) => {}
        _ => bail!(
            "it was replaced during this {}: stop its agent, and name it in --without",
            procedure.goal.command()
        ),
    }
    Ok(Report::default())
}

async fn begin(programs: &Programs, procedure: &Procedure) -> Result<()> {
    let mut state = survey::planned(programs, procedure.goal).await?;
    // From here on, these directories count as the procedure's own, and its end removes them.
    let obstacles = survey::paths(&state);
    ensure!(obstacles.is_empty(), "{}", obstacles.join("; "));
    let host = |url: &String| {
        Some(
            url.parse::<hyper::Uri>()
                .ok()?
                .host()?
                .trim_matches(['[', ']'])
                .to_owned(),
        )
    };
    state.hosts = procedure.members.values().filter_map(host).collect();
    state.id = procedure.id;
    state.use_paths(false)
}

async fn with_state(
    programs: &Programs,
    order: &Order,
    procedure: &Procedure,
    local: &LocalConfig,
    mut state: State,
) -> Result<Report> {
    let state = &mut state;
    match (order.step, order.parked, procedure.goal) {
        (Step::Begin, false, _) => state.use_paths(false)?,
        (Step::Status, ..) => return status(order, procedure, local, state),
        (Step::Room(bytes), ..) => survey::room(state, bytes)?,
        (Step::Create, false, Goal::Upgrade(_)) => upgrade::create(programs, state).await?,
        (Step::Create, false, Goal::Restore(time)) => {
            return restore::create(programs, state, &order.view, (time, Recovery::default()))
                .await;
        }
        (Step::Recover(options), false, Goal::Restore(time)) => {
            return restore::create(programs, state, &order.view, (time, options)).await;
        }
        (Step::Commits(from), is_parked, _) => {
            return Ok(Report {
                commits: Some(commits::of_member(programs, from, is_parked).await?),
                ..Report::default()
            });
        }
        (Step::Seal, false, Goal::Restore(_)) => restore::seal(programs, state).await?,
        (Step::Convert, true, Goal::Upgrade(_)) => return upgrade::convert(programs, state).await,
        (Step::Convert, true, Goal::Restore(_)) => return restore::convert(state, &order.view),
        (Step::Switch, true, _) => switch(programs, procedure, state).await?,
        (Step::SwitchBack, true, _) => return switch_back(programs, procedure, state).await,
        (Step::Switch, false, _) if state.switched => {}
        (Step::SwitchBack, false, _) if !state.switched => {}
        (Step::Park | Step::Unpark, false, _) => {}
        // An earlier command may have died after `Unpark` was stored, and before this process was replaced.
        (Step::Park | Step::Unpark, true, _) => {
            state.parked = order.step == Step::Park;
            state.save()?;
        }
        (Step::Review, false, _) => return review::review(programs, procedure).await,
        (Step::End, false, _) => {
            upgrade::server(programs, state, &state.new, &state.staging())
                .stop()
                .await?;
            let notes = local.outdated_paths().to_vec();
            directories::end(state, !notes.is_empty())?;
            return Ok(Report {
                notes,
                ..Report::default()
            });
        }
        (_, true, _) => bail!("it is parked"),
        (_, false, _) => bail!("it is not parked"),
    }
    Ok(Report::default())
}

async fn switch(programs: &Programs, procedure: &Procedure, state: &mut State) -> Result<()> {
    let is_origin = procedure.origin.as_str() == programs.ctx.config().name;
    if !is_origin {
        // This member may have been the leader when the preparation began.
        directories::remove_staged(state)?;
    }
    if !state.switched {
        config_files::into_config_dir(state)?;
        if !is_origin {
            config_files::save_for_clone(state, &state.new)?;
        }
    }
    directories::switch(state)?;
    keep_log(programs, &state.old, &state.before(), &state.new);
    match procedure.stage {
        _ if !is_origin || !procedure.goal.is_upgrade() => Ok(()),
        // The leader switches before the commit, where a failure of the command still leads back.
        Stage::Stop => new_archive(programs, state).await,
        _ => upgrade::seal(programs, state).await,
    }
}

async fn switch_back(
    programs: &Programs,
    procedure: &Procedure,
    state: &mut State,
) -> Result<Report> {
    let (me, upgrades) = (
        programs.ctx.config().name.clone(),
        procedure.goal.is_upgrade(),
    );
    upgrade::stop_servers(programs, state).await?;
    let is_spoiled = upgrades && procedure.back && procedure.origin.as_str() == me;
    if is_spoiled {
        config_files::save_for_clone(state, &state.old)?;
    }
    directories::switch_back(state, is_spoiled)?;
    keep_log(programs, &state.new, &state.abandoned(), &state.old);
    if let Some(timeline) = procedure.abandoned.filter(|_| !upgrades) {
        restore::promote_above(&state.old.data_dir, timeline)?;
    }
    let mut report = Report::default();
    if upgrades && procedure.leader.as_str() == me && (procedure.back || state.abandoned().exists())
    {
        // A broken archive must not close the way back.
        report.notes.extend(
            new_archive(programs, state)
                .await
                .err()
                .map(|err| format!("{err:#}")),
        );
    }
    Ok(report)
}

/// Clients wait meanwhile, so a failure only leaves the log in `aside`, where `--finish` names it.
fn keep_log(programs: &Programs, from: &Layout, aside: &Path, to: &Layout) {
    let pg = &programs.ctx.config().postgresql;
    if let Err(err) = kept::keep_log(pg, &from.data_dir, aside, &to.data_dir) {
        tracing::warn!(%err, "PostgreSQL's log stays in {}", aside.display());
    }
}

/// Runs `garden.new_archive` for the data directory in force.
async fn new_archive(programs: &Programs, state: &State) -> Result<()> {
    let (config, layout) = (programs.ctx.config(), state.layouts().to);
    let Some(command) = &config.commands.new_archive else {
        return Ok(());
    };
    let programs = programs.at(&layout, &layout.data_dir);
    let version = programs.ctx.major_version().await?.to_string();
    programs.doing("running garden.new_archive");
    programs
        .run_command(command, ("PG_VERSION", &version))
        .await
        .map(drop)
        .context("garden.new_archive has failed")
}

/// Reports which data this member has. Before `--finish`, also what that would delete, and what speaks against it.
fn status(
    order: &Order,
    procedure: &Procedure,
    local: &LocalConfig,
    state: &State,
) -> Result<Report> {
    let link = state.layouts().to.data_dir.join("pg_wal");
    if !order.parked && link.is_symlink() {
        let real = |path: &std::path::Path| path.canonicalize().ok();
        let expected = state.wal_dir.as_deref().and_then(real);
        ensure!(
            real(&link) == expected,
            "its WAL directory was moved during this {}: move it back",
            procedure.goal.command()
        );
    }
    let mut report = Report {
        has_old: directories::has_old(state),
        has_new: (state.switched || order.parked) && !state.abandoned().exists(),
        ..Report::default()
    };
    if procedure.stage == Stage::Done {
        let configured = local
            .effective(&serde_json::Map::new())?
            .0
            .postgresql
            .bin_dir;
        let moved = state.layouts();
        let unused = moved
            .changes()
            .filter(|(key, from, _)| *key == "bin_dir" && configured.as_deref() == Some(from));
        report.obstacles = unused
            .map(|(key, _, to)| format!("set postgresql.{key} to {}", to.display()))
            .collect();
        report.notes = directories::describe_unused(state);
    }
    Ok(report)
}
