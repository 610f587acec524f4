//! Reads and changes the list of etcd's own members.

use super::endpoints::Answer;
use super::survey::{NoStatus, status};
use super::{EtcdClient, EtcdError};
use etcd_client::{Client, Error, GetOptions, MemberAddOptions};
use proto::lease::ATTEMPT_LIMIT;
use std::time::Duration;

/// Timeout of one change of the list.
const CHANGE_LIMIT: Duration = Duration::from_secs(10);

/// An entry in the list of etcd's members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    /// The ID by which etcd knows it.
    pub id: u64,
    /// Its name. A member that was added has none until it has started.
    pub name: String,
    /// The addresses at which the other members reach it.
    pub peer_urls: Vec<String>,
    /// The addresses for clients. Empty until it has started.
    pub client_urls: Vec<String>,
    /// It receives the data, but does not vote.
    pub is_learner: bool,
}

impl EtcdClient {
    /// The members of etcd, as one server knows them. That server needs no quorum, so the list may be outdated.
    ///
    /// # Errors
    /// No server answered within `limit`.
    pub async fn peers(&self, limit: Duration) -> Result<Vec<Peer>, EtcdError> {
        let ask = |mut client: Client| async move { client.member_list().await };
        let listed = self.endpoints.repeat(limit, ATTEMPT_LIMIT, ask).await;
        let (response, _) = listed.map_err(|fault| self.endpoints.error(limit, fault))?;
        let peers = response.members().iter().map(|member| Peer {
            id: member.id(),
            name: member.name().to_owned(),
            peer_urls: member.peer_urls().to_vec(),
            client_urls: member.client_urls().to_vec(),
            is_learner: member.is_learner(),
        });
        Ok(peers.collect())
    }

    /// Whether this member responds to a client. It has two attempts, because the first includes the TLS handshake.
    pub async fn peer_responds(&self, peer: &Peer) -> bool {
        let urls = [peer.client_urls.as_slice(); 2].concat();
        !matches!(
            status(&self.endpoints, &urls).await,
            Err(NoStatus::Silent(_))
        )
    }

    /// The number of keys in the whole etcd, of any cluster or program.
    ///
    /// # Errors
    /// No server answered within `limit`.
    pub async fn count_all_keys(&self, limit: Duration) -> Result<i64, EtcdError> {
        let ask = |mut client: Client| async move {
            let options = GetOptions::new().with_all_keys().with_count_only();
            client.get("", Some(options)).await
        };
        let counted = self.endpoints.repeat(limit, ATTEMPT_LIMIT, ask).await;
        let (response, _) = counted.map_err(|fault| self.endpoints.error(limit, fault))?;
        Ok(response.count())
    }

    /// Adds a member without a vote, which cannot cost etcd its quorum.
    ///
    /// # Errors
    /// etcd's reason, or a timeout. The change may still have been made, so read [`Self::peers`] again.
    pub async fn add_learner(&self, peer_url: &str) -> Result<(), String> {
        self.change(|mut client: Client| async move {
            let options = MemberAddOptions::new().with_is_learner();
            client.member_add([peer_url], Some(options)).await
        })
        .await
    }

    /// Gives a learner its vote. etcd refuses until the learner has caught up.
    ///
    /// # Errors
    /// As [`Self::add_learner`].
    pub async fn promote_peer(&self, id: u64) -> Result<(), String> {
        self.change(|mut client: Client| async move { client.member_promote(id).await })
            .await
    }

    /// Removes a member. The others refuse it from then on.
    ///
    /// # Errors
    /// As [`Self::add_learner`].
    pub async fn remove_peer(&self, id: u64) -> Result<(), String> {
        self.change(|mut client: Client| async move { client.member_remove(id).await })
            .await
    }

    async fn change<T: Answer, Fut: Future<Output = Result<T, Error>>>(
        &self,
        request: impl Fn(Client) -> Fut,
    ) -> Result<(), String> {
        let done = self.endpoints.once(CHANGE_LIMIT, request).await;
        done.map(drop).map_err(|(_, fault)| fault.text())
    }
}
