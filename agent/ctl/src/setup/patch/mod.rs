//! `patch`: restarts what is outdated on this host, or reboots it, when the other hosts can continue.
//!
//! ```text
//! wait ─▶ take /patch ─▶ hand over, drain ─▶ restart one unit ─▶ wait ─▶ … ─▶ release /patch
//!                                        └─▶ reboot ─▶ garden-follow: wait ─▶ release /patch
//! ```
//!
//! [`decide`] chooses each step from a new check of the cluster, and systemd completes a restart by itself. So a command
//! that was killed is simply repeated.
//!
//! The worst case: another host fails while this one is down. Three hosts then have no majority in etcd and no standby
//! for commits, and writes stop until one of the two returns. A host that never returns keeps the turn, so a faulty
//! update takes down one host, and the others stay unpatched until an operator acts.

mod decide;
mod follow;
mod look;
mod outdated;
mod units;

pub use follow::follow_patches;
pub use outdated::outdated_units;

use super::files::{self, Access, failed};
use super::host::systemd::{self, AGENT};
use super::host::{self, CONFIG};
use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::access::turn::{Job, Turn};
use crate::args::{Global, Group, Patch};
use crate::error::{CtlResult, chain, says};
use crate::output::console;
use crate::proxy::{FOLLOW_UNIT, PGBOUNCER_UNIT};
use crate::roll;
use crate::say;
use decide::{Holder, Situation, Step, Work};
use proto::ids::MemberName;
use proto::wal::Lsn;
use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};
use units::{UNITS, Unit};

/// The pause between two checks.
const POLL: Duration = Duration::from_secs(1);

/// Ubuntu's packages create this file, and on Debian those of the kernel do if `unattended-upgrades` is installed.
const REBOOT_REQUIRED: &str = "/run/reboot-required";

/// `patch`.
pub async fn patch(global: &Global, args: &Patch) -> CtlResult<()> {
    if let Some(name) = &args.release {
        return release(&Session::open(global)?, name).await;
    }
    host::must_be_root()?;
    let _lock = lock()?;
    // The turn belongs to this host, so root's own patronictl.yaml must not be used instead of the agent's file.
    let session = match global.config_file.is_none() && files::exists(CONFIG)? {
        true => Session::open(&Global {
            config_file: Some(CONFIG.into()),
            ..global.clone()
        })?,
        false => Session::open(global)?,
    };
    if !systemd::is_in_use(AGENT.name)? {
        return says(
            format!("this host does not run {}", AGENT.name),
            "restart its services with systemctl, while `gardenctl doctor` finds the cluster healthy",
        );
    }
    let _ = console::AFTER_INTERRUPT
        .set("repeat the command, because other hosts may wait for this one");
    let mut day = Day {
        patcher: Patcher::new(&session)?,
        args,
        reboots: args.reboot || (args.reboot_if_required && files::exists(REBOOT_REQUIRED)?),
        done: Vec::new(),
        goal: None,
        free_since: None,
        is_drained: false,
        is_untouched: false,
    };
    let result = day.run().await;
    if result.is_err() && day.is_untouched {
        // If this fails too, `doctor` reports the turn.
        let _ = release(&session, day.patcher.me.as_str()).await;
    }
    result
}

/// `patch --release`. The other hosts still wait for a healthy cluster, so this cannot take a second host down.
async fn release(session: &Session, name: &str) -> CtlResult<()> {
    let cluster = session.cluster_or(None, Group { group: None }).await?;
    match Turn::read(&cluster).or_else(|why| says(why, "nothing was changed"))? {
        None => say!("Nothing to do: no host has the turn."),
        Some(turn) if turn.member.as_str() != name => {
            return says(
                format!("{name} does not have the turn: {}", turn.describe()),
                "nothing was changed",
            );
        }
        Some(turn) if cluster.commit(&turn.release()).await? => {
            say!("==> ended the turn of {name}");
        }
        Some(_) => {
            return says(
                "the turn has just changed",
                "check it with `gardenctl doctor`",
            );
        }
    }
    Ok(())
}

/// Keeps a second command on this host out. The kernel releases the lock when the process ends.
fn lock() -> CtlResult<File> {
    let path = Path::new("/run/garden-patch.lock");
    let mut options = File::options();
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = options.create(true).append(true).open(path);
    let file = file.map_err(failed("write", path))?;
    file.try_lock().map(|()| file).or_else(|_| {
        says(
            "another `gardenctl patch` is running on this host",
            "wait until it has ended",
        )
    })
}

/// This host's access to its cluster.
struct Patcher<'s> {
    session: &'s Session,
    me: MemberName,
    /// An earlier state, whose connection to etcd is used again.
    connected: Option<Cluster>,
}

impl<'s> Patcher<'s> {
    fn new(session: &'s Session) -> CtlResult<Self> {
        session.scope_or(None)?;
        let name = session.local().doc().get("name");
        let Some(name) = name.and_then(|name| name.as_str()) else {
            return says(
                "the configuration has no name, so it is not that of this host's agent",
                "name the agent's file with -c FILE",
            );
        };
        Ok(Self {
            session,
            me: name.into(),
            connected: None,
        })
    }

