//! The members' host names. While their lookups fail, libpq gets the last known address: a WAL receiver would not
//! connect, and would not even exit for a promotion during its lookup.

use super::target;
use garden_client::dns;
use proto::core::seen::Upstream;
use proto::dcs::ClusterView;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The host names in the member keys.
pub(crate) fn of_members(view: &ClusterView) -> BTreeSet<String> {
    let mut hosts = BTreeSet::new();
    for member in view.members.values().map(|entry| &entry.record) {
        let postgres = member.conn_url.as_deref().and_then(target::parse_url);
        hosts.extend(postgres.into_iter().flatten().map(|(host, _)| host));
        let rest = member
            .api_url
            .as_ref()
            .and_then(|url| url.parse::<hyper::Uri>().ok());
        hosts.extend(rest.and_then(|uri| uri.host().map(str::to_owned)));
    }
    hosts.retain(|host| dns::is_name(host));
    hosts
}

/// The host of a member that is the upstream.
pub(crate) fn host_of(upstream: &Upstream) -> Option<String> {
    let (Upstream::Member { conn_url, .. } | Upstream::Voter { conn_url, .. }) = upstream else {
        return None;
    };
    let [(host, _)] = target::parse_url(conn_url)?.try_into().ok()?;
    Some(host)
}

/// What is appended to a connection string for `upstream`. The name stays, for certificates and the password file.
pub(super) async fn pin(upstream: &Upstream) -> String {
    let Some(host) = host_of(upstream) else {
        return String::new();
    };
    let addresses = dns::pinned(&host, dns::LATE).await;
    let addresses: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    match addresses.len() {
        0 => String::new(),
        // libpq needs a name for each address, and takes the last `host` in the string.
        count => format!(
            " host={} hostaddr={}",
            vec![host; count].join(","),
            addresses.join(",")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_voter_is_pinned_like_that_of_a_leader() {
        let (name, conn_url) = ("b".into(), "postgres://db2:5432/postgres".into());
        let voter = Upstream::Voter { name, conn_url };
        assert_eq!(host_of(&voter).as_deref(), Some("db2"));
    }
}
