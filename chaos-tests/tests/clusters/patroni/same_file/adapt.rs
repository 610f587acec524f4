//! Replaces the addresses, ports and paths in a configuration file by those of the test. Everything else stays as its
//! author has written it.

use anyhow::{Context, Result};
use serde_json::Value;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

/// A node of the test.
#[derive(Clone, Debug)]
pub struct Place {
    pub address: Ipv4Addr,
    /// Both nodes of the cluster.
    pub nodes: [Ipv4Addr; 2],
    pub postgres: u16,
    pub rest: u16,
    /// Host and port of etcd.
    pub etcd: String,
    /// This directory takes the place of the machine's root directory.
    pub root: PathBuf,
    /// Whether it is the second node, which needs another name than the one in the file.
    pub second: bool,
}

impl Place {
    /// The name of the node in the comparison, whatever it is in the file.
    pub fn name(&self) -> &'static str {
        if self.second { "node2" } else { "node1" }
    }
}

/// A value in the file, with the path of its keys.
pub type Leaf = (Vec<String>, String);

/// All values that are neither mappings nor lists. If a key is there twice, the last one counts.
pub fn leaves(text: &str) -> Result<Vec<Leaf>> {
    let document: Value = serde_norway::from_str(text).context("read the YAML")?;
    let mut found = Vec::new();
    collect(&mut Vec::new(), &document, &mut found);
    Ok(found)
}

fn collect(path: &mut Vec<String>, value: &Value, found: &mut Vec<Leaf>) {
    let mut below = |key: String, value: &Value| {
        path.push(key);
        collect(path, value, found);
        path.pop();
    };
    match value {
        Value::Object(map) => map
            .iter()
            .for_each(|(key, value)| below(key.clone(), value)),
        Value::Array(list) => list.iter().for_each(|value| below(String::new(), value)),
        Value::String(text) => found.push((path.clone(), text.clone())),
        Value::Null => {}
        other => found.push((path.clone(), other.to_string())),
    }
}

/// The value of a key such as `postgresql.bin_dir`.
pub fn at<'a>(leaves: &'a [Leaf], place: &str) -> Option<&'a str> {
    let mut leaves = leaves.iter();
    let found = leaves.find(|(path, _)| path.join(".") == place);
    found.map(|(_, value)| value.as_str())
}

/// The file for this node.
pub fn adapted(text: &str, leaves: &[Leaf], place: &Place) -> String {
    let mut text = text.to_owned();
    let own =
        at(leaves, "postgresql.connect_address").and_then(|address| address.split(':').next());
    let own = own.and_then(|host| host.parse::<Ipv4Addr>().ok());
    let mut pairs: Vec<(&str, String)> = leaves
        .iter()
        .filter_map(|leaf| listened(leaf, place))
        .collect();
    pairs.sort_by_key(|(old, _)| std::cmp::Reverse(old.len()));
    for (old, new) in &pairs {
        text = text.replace(old, new);
    }
    let lines = text.lines().map(|line| {
        if line.trim_start().starts_with('#') {
            return String::new();
        }
        let line = named(line, place);
        let line = with_root(&with_addresses(&line, own, place), &place.root);
        let line = line
            .replace("en_US.UTF-8", "C.UTF-8")
            .replace("en_US.UTF8", "C.UTF-8");
        // The tests have no watchdog, and must not use that of the machine.
        line.replace("mode: required", "mode: automatic")
    });
    let lines = lines.map(|line| without_missing_libraries(&line));
    let text = with_patronis_defaults(lines.collect::<Vec<_>>().join("\n") + "\n", leaves);
    let lets_standbys_in = |(path, rule): &Leaf| {
        let own = ["127.0.0.1", "::1", "local "]
            .iter()
            .any(|own| rule.contains(own));
        path.iter().any(|key| key == "pg_hba") && rule.contains("replication") && !own
    };
    let has_rules = leaves.iter().any(lets_standbys_in);
    let method = at(leaves, "bootstrap.method").unwrap_or("initdb");
    if has_rules || method != "initdb" {
        return text;
    }
    // If neither the file nor a script allows replication connections, another tool of the file's author writes
    // `pg_hba.conf`.
    let Some((before, section)) = text.split_once("\npostgresql:\n") else {
        return text;
    };
    let indent = " ".repeat(section.len() - section.trim_start_matches(' ').len());
    format!("{before}\npostgresql:\n{indent}pg_hba: {RULES}\n{section}")
}

