//! The rules of `pg_hba` that name hosts by their addresses.

use super::names;
use proto::dcs::hosts::Host;
use serde_json::Value;
use std::net::IpAddr;

/// The rules, in which each one whose network has the model but not the new host is followed by a copy for that host.
pub fn extended(rules: &[Value], model: &Host, new: &Host) -> Vec<Value> {
    let Some((model, new)) = names::ip(model).zip(names::ip(new)) else {
        return rules.to_vec();
    };
    let own = format!("{new}/{}", if new.is_ipv4() { 32 } else { 128 });
    let copy = |rule: &str| {
        let rule = rule.split('#').next()?.trim();
        let network = rule
            .split_whitespace()
            .skip(3)
            .find(|word| contains(word, model))?;
        (!contains(network, new)).then(|| Value::from(rule.replacen(network, &own, 1)))
    };
    let mut all = Vec::new();
    for rule in rules {
        all.push(rule.clone());
        all.extend(
            rule.as_str()
                .and_then(copy)
                .filter(|copy| !rules.contains(copy)),
        );
    }
    all
}

/// Whether the rule's network has no address but this host's.
pub fn is_only_for(rule: &Value, host: &Host) -> bool {
    let own = ["32", "128"].map(|bits| format!("{}/{bits}", host.address));
    let mut words = rule.as_str().unwrap_or_default().split_whitespace();
    words.any(|word| own.iter().any(|own| own == word))
}

/// Whether the word is a network such as `10.0.0.0/24` with this address.
fn contains(word: &str, address: IpAddr) -> bool {
    let bits = |address: IpAddr| match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    };
    let network = word
        .split_once('/')
        .and_then(|(base, length)| base.parse::<IpAddr>().ok().zip(length.parse().ok()));
    network.is_some_and(|(base, length): (IpAddr, u32)| {
        base.is_ipv4() == address.is_ipv4()
            && (bits(base) ^ bits(address)).leading_zeros() >= length
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_in_another_network_gets_the_rules_of_the_model_once() {
        let hosts = names::list("a=10.0.0.1,b=10.0.0.200,c=10.0.1.4").expect("hosts");
        let mut rules = [
            "local all all peer",
            "host all all 127.0.0.1/32 scram-sha-256",
            "host all all 0.0.0.0/0 reject",
            "host replication replicator 10.0.0.0/24 scram-sha-256 # CHANGE",
        ]
        .map(Value::from)
        .to_vec();
        assert_eq!(extended(&rules, &hosts[0], &hosts[1]), rules);
        let once = extended(&rules, &hosts[0], &hosts[2]);
        rules.push("host replication replicator 10.0.1.4/32 scram-sha-256".into());
        assert_eq!(once, rules);
        assert_eq!(extended(&once, &hosts[0], &hosts[2]), rules);
    }
}
