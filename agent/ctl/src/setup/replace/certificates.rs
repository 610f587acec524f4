//! The certificates of a change. Only public parts travel through etcd, because each host keeps its key.

use super::model::Model;
use super::plan::Plan;
use crate::access::cluster::Cluster;
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::error::{CtlResult, says};
use crate::failed;
use crate::output::console;
use crate::setup::authority::{Authority, Certificate, HOST_DAYS, server_names};
use crate::setup::host::{AUTHORITY, SERVER_CERTIFICATE};
use crate::setup::{files, roster};
use garden_client::tls::{ClientTls, client_config};
use garden_config::text;
use garden_report::rest::cluster::host_and_port;
use proto::dcs::hosts::Host;
use rustls_pki_types::ServerName;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// Texts in PEM form, by the names of their files or members.
type Pems = BTreeMap<String, String>;

/// How long the other hosts may take to load their certificates.
const LOAD_LIMIT: Duration = Duration::from_secs(45);

/// The pause between two checks of that.
const PAUSE: Duration = Duration::from_secs(1);

/// The cluster's authority; `None` in a cluster without TLS.
pub fn authority(model: &Model, key_file: Option<&Path>) -> CtlResult<Option<Authority>> {
    let key = match key_file {
        _ if !model.has_tls => return Ok(None),
        Some(path) if path == Path::new("-") => {
            let text = text::read(std::io::stdin(), text::SETTINGS_MIB_MAX);
            text.map_err(files::failed("read", Path::new("standard input")))?
        }
        Some(path) => files::read(path)?,
        None => {
            return says(
                "the new host needs certificates, and only the authority's key can sign them",
                "name ca.key from the directory of `gardenctl init` or `make-certs` with --ca-key FILE, or pipe it to --ca-key -",
            );
        }
    };
    Authority::load(files::read(AUTHORITY)?, &key).map(Some)
}

/// The new host's files, and the server certificate of each host. All of these get the same names.
pub async fn issue(
    session: &Session,
    cluster: &Cluster,
    plan: &Plan,
    authority: &Authority,
) -> CtlResult<(Pems, Pems)> {
    let (recorded, issuer) = (
        roster::hosts(cluster)?,
        Certificate::from_pem(&authority.pem)?,
    );
    let is_pending = |host: &&Host| {
        !plan.remaining.contains(host)
            && Some(*host) != plan.lost.as_ref()
            && host.name != plan.new.name
    };
    let hosts: Vec<Host> = plan
        .remaining
        .iter()
        .chain(recorded.added.iter().filter(is_pending))
        .cloned()
        .collect();
    let mut present = Vec::new();
    // With TLS for etcd alone, there is nothing to renew.
    let settings = serde_json::json!([session.local().doc(), cluster.view.config.document()]);
    let is_used = settings.to_string().contains(SERVER_CERTIFICATE);
    for host in hosts.iter().filter(|_| is_used) {
        let stored = || Certificate::from_pem(recorded.certificates.get(&host.name)?).ok();
        match presented(session, cluster, host).await.or_else(stored) {
            Some(found) if found.is_signed_by(&issuer) => present.push((host, found)),
            _ => console::note(&format!(
                "{} does not respond, so its certificate will lack {}. If that host returns, repeat this command",
                host.name, plan.new.address
            )),
        }
    }
    let own = Certificate::from_pem(&files::read(SERVER_CERTIFICATE)?)?;
    let former = present
        .iter()
        .flat_map(|(_, found)| found.names.clone())
        .chain(own.names);
    let names = server_names(
        &[hosts.as_slice(), std::slice::from_ref(&plan.new)].concat(),
        former,
    );
    let (files, mut servers) = (authority.issue(&plan.new, &names, HOST_DAYS)?, Pems::new());
    for (host, found) in &present {
        servers.insert(
            host.name.clone(),
            authority.rename(&host.name, found, &names)?,
        );
    }
    servers.extend(
        files
            .get("server.crt")
            .map(|pem| (plan.new.name.clone(), pem.clone())),
    );
    Ok((files, servers))
}

/// Waits until the running members use their renewed certificates. The command fails for each one that does not.
pub async fn until_presented(session: &Session, cluster: &Cluster, plan: &Plan, renewed: &Pems) {
    let began = Instant::now();
    let is_awaited =
        |host: &&Host| renewed.contains_key(&host.name) && cluster.member(&host.name).is_some();
    for host in plan.remaining.iter().filter(is_awaited) {
        while !presented(session, cluster, host)
            .await
            .is_some_and(|found| found.names.contains(&plan.new.address))
        {
            if began.elapsed() > LOAD_LIMIT {
                failed!(
                    "Failed: {} has not loaded its certificate for {}, and its HAProxy may not follow either. Install \
                     this version's package there, and see `systemctl status garden-follow`",
                    host.name,
                    plan.new.address
                );
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// The certificate of a member's REST API, verified for its address.
async fn presented(session: &Session, cluster: &Cluster, host: &Host) -> Option<Certificate> {
    let (_, record) = cluster.member(&host.name)?;
    let (address, port) = host_and_port(record.api_url.as_deref()?)?;
    let connector = tokio_rustls::TlsConnector::from(
        client_config(&ClientTls::for_operator(&session.config().ctl)).ok()?,
    );
    let handshake = async {
        let stream = tokio::net::TcpStream::connect((address.as_str(), port))
            .await
            .ok()?;
        connector
            .connect(ServerName::try_from(address.clone()).ok()?, stream)
            .await
            .ok()
    };
    let stream = tokio::time::timeout(QUESTION_LIMIT, handshake)
        .await
        .ok()??;
    Certificate::from_der(stream.get_ref().1.peer_certificates()?.first()?).ok()
}
