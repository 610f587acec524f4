//! A name server for the hosts of one story.

use super::habits::cover;
use crate::netns::HUB;
use crate::{Cluster, ports};
use anyhow::Result;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::PathBuf;

/// The name that the archive's commands look up.
pub const ARCHIVE_HOST: &str = "archive";

/// The length of the header of a message.
const HEADER: usize = 12;

/// The beginning of an answer: the question's name, type A, class IN, no time to live, and four bytes of data.
const RECORD: [u8; 12] = [0xC0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4];

/// Becomes the only source of names in the story's namespaces. It is silent while the file `silence` exists.
pub fn start(cluster: &Cluster, silence: PathBuf) -> Result<()> {
    let mut hosts = vec![(ARCHIVE_HOST.to_owned(), HUB)];
    for member in cluster.members() {
        hosts.push((member.name.clone(), ports::host(member.rest_port)));
    }
    let socket = UdpSocket::bind((HUB, 53))?;
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut query) {
            if let Some(answer) = answer(&query[..length], &hosts).filter(|_| !silence.exists()) {
                // The client's machine may be off.
                let _ = socket.send_to(&answer, client);
            }
        }
    });
    cover(cluster, "hosts", "127.0.0.1 localhost\n")?;
    cover(cluster, "resolv.conf", &format!("nameserver {HUB}\n"))
}

/// Only the first label counts, because the resolver may append a domain.
fn answer(query: &[u8], hosts: &[(String, Ipv4Addr)]) -> Option<Vec<u8>> {
    let (length, name) = query.get(HEADER..)?.split_first()?;
    let label = name.get(..usize::from(*length))?;
    let end = HEADER + 1 + name.iter().position(|byte| *byte == 0)?;
    let wants_ipv4 = query.get(end + 1..end + 3)? == [0, 1];
    let host = hosts.iter().find(|(name, _)| name.as_bytes() == label);
    let found = host.filter(|_| wants_ipv4);
    let status = if host.is_some() { 0x80 } else { 0x83 };
    let header = [0x81, status, 0, 1, 0, found.is_some().into(), 0, 0, 0, 0];
    let mut answer = [query.get(..2)?, &header, query.get(HEADER..end + 5)?].concat();
    if let Some((_, address)) = found {
        answer.extend(RECORD);
        answer.extend(address.octets());
    }
    Some(answer)
}