    async fn read_turn(&mut self) -> CtlResult<(Cluster, Option<Turn>, Holder)> {
        let earlier = match &self.connected {
            Some(cluster) => cluster,
            None => {
                let first = self.session.cluster_or(None, Group { group: None }).await?;
                self.connected.insert(first)
            }
        };
        let mut cluster = earlier.read_again().await?;
        let turn = Turn::read(&cluster).or_else(|why| says(why, ""))?;
        let holder = look::holder(turn.as_ref(), &self.me)?;
        if !matches!(holder, Holder::Other(_)) {
            self.session.refresh(&mut cluster).await;
        }
        Ok((cluster, turn, holder))
    }

    async fn unrest(
        &self,
        cluster: &Cluster,
        units: &[Unit],
        turn: Option<&Turn>,
        goal: &mut Option<Lsn>,
    ) -> CtlResult<Option<String>> {
        Ok(match look::host_unrest(units, turn)? {
            None => look::cluster_unrest(self.session, cluster, &self.me, goal).await,
            own => own,
        })
    }
}

/// The result of one check.
struct Seen {
    cluster: Cluster,
    turn: Option<Turn>,
    units: Vec<Unit>,
    situation: Situation,
}

/// One run of the command.
struct Day<'d> {
    patcher: Patcher<'d>,
    args: &'d Patch,
    reboots: bool,
    /// Nothing is restarted twice, even if it stays outdated.
    done: Vec<Work>,
    /// The position that the standbys must reach before the next step.
    goal: Option<Lsn>,
    free_since: Option<Instant>,
    is_drained: bool,
    /// This host has the turn, and has restarted nothing since it found the cluster healthy. So a failure need not stop
    /// the other hosts.
    is_untouched: bool,
}

