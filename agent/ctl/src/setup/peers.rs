//! etcd's own members: when a host may leave, and when one is needed.

use garden_client::etcd::EtcdClient;
use garden_client::etcd::membership::Peer;
use garden_report::rest::cluster::host_and_port;
use proto::dcs::hosts::Host;

/// How many hosts of a new cluster run etcd. Three tolerate the loss of one, and a fourth would tolerate no more.
pub const FOUNDERS: usize = 3;

/// The address of a member's host.
pub fn address(peer: &Peer) -> Option<String> {
    host_and_port(peer.peer_urls.first()?).map(|(host, _)| host)
}

/// Whether this member runs on the host.
pub fn is_on(peer: &Peer, host: &Host) -> bool {
    address(peer).as_ref() == Some(&host.address)
}

/// The members that vote.
pub fn voters(peers: &[Peer]) -> impl Iterator<Item = &Peer> {
    peers.iter().filter(|peer| !peer.is_learner)
}

/// Whether etcd needs a further member: with fewer than three, or an even number, one more tolerates more failures.
pub fn lacks_one(voters: usize) -> bool {
    voters < FOUNDERS || voters.is_multiple_of(2)
}

/// The members that vote, but do not respond.
pub async fn silent<'p>(etcd: &EtcdClient, peers: &'p [Peer]) -> Vec<&'p Peer> {
    let ask = |peer: &'p Peer| async move { (!etcd.peer_responds(peer).await).then_some(peer) };
    let asked = futures_util::future::join_all(voters(peers).map(ask)).await;
    asked.into_iter().flatten().collect()
}

/// The names of members, for a message.
pub fn names(peers: &[&Peer]) -> String {
    let name = |peer: &&Peer| match peer.name.is_empty() {
        true => peer.peer_urls.join(","),
        false => peer.name.clone(),
    };
    peers.iter().map(name).collect::<Vec<_>>().join(", ")
}

/// `etcd3.hosts` for these members: the configured entries without the IP addresses of former members, and then the
/// members that they lack. Names and loopback addresses stay, because they may stand for any member.
pub fn client_hosts(configured: &[String], peers: &[Peer]) -> Vec<String> {
    let bare = |url: &str| {
        url.rsplit("://")
            .next()
            .unwrap_or(url)
            .trim_end_matches('/')
            .to_owned()
    };
    let urls = voters(peers).filter_map(|peer| peer.client_urls.first());
    let members: Vec<String> = urls.map(|url| bare(url)).collect();
    let is_former = |entry: &String| {
        let address = entry.parse::<std::net::SocketAddr>();
        address.is_ok_and(|address| !address.ip().is_loopback()) && !members.contains(entry)
    };
    let mut hosts: Vec<String> = configured
        .iter()
        .map(|url| bare(url))
        .filter(|entry| !is_former(entry))
        .collect();
    for member in &members {
        if !hosts.contains(member) {
            hosts.push(member.clone());
        }
    }
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_members_leave_the_list_and_learners_do_not_enter_it() {
        let peer = |host: u8, is_learner| Peer {
            client_urls: vec![format!("https://10.0.0.{host}:2379")],
            is_learner,
            ..Peer::default()
        };
        let configured = [
            "10.0.0.1:2379",
            "etcd.test:2379",
            "127.0.0.1:2379",
            "10.0.0.2:2379",
        ];
        let configured = configured.map(|host| format!("https://{host}"));
        assert_eq!(
            client_hosts(
                &configured,
                &[peer(4, false), peer(2, false), peer(5, true)]
            ),
            [
                "etcd.test:2379",
                "127.0.0.1:2379",
                "10.0.0.2:2379",
                "10.0.0.4:2379"
            ]
        );
    }
}
