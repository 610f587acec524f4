//! Carries out the steps of a plan.

use super::plan::{Step, Way};
use super::successors::Successors;
use super::wait::{self, Health};
use crate::access::cluster::Cluster;
use crate::access::preparation::await_archiver_of;
use crate::access::progress::Progress;
use crate::access::requester::requester;
use crate::access::session::Session;
use crate::args::Roll;
use crate::error::{CtlResult, says};
use crate::{access::held, access::order, say};
use garden_client::http::HttpResponse;
use garden_report::rest::json::to_text;
use hyper::Method;
use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use proto::wal::Lsn;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// A drain (deliberately failing the health check `/replica`) expires after this many seconds, even if gardenctl is
/// killed.
const DRAIN_SECONDS: u64 = 8;

/// How often gardenctl repeats the request that makes a standby fail the health check `/replica`.
const DRAIN_POLL: Duration = Duration::from_millis(500);

/// How long open transactions may delay the restart of a drained standby.
const TRANSACTIONS_LIMIT: Duration = Duration::from_secs(10);

/// A roll in progress.
pub struct Run<'r> {
    /// The clients for etcd and the REST API.
    pub session: &'r Session,
    /// The command line.
    pub args: &'r Roll,
    /// The command's name, for messages and the list of events.
    pub command: &'static str,
    /// The health that the cluster must regain after each step.
    pub health: Health,
    /// The state after the last step.
    pub cluster: Cluster,
}

