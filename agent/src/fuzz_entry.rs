//! Exposes private parsers of external input (from PostgreSQL's programs, the kernel, operators and other members) to
//! `tests/offline/fuzz`.
#![doc(hidden)]
#![allow(missing_docs, reason = "the functions behind these are documented")]

use crate::backup::repository;
use crate::postgres::conf::{self, guc};
use crate::postgres::connect::ConninfoKind;
use crate::postgres::connect::target;
use crate::postgres::context;
use crate::postgres::jobs::wipe;
use crate::postgres::pgdata::controldata;
use crate::postgres::pgdata::{self, PostmasterPid};
use crate::rest::access::Network;
use garden_client::http::HttpResponse;
use garden_client::postgres::replication_mode;
use garden_config::generate::dsn;
use garden_config::secret::Secret;
use garden_config::{AgentConfig, LogConfig};
use garden_guardian::proc::Process;
use proto::core::seen::{PeerStatus, Upstream};
use proto::wal::Lsn;
use std::collections::BTreeMap;
use std::net::IpAddr;

pub fn percent_decode(text: &str) -> String {
    garden_config::percent_decode(text)
}

pub fn record_length(waldump: &str) -> Option<u64> {
    controldata::parse_record_length(waldump)
}

pub fn end_of_record(start: Lsn, length: u64, page: u64, segment: u64) -> Option<Lsn> {
    controldata::end_of_record(start, length, page, segment)
}

pub fn postmaster_pid(text: &str) -> Option<PostmasterPid> {
    pgdata::parse_postmaster_pid(text)
}

/// Parses `/proc/<pid>/stat` with the guardian's parser.
pub fn process(stat: &[u8]) -> Option<Process> {
    Process::parse(stat)
}

pub fn without_recovery_settings(auto_conf: &str) -> String {
    conf::without_recovery_settings(auto_conf)
}

/// A value as it is written between quotes in `postgresql.conf`.
pub fn escaped(value: &str) -> String {
    conf::escape(value)
}

/// Parses an error message of `postgres -C` about a setting.
pub fn complaint(line: &str) -> Option<String> {
    guc::Complaint::parse(line).map(|complaint| format!("{complaint:?}"))
}

pub fn addresses(conn_url: &str) -> Option<Vec<(String, u16)>> {
    target::parse_url(conn_url)
}

pub fn addresses_of_list(hosts: &str, ports: &str) -> Option<Vec<(String, u16)>> {
    target::host_list(hosts, ports)
}

pub fn conninfo(config: &AgentConfig, conn_url: &str) -> Option<String> {
    let upstream = Upstream::Member {
        name: "other".into(),
        conn_url: conn_url.to_owned(),
    };
    target::conninfo(
        config,
        &upstream,
        ConninfoKind::PrimaryConninfo,
        170_000,
        true,
    )
    .ok()
}

/// `key=value` words as libpq reads them.
pub fn keywords(conninfo: &str) -> Option<BTreeMap<String, String>> {
    dsn::keywords(conninfo)
}

/// The parsed `--dsn` without the password, or the error message.
pub fn dsn(text: &str) -> Result<String, String> {
    let target = dsn::Target::parse(Some(text), |_| None);
    target
        .map(|target| format!("{target:?}"))
        .map_err(|error| error.to_string())
}

pub fn startup_packet(bytes: &[u8]) -> Option<Vec<u8>> {
    replication_mode::with_replication(bytes, "true")
}

pub fn mount_point(field: &[u8]) -> Vec<u8> {
    wipe::unescape(field)
}

pub fn major_version(printed: &str) -> Option<u32> {
    context::parse_version(printed)
}

/// Whether an allowlist entry contains the address; `None` if the entry is not a network.
pub fn admits(entry: &str, address: IpAddr) -> Option<bool> {
    Network::parse(entry).map(|network| network.contains(address))
}

pub fn peer_status(response: &HttpResponse) -> PeerStatus {
    crate::lease::peers::parse_status(response)
}

pub fn validity(certificate: &[u8]) -> Option<(i64, i64)> {
    let (begin, end) = garden_client::tls::validity(certificate)?;
    Some((i64::try_from(begin).ok()?, i64::try_from(end).ok()?))
}

/// A line of the log as configured, and warnings about the configuration.
pub fn log_line(config: &LogConfig, message: &str) -> (String, Vec<String>) {
    crate::log::line(config, message)
}

/// Parses `text` as the journals of two members. Returns the number of steps and the duration of the last leader
/// change.
pub fn last_change(text: &str) -> Option<(usize, String)> {
    use garden_report::overview::change::{last_change, parse};
    let change = last_change(parse(text, "asked"))?;
    Some((change.steps.len(), garden_ctl::timeline::told(&change)))
}

/// The path and the size in one entry of `pgbackrest repo-ls --output=json`.
pub fn listed_file(entry: &str) -> Option<(String, u64)> {
    repository::listed(entry).map(|(path, file)| (path, file.size))
}

/// The bytes and the percentage in a line of pgBackRest's log.
pub fn copied(line: &str) -> Option<(f64, f64)> {
    repository::measured(line)
}

/// What the agent reports of an error of pgBackRest.
pub fn failure(said: &str, secret: &str) -> String {
    repository::explain(said, &[Secret::new(secret)])
}
