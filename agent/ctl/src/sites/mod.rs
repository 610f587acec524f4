//! `switchover-site`: moves the primary from this site (the source) to its standby cluster (the target).
//!
//! ```text
//! survey ─▶ prepare ─▶ demote ─▶ prove ══ commit ══▶ promote ─▶ route ─▶ follow
//!                        └─────────┴─▶ cancel ─▶ reopen
//! ```
//!
//! The commit is a write to the source's etcd, so going back needs no link to the target. Each step follows from the
//! configurations of both sites, so the same command continues after an interruption, from any machine.

pub mod by_hand;
mod detour;
mod plan;
mod proof;
mod record;
mod steps;
mod survey;
mod way_back;

use crate::access::cluster::Cluster;
use crate::access::poolers::Poolers;
use crate::access::session::Session;
use crate::access::wait::{self, Site};
use crate::args::{Global, Group, SwitchoverSite};
use crate::error::{CtlError, CtlResult, chain, declined, says};
use crate::output::console::confirm;
use crate::say;
use plan::{Role, Step, Target};
use record::{Record, Stage};
use std::time::{Duration, Instant};

/// How long the target's etcd may take to respond while the command could go back instead.
const TARGET_LIMIT: Duration = Duration::from_secs(3);

/// `switchover-site`.
pub async fn switchover(session: &Session, global: &Global, args: SwitchoverSite) -> CtlResult<()> {
    let other = other_session(global, &args)?;
    let group = Group { group: None };
    let source = session
        .cluster_or(args.cluster_name.as_deref(), group)
        .await?;
    let record = Record::of(&source)?;
    let target = match other
        .cluster(other.scope().unwrap_or(&source.scope), group)
        .await
    {
        Err(CtlError::Etcd(err)) if record.is_some() => {
            tracing::warn!("failed to {}", chain(&err));
            None
        }
        read => Some(read?),
    };
    let mut run = Run {
        sessions: (session, &other),
        args: &args,
        source,
        target,
        target_lost: false,
        record,
        poolers: Poolers::default(),
        failure: None,
    };
    let first = run.next()?;
    match first {
        Step::Prepare if args.back => {
            say!("Nothing to do: no switchover is unfinished, and this site has the primary.");
            return Ok(());
        }
        Step::Follow if args.back => {
            return says(
                "the switchover has finished, so it cannot be cancelled",
                "to swap back, run `gardenctl switchover-site` in the other site",
            );
        }
        Step::Promote | Step::Route if args.back => {
            return says(
                "the switchover is committed, so it cannot be cancelled",
                "finish it without --back. Then run `gardenctl switchover-site` in the other site",
            );
        }
        Step::Prepare => run.poolers = survey::check(run.source(), run.target()?, &args).await?,
        Step::Follow => say!("The other site has the primary already."),
        _ => say!("An earlier switchover is unfinished."),
    }
    run.print_plan(first);
    if args.dry_run {
        return Ok(());
    }
    if !args.force.force && !confirm("Are you sure you want to carry out this plan?")? {
        return declined("Aborted site switchover");
    }
    run.read().await?;
    // The prompt may have been open for a long time.
    if run.next()? != first {
        return says(
            "the sites have changed since the plan was made",
            "run the command again",
        );
    }
    run.finish().await
}

/// The session for the site of `--to`.
fn other_session(global: &Global, args: &SwitchoverSite) -> CtlResult<Session> {
    if let Err(err) = std::fs::File::open(&args.to) {
        return says(
            format!(
                "the file of --to, {}, cannot be read: {err}",
                args.to.display()
            ),
            "copy the other site's configuration to this machine",
        );
    }
    Session::open(&Global {
        config_file: Some(args.to.clone()),
        dcs_url: None,
        insecure: global.insecure,
    })
}

/// The etcd cluster and the key prefix of a site.
fn identity(site: Site<'_>) -> String {
    let prefix = site.session.contact_name(&site.cluster.scope);
    format!("{:x}/{prefix}", site.cluster.view.cluster_id)
}

/// The host and the port of the leader's PostgreSQL.
fn leader_address(cluster: &Cluster) -> Option<(&str, u16)> {
    let url = cluster.leader_member()?.1.conn_url.as_deref()?;
    proto::config::host_and_port(url.split('/').nth(2)?)
}

fn role(cluster: &Cluster, site: &str) -> CtlResult<Role> {
    match (
        cluster.view.config.document(),
        &cluster.config.standby_cluster,
    ) {
        (None, _) => says(
            format!("the etcd of {site} has no cluster {}", cluster.scope),
            "check scope and namespace in the configuration of that site",
        ),
        (Some(_), None) => Ok(Role::Primary),
        (Some(_), Some(_)) => Ok(Role::Standby),
    }
}

/// One run of the command.
struct Run<'a> {
    /// The sessions of the source and the target.
    sessions: (&'a Session, &'a Session),
    args: &'a SwitchoverSite,
    source: Cluster,
    /// The last state that was read.
    target: Option<Cluster>,
    target_lost: bool,
    record: Option<Record>,
    /// The result of the survey, for a new record.
    poolers: Poolers,
    /// Why this run goes back.
    failure: Option<CtlError>,
}

