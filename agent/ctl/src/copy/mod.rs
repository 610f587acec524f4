//! `restore --copy`: opens a copy of the data on one member, and fetches a table from it.
//!
//! Unlike a restore, this writes nothing to etcd, so it neither waits for other commands nor makes them wait. The
//! member's agent owns the copy, and continues if this command is interrupted.

mod dump;
mod member;

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::{Group, Restore};
use crate::error::{CtlResult, chain, says};
use crate::procedure;
use crate::say;
use garden_backup::copy::{Archived, Point, Request, Stage, Status, Table};
use hyper::Method;
use member::Member;
use proto::procedure::{Goal, LATEST};
use proto::wal::Timeline;
use serde_json::json;

pub use member::existing;

/// The command that removes a copy.
pub const REMOVE: &str = "gardenctl restore --copy --remove";

/// `restore --copy`.
pub async fn copy(session: &Session, args: Restore) -> CtlResult<()> {
    let options = &args.copy;
    let point = point(&args)?;
    let database = options.database.as_deref();
    let table = options.table.as_deref();
    let table = table.map(|text| named(text, database)).transpose()?;
    if let Some(file) = &options.dump {
        if table.is_none() && options.before_drop.is_none() {
            return says("--dump needs a table", "add --table or --before-drop");
        }
        dump::check(file)?;
    }
    let scope = args.course.cluster_name.as_deref();
    let cluster = session.look_or(scope, Group { group: None }).await?;
    let chosen = args.member.as_deref();
    let chosen = chosen.map(|name| Member::named(session, &cluster, name));
    let chosen = chosen.transpose()?;
    let mut copies = match &chosen {
        Some(member) => member.copy().await?.into_iter().collect(),
        None => existing(session, &cluster, true).await,
    };
    if options.remove {
        return remove(&copies).await;
    }
    if options.dump.is_some() && copies.len() > 1 {
        return says("several members have a copy", "choose one with --member");
    }
    let (member, status) = match (point, &options.dump) {
        (Some(point), _) => open(session, &cluster, &args, point, chosen, copies).await?,
        (None, None) => return list(&copies),
        (None, Some(_)) => match copies.pop() {
            Some((member, status)) => (member, member.opened(status.id).await?),
            None => return says("no copy is open", "add --to or --before-drop"),
        },
    };
    let (Some(file), Some(table)) = (&options.dump, table.or_else(|| status.dropped.clone()))
    else {
        describe(member, &status);
        return Ok(());
    };
    status.notes.iter().for_each(|note| say!("{note}"));
    dump::fetch(member, &status, table, file).await?;
    remove(&[(member, status)]).await
}

fn named(text: &str, database: Option<&str>) -> CtlResult<Table> {
    Table::parse(text, database).or_else(|_| {
        says(
            format!("{text:?} is not the name of a table"),
            "write it as in SQL: orders, shop.orders or '\"Order Lines\"'. The database goes into --database",
        )
    })
}

fn point(args: &Restore) -> CtlResult<Option<Point>> {
    if let Some(text) = &args.copy.before_drop {
        let table = named(text, args.copy.database.as_deref())?;
        return Ok(Some(Point::BeforeDrop(table)));
    }
    let goal = args.to.as_deref().map(procedure::goal).transpose()?;
    Ok(goal.map(|goal| match goal {
        Goal::Restore(micros) if micros != LATEST => Point::Time(micros),
        _ => Point::Latest,
    }))
}

/// Has a copy made, or waits for the one that an interrupted command has requested.
async fn open<'a>(
    session: &'a Session,
    cluster: &'a Cluster,
    args: &Restore,
    point: Point,
    chosen: Option<Member<'a>>,
    mut copies: Vec<(Member<'a>, Status)>,
) -> CtlResult<(Member<'a>, Status)> {
    if let Some((member, status)) = copies.pop() {
        // The end of the archive and the last drop may have moved since an open copy was made.
        let is_current =
            matches!(point, Point::Time(_)) || matches!(status.stage, Stage::Working(_));
        let has_options = status.timeline == args.timeline.map(Timeline)
            && status.backup == args.backup
            && (args.accept_damage || !status.accept_damage)
            && (args.accept_short || !status.accept_short);
        if status.point != point || !is_current || !has_options {
            return says(
                format!("{} has a copy already", member.name),
                format!("`gardenctl restore --copy` shows it, and `{REMOVE}` removes it"),
            );
        }
        return Ok((member, member.made(status.id).await?));
    }
    let member = chosen.map_or_else(|| Member::least_needed(session, cluster), Ok)?;
    if args.copy.dump.is_some() {
        dump::check_access(member).await?;
    }
    let request = Request {
        point,
        timeline: args.timeline.map(Timeline),
        accept_short: args.accept_short,
        backup: args.backup,
        accept_damage: args.accept_damage,
        backups: args.copy.backups,
        must_reach: match archive(session, cluster).await {
            Ok(position) => Some(position),
            Err(err) => {
                say!("The archive may lack the latest WAL: {}.", chain(&err));
                cluster.view.status.optime
            }
        },
    };
    say!("Restoring a copy on {}.", member.name);
    let body = Some(json!(request));
    let status: Status = member.ask(Method::POST, "garden/copy", body).await?;
    Ok((member, member.made(status.id).await?))
}

/// Lets the primary archive its current segment, and returns the position that the archive should then have.
async fn archive(session: &Session, cluster: &Cluster) -> CtlResult<proto::wal::Lsn> {
    let Some(name) = procedure::primary(cluster) else {
        return says("the cluster has no primary", "run `gardenctl explain`");
    };
    let leader = Member::named(session, cluster, name.as_str())?;
    let archived: Archived = leader
        .ask(Method::POST, "garden/copy/archive", None)
        .await?;
    if let Some(why) = archived.error {
        say!("The archive may lack the latest WAL: {why}.");
    }
    Ok(archived.position)
}

fn describe(member: Member<'_>, status: &Status) {
    let name = member.name;
    status.notes.iter().for_each(|note| say!("{note}"));
    match &status.stage {
        Stage::Open { psql, until } => {
            say!("The copy on {name} is open. To query it, run there as the agent's user: {psql}");
            say!("To write a table to a file: gardenctl restore --copy --table TABLE --dump FILE");
            say!("The agent removes the copy at {until}. To remove it earlier: {REMOVE}");
        }
        Stage::Working(activity) => say!("{name} is working on a copy: {activity}."),
        Stage::Stuck(why) => say!("{name} cannot remove its copy: {why}."),
        Stage::Removed(why) => say!("The copy on {name} is gone: {why}."),
    }
}

fn list(copies: &[(Member<'_>, Status)]) -> CtlResult<()> {
    if copies.is_empty() {
        return says("no copy is open", "add --to or --before-drop to open one");
    }
    for (member, status) in copies {
        describe(*member, status);
    }
    Ok(())
}

async fn remove(copies: &[(Member<'_>, Status)]) -> CtlResult<()> {
    if copies.is_empty() {
        say!("No copy was found.");
    }
    for (member, status) in copies {
        member.remove(status.id).await?;
        say!("The copy on {} was removed.", member.name);
    }
    Ok(())
}
