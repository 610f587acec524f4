//! Lets the clients continue after a procedure has started the cluster again.

use super::run::Run;
use crate::access::poolers::Poolers;
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::error::CtlResult;
use futures_util::future::{Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt};
use proto::ids::MemberName;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

/// The pause between two questions to a member.
const POLL: Duration = Duration::from_millis(100);

/// How long the primary may still fail its health check after the last clone has ended or failed.
const OPENING_LIMIT: Duration = Duration::from_secs(10);

/// The clients that wait for the new primary. Does not borrow the [`Run`], which changes meanwhile.
pub struct Clients<'a> {
    session: &'a Session,
    scope: String,
    urls: BTreeMap<MemberName, String>,
    poolers: Poolers,
}

impl<'a> Clients<'a> {
    pub fn of(run: &Run<'a>) -> Self {
        Self {
            session: run.agents.session,
            scope: run.cluster.scope.clone(),
            urls: run.agents.urls.clone(),
            poolers: run.poolers(),
        }
    }

    /// Runs `cloning`, resumes the poolers as soon as a primary passes its health check, and then calls `announce`.
    ///
    /// In strict mode, that takes as long as a clone. A PgBouncer that is resumed earlier fails to log in, and then
    /// rejects new queries. If `cloning` ends first, the poolers are resumed anyway, because no agent would do that.
    ///
    /// # Errors
    /// When `cloning` or a console fails. Neither cancels the other.
    pub async fn resume_during<T>(
        &self,
        cloning: impl Future<Output = CtlResult<T>>,
        announce: impl FnOnce(&MemberName),
    ) -> CtlResult<T> {
        let resume = async |primary: Option<MemberName>| -> CtlResult<()> {
            self.poolers.resume(self.session).await?;
            if let Some(primary) = primary {
                announce(&primary);
            }
            Ok(())
        };
        let (cloned, resumed) = match select(pin!(self.open_primary()), pin!(cloning)).await {
            Either::Left((primary, cloning)) => tokio::join!(cloning, resume(primary)),
            Either::Right((cloned, opening)) => {
                let primary = tokio::time::timeout(OPENING_LIMIT, opening).await;
                (cloned, resume(primary.unwrap_or_default()).await)
            }
        };
        cloned.and_then(|result| resumed.map(|()| result))
    }

    /// Waits for any member, since a reserve may take over. Each is asked on its own, so a silent one delays nothing.
    async fn open_primary(&self) -> Option<MemberName> {
        let members = self.urls.iter();
        let mut waits: FuturesUnordered<_> = members
            .map(|(name, url)| self.until_open(name, url))
            .collect();
        waits.next().await
    }

    async fn until_open(&self, name: &MemberName, url: &str) -> MemberName {
        let only = BTreeMap::from([(name.clone(), url.to_owned())]);
        loop {
            let reports = self.session.reports(&self.scope, &only, QUESTION_LIMIT);
            let is_open = reports.await.get(name).is_some_and(|report| {
                report.role.as_deref() == Some("primary")
                    && report.state.as_deref() == Some("running")
                    && report.held_back.is_none()
            });
            if is_open {
                return name.clone();
            }
            tokio::time::sleep(POLL).await;
        }
    }
}
