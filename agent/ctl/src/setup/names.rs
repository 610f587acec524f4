//! Parses hosts as the command line names them: `node1=10.0.0.1,node2=10.0.0.2`.

use crate::error::{CtlResult, says};
use proto::dcs::hosts::Host;
use proto::ids::MemberName;
use proto::typed;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// PostgreSQL truncates the name of a standby after this many bytes.
const NAME_BYTES_MAX: usize = 63;

/// Every server certificate names every host, and a bundle is read into memory.
const HOSTS_MAX: usize = 64;

/// Whether the text is safe as a name in paths, certificates and configuration files.
pub fn is_plain(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

/// An IP address in its usual form and without brackets, or a host name.
pub fn address(text: &str) -> CtlResult<String> {
    let bare = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    let is_name = is_plain(text.strip_prefix("*.").unwrap_or(text))
        && text.contains(|c: char| !c.is_ascii_digit() && c != '.');
    match bare.unwrap_or(text).parse::<IpAddr>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) if is_name => Ok(text.to_owned()),
        Err(_) => says(
            format!("{text:?} is neither a host name nor an address"),
            correction(text),
        ),
    }
}

/// What is in the way of a text that is no address.
fn correction(text: &str) -> &'static str {
    let is_number = |end: &str| end.parse::<u16>().is_ok();
    let ends_with_number = |mark| {
        text.rsplit_once(mark)
            .is_some_and(|(_, end)| is_number(end))
    };
    if text.contains("://") {
        "give only the host, not a URL"
    } else if ends_with_number('/') {
        "give the host's own address, without the length of the network's prefix"
    } else if proto::config::host_and_port(text).is_some() {
        "give it without a port"
    } else {
        "write it like 10.0.0.1, fd00::1 or db.example.org"
    }
}

/// The items of a list. Neither names nor addresses have blanks, so those separate items, too.
fn items(text: &str) -> impl Iterator<Item = &str> {
    typed::list(text).flat_map(str::split_whitespace)
}

/// Parses a list of host names and addresses, which may be empty.
pub fn addresses(text: &str) -> CtlResult<BTreeSet<String>> {
    items(text).map(address).collect()
}

/// Parses a list whose addresses may be host names.
pub fn list(text: &str) -> CtlResult<Vec<Host>> {
    let pair = |pair: &str| match pair.split_once('=') {
        Some((name, host)) if is_plain(name) => Ok(Host {
            name: name.to_owned(),
            address: address(host)?,
        }),
        _ => says(
            format!("{pair:?} is not NAME=ADDRESS"),
            "a name has letters, digits, '_', '-' and '.'; write a list as node1=10.0.0.1,node2=10.0.0.2",
        ),
    };
    match items(text).next() {
        Some(_) => items(text).map(pair).collect(),
        None => pair(text).map(|host| vec![host]),
    }
}

/// Parses the hosts that are to get a bundle.
pub fn new_hosts(text: &str) -> CtlResult<Vec<Host>> {
    let hosts = list(text)?;
    if hosts.len() > HOSTS_MAX {
        return says(
            format!("there are more than {HOSTS_MAX} hosts"),
            "name fewer",
        );
    }
    for (index, host) in hosts.iter().enumerate() {
        if !ip(host)
            .is_some_and(|ip| !ip.is_loopback() && !ip.is_unspecified() && !ip.is_multicast())
        {
            return says(
                format!(
                    "{} is not an IP address at which other hosts can reach {}",
                    host.address, host.name
                ),
                "name the address of the host's network interface; etcd cannot listen on a name",
            );
        }
        if host.name.len() > NAME_BYTES_MAX {
            return says(
                format!(
                    "the name {} has more than {NAME_BYTES_MAX} characters",
                    host.name
                ),
                "choose a shorter one",
            );
        }
        refuse_clash(host, hosts.iter().take(index))?;
    }
    Ok(hosts)
}

/// Fails if one of the others has this host's address, name, or name of the replication slot.
pub fn refuse_clash<'a>(host: &Host, mut others: impl Iterator<Item = &'a Host>) -> CtlResult<()> {
    let slot = |host: &Host| MemberName::new(host.name.clone()).slot_name();
    match others.find(|other| other.address == host.address || slot(other) == slot(host)) {
        Some(other) => says(
            format!("{host} has the name or the address of {other}"),
            "give each host its own; names that differ only in case, '-', '.' or '_' count as the same",
        ),
        None => Ok(()),
    }
}

/// The host's address, unless it is a name.
pub fn ip(host: &Host) -> Option<IpAddr> {
    host.address.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_get_their_usual_form() {
        let hosts = new_hosts("a=10.0.0.1,b=[FD00:0::2],c=fd00::3").expect("valid");
        let shown: Vec<String> = hosts.iter().map(Host::to_string).collect();
        assert_eq!(shown, ["a=10.0.0.1", "b=[fd00::2]", "c=[fd00::3]"]);
    }

    #[test]
    fn a_list_may_have_blanks() {
        let plain = list("a=10.0.0.1,b=10.0.0.2").expect("valid");
        for text in [
            "a=10.0.0.1, b=10.0.0.2,",
            "a=10.0.0.1,,b=10.0.0.2",
            " a=10.0.0.1 b=10.0.0.2",
        ] {
            assert_eq!(list(text).expect(text), plain);
        }
        let also = addresses("a.example, b.example").expect("valid");
        assert_eq!(Vec::from_iter(also), ["a.example", "b.example"]);
    }

    #[test]
    fn the_advice_names_what_is_wrong_with_an_address() {
        for (text, cause) in [
            ("10.0.0.1/24", "prefix"),
            ("fd00::1/64", "prefix"),
            ("10.0.0.1:5432", "port"),
            ("[fd00::1]:5432", "port"),
            ("https://db.example:443", "URL"),
            ("10.0.0.256", "write it like"),
        ] {
            let error = address(text).expect_err(text);
            assert!(
                error.advice().is_some_and(|it| it.contains(cause)),
                "{text}"
            );
        }
    }

    #[test]
    fn hosts_that_cannot_form_a_cluster_are_refused() {
        for (text, reason) in [
            ("", "is not NAME=ADDRESS"),
            ("../a=10.0.0.1", "is not NAME=ADDRESS"),
            ("a=10.0.0.1:5432", "neither a host name nor an address"),
            ("a=10.0.0.256", "neither a host name nor an address"),
            ("a=db.example.org", "is not an IP address"),
            ("a=127.0.0.1", "is not an IP address"),
            ("a=10.0.0.1,b=10.0.0.1", "has the name or the address"),
            ("db-1=10.0.0.1,DB_1=10.0.0.2", "has the name or the address"),
        ] {
            let error = new_hosts(text).expect_err(text).to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