/// Writes out two defaults of Patroni that a new cluster of garden-agent does not share.
fn with_patronis_defaults(mut text: String, leaves: &[Leaf]) -> String {
    for (key, section) in [
        ("synchronous_mode", " dcs:\n"),
        ("use_pg_rewind", "\npostgresql:\n"),
    ] {
        let is_set = leaves
            .iter()
            .any(|(path, _)| path.last().is_some_and(|last| last == key));
        if let Some((before, rest)) = text.split_once(section).filter(|_| !is_set) {
            let first = rest
                .lines()
                .find(|line| !line.trim().is_empty())
                .unwrap_or_default();
            let indent = " ".repeat(first.len() - first.trim_start().len());
            text = format!("{before}{section}{indent}{key}: false\n{rest}");
        }
    }
    text
}

const RULES: &str =
    "['local all all trust', 'host all all 0.0.0.0/0 md5', 'host replication all 0.0.0.0/0 md5']";

/// An address with a port: the one in the file, and the one in the test.
fn listened<'a>((path, value): &'a Leaf, place: &Place) -> Option<(&'a str, String)> {
    let keys: Vec<&str> = path.iter().map(String::as_str).collect();
    let port = match keys.as_slice() {
        ["etcd3" | "etcd", "host" | "hosts", ..] => {
            let hosts = value.split(',').map(|_| place.etcd.clone());
            return Some((value, hosts.collect::<Vec<_>>().join(",")));
        }
        ["restapi", "listen" | "connect_address"] => place.rest,
        ["postgresql", "listen" | "connect_address"] => place.postgres,
        _ => return None,
    };
    let (hosts, _) = value.rsplit_once(':')?;
    let hosts = hosts.split(',').map(|host| {
        let everywhere =
            ["", "*", "0.0.0.0", "::", "localhost", "127.0.0.1"].contains(&host.trim());
        if everywhere {
            host.to_owned()
        } else {
            place.address.to_string()
        }
    });
    Some((
        value,
        format!("{}:{port}", hosts.collect::<Vec<_>>().join(",")),
    ))
}

/// Names the second node: `node2` if the first one is `node1`, otherwise the first name with a `2` at its end.
fn named(line: &str, place: &Place) -> String {
    let indent = line.len() - line.trim_start().len();
    let name = line.trim_start().strip_prefix("name:").map(str::trim);
    let Some(name) = name.filter(|name| place.second && !name.is_empty() && indent <= 2) else {
        return line.to_owned();
    };
    let quote: String = name.chars().take_while(|c| "'\"".contains(*c)).collect();
    let bare = name
        .trim_matches(['\'', '"'])
        .split(" #")
        .next()
        .unwrap_or_default()
        .trim();
    let next = match bare.strip_suffix(|c: char| ('0'..='8').contains(&c)) {
        Some(stem) => {
            let digit = bare
                .chars()
                .next_back()
                .and_then(|c| c.to_digit(10))
                .unwrap_or(0);
            format!("{stem}{}", digit + 1)
        }
        None => format!("{bare}2"),
    };
    format!("{}name: {quote}{next}{quote}", " ".repeat(indent))
}

/// Replaces addresses without a port, in access rules and lists of allowed clients.
fn with_addresses(line: &str, own: Option<Ipv4Addr>, place: &Place) -> String {
    let hub = |ip: Ipv4Addr| place.etcd.starts_with(&format!("{ip}:"));
    let mut new = String::new();
    let mut rest = line;
    while let Some(at) = rest.find(|c: char| c.is_ascii_digit()) {
        let (before, number) = rest.split_at(at);
        new.push_str(before);
        let end = number.find(|c: char| !c.is_ascii_digit() && c != '.');
        let (number, after) = number.split_at(end.unwrap_or(number.len()));
        match number.parse::<Ipv4Addr>() {
            Ok(ip)
                if !ip.is_loopback()
                    && !ip.is_unspecified()
                    && !place.nodes.contains(&ip)
                    && !hub(ip) =>
            {
                // A network is replaced by the test's network. One of the single addresses becomes that of the first
                // node, and all others that of the second.
                let network = after.starts_with('/') && !after.starts_with("/32");
                let node = place.nodes[usize::from(Some(ip) != own)];
                let [a, b, c, _] = node.octets();
                let ip = if network {
                    Ipv4Addr::new(a, b, c, 0)
                } else {
                    node
                };
                new.push_str(&ip.to_string());
            }
            _ => new.push_str(number),
        }
        rest = after;
    }
    new + rest
}