impl Day<'_> {
    async fn run(&mut self) -> CtlResult<()> {
        let mut is_checked = false;
        loop {
            let (step, seen) = self.await_step().await?;
            self.is_untouched = seen.situation.holder == Holder::Me;
            // This check takes seconds, so the step is then chosen again.
            if !is_checked && matches!(step, Step::HandOver | Step::Drain | Step::Do(_)) {
                self.refuse_last_stop(&seen).await?;
                is_checked = true;
                continue;
            }
            let (session, me) = (self.patcher.session, self.patcher.me.clone());
            // The standbys need not catch up again after a drain, which would expire meanwhile.
            self.is_drained = step == Step::Drain;
            self.goal = self.goal.filter(|_| self.is_drained);
            match step {
                Step::Wait(_) => {}
                Step::Done => return self.report(&seen.units),
                Step::Refuse(why) => {
                    return says(
                        format!("writes would stop, because {why}"),
                        "to proceed all the same, add --accept-outage",
                    );
                }
                Step::Take => self.take(seen).await?,
                Step::HandOver => {
                    say!("==> handing the leadership over");
                    roll::hand_over(session, seen.cluster, &me, self.args.now).await?;
                }
                Step::Drain => roll::drain(session, seen.cluster, &me, self.args.now).await?,
                Step::Do(Work::Reboot) => return self.reboot(&seen.units),
                Step::Do(work) => self.restart(work, &seen.units)?,
                Step::Release => {
                    // A write whose result is unknown is simply repeated.
                    let txn = seen.turn.as_ref().map(Turn::release);
                    if let Some(txn) = txn
                        && seen.cluster.commit(&txn).await.unwrap_or(false)
                    {
                        say!("==> the cluster is healthy, and the turn of {me} has ended");
                        self.is_untouched = false;
                        return self.report(&seen.units);
                    }
                    tokio::time::sleep(POLL).await;
                }
            }
        }
    }

    /// Checks until there is something else to do than to wait.
    async fn await_step(&mut self) -> CtlResult<(Step, Seen)> {
        let (began, mut known) = (Instant::now(), None);
        loop {
            let (why, turn) = match self.look().await {
                Ok(seen) => match decide::next(&seen.situation) {
                    Step::Wait(why) => (why, seen.turn),
                    step => return Ok((step, seen)),
                },
                Err(err) => (chain(&err), None),
            };
            self.is_drained = false;
            if began.elapsed().as_secs() >= self.args.timeout {
                let advice = match turn
                    .filter(|turn| turn.member != self.patcher.me || turn.job() != Job::Patch)
                {
                    Some(turn) => format!("this host has not begun. {}", turn.advice()),
                    None => String::from("`gardenctl doctor` shows more. Then repeat the command"),
                };
                let seconds = self.args.timeout;
                return says(format!("gave up after {seconds} s: {why}"), advice);
            }
            if known.as_ref() != Some(&why) {
                say!("Waiting: {why}");
                known = Some(why);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn look(&mut self) -> CtlResult<Seen> {
        let free_since = self.free_since.take();
        let (mut cluster, turn, holder) = self.patcher.read_turn().await?;
        self.reboots &= holder != Holder::MeBeforeBoot;
        let units = units::read()?;
        let mut situation = Situation {
            work: self.work(&units),
            is_drained: self.is_drained,
            accepts_outage: self.args.accept_outage,
            ..Situation::default()
        };
        if !matches!(holder, Holder::Other(_)) {
            let unrest = (self.patcher).unrest(&cluster, &units, turn.as_ref(), &mut self.goal);
            situation.unrest = unrest.await?;
            if situation.unrest.is_none() {
                // The profiles cost a login to each database, and decide only whether the leader can hand over.
                let stops = situation.work.iter().any(|work| work.stops_postgres());
                if stops && holder == Holder::Me && cluster.leader() == Some(&self.patcher.me) {
                    self.patcher
                        .session
                        .add_complete_profiles(&mut cluster)
                        .await;
                }
                situation.margin = look::margin(&cluster, &self.patcher.me, &units).await?;
                let since = self
                    .free_since
                    .insert(free_since.unwrap_or_else(Instant::now));
                situation.free_for = since.elapsed();
            }
        }
        situation.holder = holder;
        Ok(Seen {
            cluster,
            turn,
            units,
            situation,
        })
    }

    fn work(&self, units: &[Unit]) -> Vec<Work> {
        if self.reboots {
            return vec![Work::Reboot];
        }
        let is_outdated = |name| {
            units
                .iter()
                .any(|it| it.name == name && !it.pids.is_empty())
        };
        let due = UNITS.into_iter().filter(|(name, _)| is_outdated(*name));
        let due = due.map(|(_, work)| work);
        due.filter(|work| !self.done.contains(work)).collect()
    }

    /// Fails if something that is to be stopped would not start again.
    async fn refuse_last_stop(&self, seen: &Seen) -> CtlResult<()> {
        let mut running = seen.units.iter().filter(|unit| unit.runs);
        if let Some(Unit { name, .. }) = running.find(|unit| self.reboots && !unit.is_enabled) {
            return says(
                format!("{name} would not start after a reboot"),
                format!("run `systemctl enable {name}`, and repeat the command"),
            );
        }
        if seen.situation.work.iter().any(|work| work.stops_postgres()) {
            roll::refuse_last_stop(self.patcher.session, &seen.cluster, &self.patcher.me).await?;
        }
        Ok(())
    }

    async fn take(&mut self, seen: Seen) -> CtlResult<()> {
        let me = &self.patcher.me;
        let running = seen.units.iter().filter(|unit| unit.runs);
        files::write(look::SAME_BOOT, "", Access::PUBLIC)?;
        let txn = Turn::take(
            me,
            Job::Patch,
            running.map(|unit| unit.name.clone()).collect(),
        );
        // The next check shows the result of a write that etcd has not confirmed.
        self.is_untouched = true;
        match seen.cluster.commit(&txn).await {
            Ok(true) => say!("==> it is the turn of {me}"),
            Ok(false) => self.is_untouched = false,
            Err(_) => tokio::time::sleep(POLL).await,
        }
        Ok(())
    }

    fn restart(&mut self, work: Work, units: &[Unit]) -> CtlResult<()> {
        // PgBouncer lets its transactions end, and HAProxy would cut them off. systemd keeps that order.
        let pooler = units
            .iter()
            .find(|it| it.name == PGBOUNCER_UNIT.name && it.runs);
        let pooler = pooler.filter(|_| work == Work::Haproxy);
        let own = UNITS.iter().filter(|(_, its)| *its == work);
        let names = pooler.map(|it| it.name.as_str()).into_iter();
        let names: Vec<&str> = names.chain(own.map(|(name, _)| *name)).collect();
        say!("==> restarting {}", names.join(" and "));
        self.is_untouched = false;
        self.done.push(work);
        // The next checks wait for the units, within --timeout.
        systemd::systemctl(&[&["restart", "--no-block"], names.as_slice()].concat())
    }

    fn reboot(&mut self, units: &[Unit]) -> CtlResult<()> {
        let follows = units
            .iter()
            .any(|it| it.name == FOLLOW_UNIT.name && it.is_enabled);
        match follows && files::exists(CONFIG)? {
            true => say!(
                "==> rebooting. The turn ends when this host is back, and the cluster is healthy"
            ),
            false => say!("==> rebooting. Then run `gardenctl patch` here, which ends the turn"),
        }
        self.is_untouched = false;
        systemd::systemctl(&["reboot"])
    }

    fn report(&self, units: &[Unit]) -> CtlResult<()> {
        if let Some(unit) = units.iter().find(|unit| !unit.pids.is_empty()) {
            let files = Vec::from_iter(unit.files.iter().map(String::as_str)).join(", ");
            return says(
                format!("{} still uses replaced files: {files}", unit.name),
                "if packages were installed meanwhile, repeat the command",
            );
        }
        say!("Success: no service of {} is outdated.", self.patcher.me);
        if files::exists(REBOOT_REQUIRED)? {
            console::note("an update has asked for a reboot: run `gardenctl patch --reboot`");
        }
        Ok(())
    }
}