impl Run<'_> {
    fn source(&self) -> Site<'_> {
        Site {
            session: self.sessions.0,
            cluster: &self.source,
        }
    }

    fn target(&self) -> CtlResult<Site<'_>> {
        match &self.target {
            Some(cluster) => Ok(Site {
                session: self.sessions.1,
                cluster,
            }),
            None => says("the other site is unreachable", "run the command again"),
        }
    }

    fn stage(&self) -> Option<Stage> {
        self.record.as_ref().map(|record| record.stage)
    }

    fn next(&self) -> CtlResult<Step> {
        if let (Some(record), Ok(target)) = (&self.record, self.target())
            && record.target != identity(target)
        {
            return says(
                "the unfinished switchover leads to another cluster than --to",
                "repeat the command with the file that it was begun with",
            );
        }
        let target = match &self.target {
            None => Target::Unknown,
            Some(cluster) => match (role(cluster, "the other site")?, self.target_lost) {
                (Role::Standby, true) => Target::Lost,
                (role, _) => Target::Is(role),
            },
        };
        let back = self.args.back || self.failure.is_some();
        plan::next(self.stage(), role(&self.source, "this site")?, target, back)
    }

    /// Reads the target first. A promotion then fails if the target has changed since the commit was seen.
    async fn read(&mut self) -> CtlResult<()> {
        if let Ok(target) = self.target() {
            let limit = match self.stage() {
                Some(Stage::Begun | Stage::Cancelled) => TARGET_LIMIT,
                None | Some(Stage::Committed(_)) => steps::ROLE_LIMIT,
            };
            let now = wait::until(limit, async || target.read().await).await.ok();
            self.target_lost = now.is_none();
            self.target = now.or(self.target.take());
        }
        self.source = self.source.read_again().await?;
        let now = Record::of(&self.source)?;
        if now.as_ref().map(|now| &now.id) != self.record.as_ref().map(|ours| &ours.id) {
            // This run may have paused the poolers after the other run resumed them.
            if let (Some(ours), None) = (&self.record, &now) {
                ours.poolers.resume(self.sessions.0).await?;
            }
            return says(
                "another command has changed the switchover",
                "`gardenctl list` shows which site has the primary",
            );
        }
        self.record = now;
        Ok(())
    }

    async fn finish(mut self) -> CtlResult<()> {
        crate::output::console::AFTER_INTERRUPT.get_or_init(
            || "writes may stay stopped until you run the command again, or with --back",
        );
        let (mut paused, mut last, mut began) = (None, None, Instant::now());
        loop {
            let step = self.next()?;
            if last.replace(step) != Some(step) {
                say!("{step}");
                began = Instant::now();
            }
            paused = paused.or((step == Step::Demote).then(Instant::now));
            match (step, self.carry_out(step, began.elapsed()).await) {
                // A commit with an unknown outcome also ends here. The record then shows the direction.
                (Step::Demote | Step::Prove, Err(err)) => self.failure = Some(err),
                (_, Err(err)) => return Err(err),
                (Step::Follow, Ok(())) => return Ok(()),
                (Step::Reopen, Ok(())) => return self.went_back(),
                (Step::Route, Ok(())) => {
                    self.report(paused);
                    self.record = None;
                }
                (_, Ok(())) => {}
            }
            self.read().await?;
        }
    }

    async fn carry_out(&mut self, step: Step, waited: Duration) -> CtlResult<()> {
        let (source, target, args) = (self.source(), self.target(), self.args);
        match (step, &self.record) {
            (Step::Follow, _) => steps::follow(source, target?).await,
            (Step::Prepare, _) | (_, None) => {
                self.record = Some(steps::prepare(source, target?, args, &self.poolers).await?);
                Ok(())
            }
            (Step::Demote, Some(record)) => steps::demote(source, target?, args, record).await,
            (Step::Prove, Some(record)) => {
                self.record = Some(steps::prove(source, target?, args, record, waited).await?);
                Ok(())
            }
            (Step::Promote, Some(record)) => steps::promote(source, target?, record).await,
            (Step::Route, Some(record)) => steps::route(source, target?, args, record).await,
            (Step::Cancel, Some(record)) => steps::cancel(source, target.ok(), args, record).await,
            (Step::Reopen, Some(record)) => {
                steps::reopen(source, target.ok().filter(|_| !self.target_lost), record).await
            }
        }
    }

    fn print_plan(&self, first: Step) {
        let others = self
            .target
            .as_ref()
            .map_or_else(|| String::from("unreachable"), Cluster::names);
        say!(
            "Plan for this site ({}) and the other site ({others}):",
            self.source.names()
        );
        first.and_later().for_each(|step| say!("  {step}"));
    }

    fn report(&self, paused: Option<Instant>) {
        if let Some(since) = paused {
            say!(
                "Writes were stopped for {:.1} s.",
                since.elapsed().as_secs_f64()
            );
        }
        match self.stage() {
            Some(Stage::Committed(_)) => {
                say!(
                    "No commit was lost. Unless the agents make the backups, take a full one in the other site now."
                )
            }
            _ => crate::failed!(
                "Another command has promoted the other site, so commits may be lost. `gardenctl lost` shows them."
            ),
        }
    }

    fn went_back(self) -> CtlResult<()> {
        let again = "run the command again to begin a new switchover";
        let (why, advice) = match &self.failure {
            None if self.args.back => return Ok(()),
            None if self.target_lost => (
                String::from(": the other site's etcd does not respond"),
                again,
            ),
            None => (String::new(), again),
            Some(err) => (format!(": {}", chain(err)), err.advice().unwrap_or(again)),
        };
        says(format!("the switchover was cancelled{why}"), advice)
    }
}
