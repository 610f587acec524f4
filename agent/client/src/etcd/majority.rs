//! Whether etcd would survive the loss of some machines.

use super::{EtcdClient, NoStatus, survey};
use etcd_client::Client;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Timeout of the list of servers, and of each server's response.
const LIMIT: Duration = Duration::from_millis(900);

async fn addresses(host: &str) -> BTreeSet<IpAddr> {
    let found = timeout(LIMIT, crate::dns::lookup(host.trim_matches(['[', ']']), 0)).await;
    found
        .into_iter()
        .flatten()
        .flat_map(|found| found.addresses)
        .map(|address| address.ip().to_canonical())
        .collect()
}

impl EtcdClient {
    /// Whether the responding servers on other machines than `hosts` are no majority. `None` if that is unknown, as when
    /// only a proxy can reach them. Machines are recognized by their addresses.
    pub async fn depends_on(&self, hosts: &[String]) -> Option<bool> {
        let list = |mut client: Client| async move { client.member_list().await };
        let (list, _) = self.endpoints.repeat(LIMIT, LIMIT / 2, list).await.ok()?;
        let (mut machine, mut servers) = (BTreeSet::new(), JoinSet::new());
        for host in hosts {
            machine.extend(addresses(host).await);
        }
        for member in list.members().iter().filter(|member| !member.is_learner()) {
            let (endpoints, urls, machine) = (
                self.endpoints.clone(),
                member.client_urls().to_vec(),
                machine.clone(),
            );
            servers.spawn(async move {
                let mut is_there = false;
                for url in urls.iter().filter_map(|url| url.parse::<hyper::Uri>().ok()) {
                    is_there |= !addresses(url.host().unwrap_or_default())
                        .await
                        .is_disjoint(&machine);
                }
                (
                    matches!(
                        timeout(LIMIT, survey::status(&endpoints, &urls)).await,
                        Ok(Ok(_) | Err(NoStatus::Denied))
                    ),
                    is_there,
                )
            });
        }
        let half = servers.len() / 2;
        let (mut responding, mut elsewhere) = (0, 0);
        while let Some(Ok((responds, is_there))) = servers.join_next().await {
            responding += usize::from(responds);
            elsewhere += usize::from(responds && !is_there);
            if elsewhere > half {
                return Some(false);
            }
        }
        (responding > half).then_some(true)
    }
}