impl Run<'_> {
    /// Returns when the member is restarted and the cluster is healthy again.
    pub async fn carry_out(&mut self, step: &Step) -> CtlResult<()> {
        let name = &step.member;
        if let (Way::InPlace(_), Some((_, leader))) = (&step.way, self.cluster.leader_member())
            && !self.args.now
        {
            await_archiver_of(self.session, leader).await;
        }
        let (now, record) = self.checked(&self.cluster, name).await?;
        let record = &record;
        let began = Instant::now();
        self.cluster = match step.way {
            Way::Standby => self.standby(&now, name, record).await?,
            Way::InPlace(_) => self.restart(&now, name, record).await?,
            Way::Switchover => self.switchover(&now, name, record).await?,
        };
        if step.way != Way::Standby {
            match held::outcome(&now).await {
                Some(hold) => say!("      {hold}"),
                None => {
                    say!(
                        "      no pooler held the clients, so the clients of {name} had to reconnect"
                    )
                }
            }
        }
        if step.way == Way::Switchover && self.args.restart_command.is_some() {
            let (now, record) = self.checked(&self.cluster, name).await?;
            self.cluster = self.standby(&now, name, &record).await?;
        }
        let seconds = began.elapsed().as_secs_f64();
        say!("      {name} is back, and the cluster is healthy ({seconds:.1} s)");
        Ok(())
    }

    /// Waits until the cluster is healthy, and returns its state and the member's key. Fails if the leader has changed
    /// since `before`.
    async fn checked(
        &self,
        before: &Cluster,
        name: &MemberName,
    ) -> CtlResult<(Cluster, MemberRecord)> {
        let now = self.health.reached(self.session, before).await?;
        super::refuse_now(&now)?;
        let record = now.member(name.as_str()).map(|(_, record)| record.clone());
        match record.filter(|_| now.leader() == before.leader()) {
            Some(record) => Ok((now, record)),
            None => says(
                format!("the leader has changed during the {}", self.command),
                "`gardenctl timeline` shows why. Run the command again to get a new plan",
            ),
        }
    }

    async fn standby(
        &self,
        cluster: &Cluster,
        name: &MemberName,
        record: &MemberRecord,
    ) -> CtlResult<Cluster> {
        if order::lowered(record) > 0 {
            // Wait for replay first. A standby accepts a lower value of a parameter such as
            // `max_connections` only after it has replayed the primary's change.
            self.caught_up(cluster, name, |record| record.replay_lsn)
                .await?;
        }
        self.prepare_standby(cluster, name, record).await?;
        let work = async {
            // Check the cluster again: while clients were being drained, this standby may have been
            // promoted, or another standby may have failed.
            let (now, record) = self.checked(cluster, name).await?;
            let now = self.restart(&now, name, &record).await?;
            self.caught_up(&now, name, |record| record.xlog_location)
                .await
        };
        let mut work = std::pin::pin!(work);
        let result = loop {
            self.drain(name, record, DRAIN_SECONDS).await;
            if let Ok(result) = tokio::time::timeout(DRAIN_POLL * 4, work.as_mut()).await {
                break result;
            }
        };
        self.drain(name, record, 0).await;
        result
    }

    /// Prepares the stop of a standby. It then fails `/replica` for a few seconds more.
    pub async fn prepare_standby(
        &self,
        cluster: &Cluster,
        name: &MemberName,
        record: &MemberRecord,
    ) -> CtlResult<()> {
        if !self.args.now {
            self.shorten_recovery(cluster, name).await?;
            self.wait_for_readers(name, record).await;
        }
        Ok(())
    }

    /// A restarted standby replays the WAL since the leader's last checkpoint, so both write one while the standby
    /// still serves clients. Patroni and older agents do not know the request, and are only slower without it.
    async fn shorten_recovery(&self, cluster: &Cluster, name: &MemberName) -> CtlResult<()> {
        for member in [cluster.leader_member(), cluster.member(name.as_str())]
            .into_iter()
            .flatten()
        {
            let response = upkeep(self.session, member, "checkpoint").await?;
            if response.status.as_u16() == 503 {
                say!("      {}: {}", member.0, response.text());
            }
        }
        Ok(())
    }

    /// Waits for the load balancers to stop using the standby, and for its open transactions to finish.
    async fn wait_for_readers(&self, name: &MemberName, record: &MemberRecord) {
        let (began, least) = (Instant::now(), Duration::from_secs(self.args.drain));
        while let Some(open) = self.drain(name, record, DRAIN_SECONDS).await {
            let waited = began.elapsed();
            if waited >= least && open == 0 {
                return;
            }
            if waited >= least.saturating_add(TRANSACTIONS_LIMIT) {
                say!("      the restart terminates {open} open transaction(s)");
                return;
            }
            tokio::time::sleep(DRAIN_POLL).await;
        }
    }

    /// Makes a standby fail `/replica` for `seconds`. Returns its number of open transactions; `None` if it cannot be
    /// drained.
    async fn drain(&self, name: &MemberName, record: &MemberRecord, seconds: u64) -> Option<u64> {
        let body = Some(to_text(&json!({ "seconds": seconds })));
        let request = self
            .session
            .demand(name, record, Method::POST, "garden/drain", body);
        let document = request.await.ok()?.json().ok()?;
        Some(document.get("transactions")?.as_u64().unwrap_or(0))
    }

    /// Waits until a position of the standby has reached the leader's position in `cluster`.
    async fn caught_up(
        &self,
        cluster: &Cluster,
        name: &MemberName,
        position: fn(&MemberRecord) -> Option<Lsn>,
    ) -> CtlResult<Cluster> {
        let target = cluster
            .leader_member()
            .and_then(|(_, leader)| leader.xlog_location);
        let behind = |now: &Cluster| wait::behind(now, name, target, position);
        self.health.reached_and(self.session, cluster, behind).await
    }

    async fn restart(
        &self,
        cluster: &Cluster,
        name: &MemberName,
        record: &MemberRecord,
    ) -> CtlResult<Cluster> {
        if let Some(command) = &self.args.restart_command {
            say!("      running the restart command for {name}");
            super::command::run(command, name).await?;
            return self.restarted(cluster, name).await;
        }
        // `role` makes the agent refuse the restart if the member has been promoted since the last check.
        let mut body = json!({ "timeout": self.args.timeout, "role": "replica" });
        if cluster.leader() == Some(name) {
            // Send no timeout for the leader, so that `primary_start_timeout` applies. A leader
            // whose start exceeds the timeout loses the leader lock.
            body = json!({});
        }
        self.request(cluster, (name, record), "restart", body)
            .await?;
        self.restarted(cluster, name).await
    }

    /// Names a candidate only to avoid another one, because the leader knows best which standby has all commits.
    async fn switchover(
        &self,
        cluster: &Cluster,
        name: &MemberName,
        record: &MemberRecord,
    ) -> CtlResult<Cluster> {
        let (mut now, _) = self.checked(cluster, name).await?;
        self.session.add_complete_profiles(&mut now).await;
        let Successors { fit, harms, .. } = Successors::of(&now);
        if fit.is_empty() && !harms.is_empty() {
            return says(
                format!(
                    "the {} stops before the switchover: {}",
                    self.command,
                    harms.join("; ")
                ),
                "correct that, or run the command again, which then restarts the leader in place",
            );
        }
        let body = json!({ "leader": name, "wait": true, "by": requester(Some(self.command)), "candidate": fit.first().filter(|_| !harms.is_empty()) });
        self.request(cluster, (name, record), "switchover", body)
            .await?;
        self.restarted(cluster, name).await
    }

    /// Waits until the cluster is healthy, and the member runs a different postmaster than in
    /// `before`.
    async fn restarted(&self, before: &Cluster, name: &MemberName) -> CtlResult<Cluster> {
        let started =
            |cluster: &Cluster| wait::status(cluster, name, "postmaster_start_time").cloned();
        let old = started(before);
        let same = |now: &Cluster| {
            // Also require a response from the agent. While an agent is being replaced, its old
            // member key can stay in etcd and look healthy.
            let absent = !now.words.get(name).is_some_and(Result::is_ok);
            (old.is_some() && (absent || started(now) == old))
                .then(|| format!("{name} has not restarted"))
        };
        self.health.reached_and(self.session, before, same).await
    }

    async fn request(
        &self,
        cluster: &Cluster,
        (name, record): (&MemberName, &MemberRecord),
        endpoint: &str,
        mut body: Value,
    ) -> CtlResult<()> {
        // Agents that cannot pause poolers reject `now` in a restart.
        if let Some(fields) = body.as_object_mut()
            && self.args.now
            && (endpoint == "switchover" || !cluster.config.poolers.is_empty())
        {
            fields.insert("now".into(), true.into());
        }
        let (session, members) = (self.session, [(name, record)]);
        let request = session.demand(name, record, Method::POST, endpoint, Some(to_text(&body)));
        let progress = Progress::start(format!("{endpoint} of {name}"));
        let response = progress.during(session, &members, request).await?;
        if response.status.as_u16() == 200 {
            if cluster.leader() == Some(name) {
                say!("      {}", response.text());
            }
            return Ok(());
        }
        let now = wait::read(session, cluster).await.ok();
        let failure = now
            .as_ref()
            .and_then(|now| now.report(name)?.failure.as_deref());
        let text = response.text();
        let why = failure
            .filter(|_| text == "restart failed")
            .unwrap_or(&text);
        says(
            format!(
                "the {endpoint} of {name} has failed, so the {} stops: {why}",
                self.command
            ),
            "correct the cause, wait until `gardenctl list` shows all members, and run the command again",
        )
    }
}

/// Sends `POST /garden/{what}`, and shows the time until the response.
pub async fn upkeep(
    session: &Session,
    (name, record): (&MemberName, &MemberRecord),
    what: &str,
) -> CtlResult<HttpResponse> {
    let endpoint = format!("garden/{what}");
    let request = session.demand(name, record, Method::POST, &endpoint, None);
    Progress::start(format!("{what} on {name}"))
        .during(session, &[], request)
        .await
}