/// Programs that every machine has.
const TOOLS: [&str; 10] = [
    "/bin/true",
    "/bin/false",
    "/bin/sh",
    "/bin/bash",
    "/bin/cp",
    "/bin/test",
    "/usr/bin/env",
    "/usr/bin/test",
    "/usr/bin/cp",
    "/dev/null",
];

/// The absolute paths in a text, each with its position.
pub fn paths(text: &str) -> Vec<(usize, &str)> {
    let ends = |c: char| c.is_whitespace() || "'\",;)]}".contains(c);
    let slashes = text.match_indices('/').filter(|(at, _)| {
        let before = text.get(..*at).and_then(|text| text.chars().next_back());
        before.is_none_or(|c| c.is_whitespace() || "'\"=,([".contains(c))
    });
    let found = slashes.filter_map(|(at, _)| {
        let path = text.get(at..)?.split(ends).next()?;
        let name = path.chars().nth(1).is_some_and(char::is_alphanumeric);
        (name && !TOOLS.contains(&path)).then_some((at, path))
    });
    found.collect()
}

fn with_root(line: &str, root: &Path) -> String {
    if line.trim_start().starts_with("namespace:") {
        return line.to_owned();
    }
    let mut new = line.to_owned();
    for (at, _) in paths(line).into_iter().rev() {
        new.insert_str(at, &root.display().to_string());
    }
    new
}

/// Extensions that come with PostgreSQL. The others are not installed here, so PostgreSQL would not start with them.
const LIBRARIES: [&str; 2] = ["pg_stat_statements", "auto_explain"];

fn without_missing_libraries(line: &str) -> String {
    let Some((before, names)) = line.split_once("shared_preload_libraries") else {
        return line.to_owned();
    };
    let Some(names) = names.strip_prefix(": ") else {
        // The line passes the setting as an argument of initdb. Drop it.
        return String::new();
    };
    let names = names.trim_matches(['\'', '"']).split(',').map(str::trim);
    let there: Vec<&str> = names.filter(|name| LIBRARIES.contains(name)).collect();
    format!("{before}shared_preload_libraries: '{}'", there.join(","))
}

#[test]
fn only_addresses_ports_paths_and_missing_defaults_are_changed() {
    let place = Place {
        address: Ipv4Addr::new(10, 77, 0, 11),
        nodes: [Ipv4Addr::new(10, 77, 0, 11), Ipv4Addr::new(10, 77, 0, 12)],
        postgres: 15,
        rest: 18,
        etcd: "10.77.0.1:2".into(),
        root: "/r".into(),
        second: true,
    };
    let text = "name: 'db1'\nnamespace: /db/\netcd3: {hosts: 'a:2379,b:2379'}\npostgresql:\n  listen: 0.0.0.0:5432\n  \
                connect_address: pg0:5432\n  data_dir: /var/data/\n  pg_hba: [host replication all 192.168.1.4/32 md5]\n";
    let wanted = "name: 'db2'\nnamespace: /db/\netcd3: {hosts: '10.77.0.1:2,10.77.0.1:2'}\npostgresql:\n  use_pg_rewind: false\n  \
                  listen: 0.0.0.0:15\n  connect_address: 10.77.0.11:15\n  data_dir: /r/var/data/\n  pg_hba: [host replication all 10.77.0.12/32 md5]\n";
    let leaves = leaves(text).expect("YAML");
    assert_eq!(adapted(text, &leaves, &place), wanted);
}
