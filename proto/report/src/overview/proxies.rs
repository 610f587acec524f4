//! Finds a proxy that lacks a member: it sends health checks to the leader, but not to that member.
//!
//! This needs no list of the proxies and no access to them. It also finds a firewall or a certificate that stops the checks.

use super::Facts;
use proto::ids::MemberName;
use std::time::Duration;

/// How long an agent remembers a check. A proxy that checks less often may be taken for one that lacks a member.
pub const WINDOW: Duration = Duration::from_secs(12);

/// What an operator can do, without a final full stop.
pub const ADVICE: &str = "Look at `systemctl status garden-follow` there, or add the member to your own haproxy.cfg. \
    Tag a member that must not lead with nofailover";

/// The proxies that do not check a standby.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lack {
    /// What would happen if it led, without a final full stop.
    pub effect: String,
    /// `false` if its agent has just started, so that their checks may still come.
    pub is_certain: bool,
}

/// `None` if no proxy is known to lack this standby. Patroni and version 0.5.0 do not tell.
pub fn lacking(facts: &Facts, name: &MemberName) -> Option<Lack> {
    let of = |member| facts.report(member)?.checked_by.as_ref();
    let (leader, standby) = (&of(facts.leader()?)?.addresses, of(name)?);
    let missing = missing(leader, &standby.addresses)?;
    Some(Lack {
        effect: format!(
            "writes through the HAProxy on {missing} would stop, because it checks the leader, but not {name}"
        ),
        is_certain: standby.complete,
    })
}

/// One proxy can reach two members from different addresses, so only a smaller number proves that one is missing.
fn missing(leader: &[String], standby: &[String]) -> Option<String> {
    let absent = leader.iter().filter(|address| !standby.contains(address));
    let absent: Vec<&str> = absent.map(String::as_str).collect();
    (standby.len() < leader.len()).then(|| absent.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_with_two_addresses_is_not_missing() {
        let list = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let leader = list("127.0.0.1 10.0.0.2");
        assert_eq!(missing(&leader, &list("10.0.0.1 127.0.0.1")), None);
        let found = missing(&leader, &list("127.0.0.1"));
        assert_eq!(found.as_deref(), Some("10.0.0.2"));
    }
}
