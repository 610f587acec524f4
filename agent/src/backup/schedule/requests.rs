//! Accepts or refuses the requests of operators. Accepted work is stored in etcd, so the next leader continues it.

use super::Service;
use super::handle::{Order, Refusal, Request};
use garden_backup::record::{BackupOrder, Record, TrialOrder};
use garden_backup::{Access, Kind, State};
use proto::ids::MemberName;
use std::sync::Arc;
use tokio::sync::watch;

fn require(holds: bool, otherwise: &str) -> Result<(), Refusal> {
    match holds {
        true => Ok(()),
        false => Err(Refusal::Conflict(otherwise.to_owned())),
    }
}

impl Service {
    pub(super) async fn answer(
        &mut self,
        (request, reply): Order,
        state: &watch::Sender<Arc<State>>,
    ) {
        let result = match request {
            Request::Refresh => return self.reader.refresh(reply),
            Request::Backup(kind) => self.order_backup(kind).await,
            Request::Trial(member) => self.order_trial(member).await,
            Request::TakeOver => self.take_over(),
        };
        // The caller reads the state next, and must not find an earlier error there.
        state.send_replace(Arc::new(self.state()));
        let _ = reply.send(result);
    }

    fn require_primary(&self) -> Result<(), Refusal> {
        let leads = super::leads(&self.status);
        require(leads, "this member is not the leader")?;
        let is_standby = self.status.settings.cluster.standby_cluster.is_some();
        require(!is_standby, "a standby cluster only reads the repository")?;
        require(self.is_configured(), "garden.backup.repository is not set")?;
        require(
            !self.store.in_procedure,
            "an upgrade or a restore is running",
        )?;
        let starting = Refusal::Unavailable("the leader's PostgreSQL is not ready");
        self.primary.server().map(drop).ok_or(starting)
    }

    fn require_repository(&self) -> Result<(), Refusal> {
        let is_set = self.config.backup.repository.is_some();
        require(is_set, "garden.backup.repository is not set")
    }

    /// A cluster whose claim is still open passes. Its backup then waits for the claim, or fails with its error.
    fn require_writer(&self) -> Result<(), Refusal> {
        if let Access::Reads { owner } = &self.reader.access {
            return Err(Refusal::Conflict(format!(
                "the cluster {owner} writes to this repository, and this one only reads it"
            )));
        }
        require(
            !self.is_archive_mode_off(),
            "archive_mode is set to off: remove that setting, and run `gardenctl roll`",
        )?;
        require(
            self.primary.server().is_some_and(|server| server.archives),
            "PostgreSQL must be restarted before it archives WAL: run `gardenctl roll`",
        )
    }

    async fn stored(&mut self, id: u64, change: impl Fn(&mut Record)) -> Result<u64, Refusal> {
        match self.store.update(change).await {
            true => Ok(id),
            false => Err(Refusal::Unavailable("etcd has not confirmed the request")),
        }
    }

    async fn order_backup(&mut self, kind: Kind) -> Result<u64, Refusal> {
        self.require_primary()?;
        self.require_repository()?;
        self.require_writer()?;
        let id = self.store.new_id();
        let running = self.running_backup().map(|running| running.id);
        // One backup answers all requests that wait for it.
        let place = |record: &mut Record| {
            let waiting = record.backup.filter(|order| Some(order.id) != running);
            let is_full = waiting.is_some_and(|order| order.kind == Kind::Full);
            let kind = if is_full { Kind::Full } else { kind };
            record.backup = Some(BackupOrder { id, kind });
        };
        self.stored(id, place).await
    }

    async fn order_trial(&mut self, only: Option<MemberName>) -> Result<u64, Refusal> {
        self.require_primary()?;
        let newest = self.newest_backup();
        if self.config.backup.repository.is_some() {
            self.require_writer()?;
            let is_coming = self.coverage.is_none()
                || self.next_backup().is_some()
                || self.store.record.backup.is_some();
            require(
                newest.is_some() || is_coming,
                "there is no backup to restore, and none is scheduled: run `gardenctl backup now`",
            )?;
        }
        if let (Some(name), Some(view)) = (&only, &self.status.view) {
            let unknown = format!("the cluster has no member {name}");
            require(view.member(name).is_some(), &unknown)?;
        }
        // A trial that does what is asked for may have run for hours, so it is not begun again.
        let same = self.store.record.trial.as_ref().filter(|order| {
            let assigned = order.assigned.as_ref();
            let place = assigned.map(|a| &a.member).or(order.only.as_ref());
            (only.is_none() || only.as_ref() == place)
                && assigned.is_none_or(|assigned| assigned.backup == newest)
        });
        if let Some(order) = same {
            return Ok(order.id);
        }
        let id = self.store.new_id();
        let order = Some(TrialOrder {
            id,
            only,
            ..TrialOrder::default()
        });
        self.stored(id, |record| record.trial.clone_from(&order))
            .await
    }

    fn take_over(&mut self) -> Result<u64, Refusal> {
        self.require_primary()?;
        self.require_repository()?;
        self.claim(true);
        Ok(0)
    }
}
