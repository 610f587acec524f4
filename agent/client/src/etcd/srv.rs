//! Finding etcd by DNS: the SRV records of the domain in the setting `srv`.

use crate::http::{HttpClient, HttpOptions};
use crate::tls::{ClientTls, Trust};
use domain::base::iana::Rtype;
use domain::base::name::Name;
use domain::rdata::Srv as SrvRecord;
use domain::resolv::StubResolver;
use garden_guardian::clock;
use hyper::Method;
use proto::time::{MonoTime, human};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// The SRV service names, in Patroni's lookup order; the first name that has records is used. If `peers` is set, the
/// records point to etcd's peer ports, from which the client URLs are then requested.
const SERVICES: [Service; 6] = [
    Service::new("etcd-client-ssl", "https", false),
    Service::new("etcd-client", "http", false),
    Service::new("etcd-ssl", "https", false),
    Service::new("etcd", "http", false),
    Service::new("etcd-server-ssl", "https", true),
    Service::new("etcd-server", "http", true),
];

/// The timeout of one request to DNS or to an etcd server.
const QUESTION_LIMIT: Duration = Duration::from_secs(2);

/// While no etcd server responds, the SRV lookup is repeated at this interval.
const AGAIN: Duration = Duration::from_secs(5);

struct Service {
    name: &'static str,
    scheme: &'static str,
    peers: bool,
}

impl Service {
    const fn new(name: &'static str, scheme: &'static str, peers: bool) -> Self {
        Self {
            name,
            scheme,
            peers,
        }
    }
}

/// The SRV lookup for one domain.
pub struct Srv {
    domain: String,
    suffix: Option<String>,
    resolver: StubResolver,
    /// The time and the error of the last lookup. The lock allows one lookup at a time.
    last: Mutex<Option<(MonoTime, Option<String>)>>,
}

impl Srv {
    /// Uses the system's resolver. `suffix` is the setting `srv_suffix`.
    pub fn new(domain: &str, suffix: Option<&str>) -> Self {
        Self::with(StubResolver::new(), domain, suffix)
    }

    /// Like [`Self::new`], with the given resolver.
    pub fn with(resolver: StubResolver, domain: &str, suffix: Option<&str>) -> Self {
        Self {
            domain: domain.trim_end_matches('.').to_owned(),
            suffix: suffix.map(str::to_owned),
            resolver,
            last: Mutex::default(),
        }
    }

    /// Looks up the URLs of the servers; `None` if a recent lookup has succeeded.
    pub async fn look(&self) -> Option<Result<Vec<Arc<str>>, String>> {
        let mut last = self.last.lock().await;
        let recent = |(at, _): &&(MonoTime, _)| clock::now().since(*at) < AGAIN;
        if let Some((_, problem)) = last.as_ref().filter(recent) {
            return problem.clone().map(Err);
        }
        let found = self.find().await;
        *last = Some((clock::now(), found.as_ref().err().cloned()));
        Some(found)
    }

    async fn find(&self) -> Result<Vec<Arc<str>>, String> {
        let mut problem = String::from("there are none");
        for service in &SERVICES {
            let name = match &self.suffix {
                Some(suffix) => format!("_{}-{suffix}._tcp.{}", service.name, self.domain),
                None => format!("_{}._tcp.{}", service.name, self.domain),
            };
            let hosts = match self.records(&name).await {
                Ok(hosts) if hosts.is_empty() => continue,
                Ok(hosts) => hosts,
                Err(why) => {
                    problem = why;
                    continue;
                }
            };
            let urls = hosts
                .into_iter()
                .map(|(host, port)| format!("{}://{host}:{port}", service.scheme));
            let urls: Vec<String> = urls.collect();
            let urls = if service.peers {
                clients_of(&urls).await
            } else {
                urls
            };
            if !urls.is_empty() {
                return Ok(urls.into_iter().map(Arc::from).collect());
            }
            problem = format!("the servers of {name} do not report their client URLs");
        }
        Err(format!(
            "no SRV records of etcd in the domain {} (srv): {problem}",
            self.domain
        ))
    }

    /// The hosts and ports in the SRV records of `name`, the preferred ones first.
    async fn records(&self, name: &str) -> Result<Vec<(String, u16)>, String> {
        let name: Name<Vec<u8>> = name.parse().map_err(|err| format!("{name}: {err}"))?;
        let answer = timeout(QUESTION_LIMIT, self.resolver.query((&name, Rtype::SRV))).await;
        let answer = answer
            .map_err(|_| format!("no answer within {}", human(QUESTION_LIMIT)))?
            .map_err(|err| err.to_string())?;
        let section = answer.answer().map_err(|err| err.to_string())?;
        let mut found: Vec<(u16, String, u16)> = section
            .limit_to_in::<SrvRecord<_>>()
            .flatten()
            .map(|record| {
                let data = record.data();
                let host = data.target().to_string();
                (
                    data.priority(),
                    host.trim_end_matches('.').to_owned(),
                    data.port(),
                )
            })
            .filter(|(_, host, _)| !host.is_empty())
            .collect();
        found.sort();
        Ok(found
            .into_iter()
            .map(|(_, host, port)| (host, port))
            .collect())
    }
}

/// Requests the client URLs from etcd's peer ports. Like Patroni, this does not verify the server's certificate; later
/// connections to the client URLs do.
async fn clients_of(peers: &[String]) -> Vec<String> {
    let options = HttpOptions {
        authentication: None,
        tls: ClientTls {
            trust: Trust::Anybody,
            ..ClientTls::default()
        },
    };
    let Ok(client) = HttpClient::new(&options) else {
        return Vec::new();
    };
    for peer in peers {
        let url = format!("{peer}/members");
        let answer = client
            .request(Method::GET, &url, None, QUESTION_LIMIT)
            .await;
        let Ok(Ok(Value::Array(members))) = answer.map(|answer| answer.json()) else {
            continue;
        };
        let urls = members.iter().filter_map(|member| member.get("clientURLs"));
        let urls = urls.filter_map(Value::as_array).flatten();
        return urls.filter_map(Value::as_str).map(str::to_owned).collect();
    }
    Vec::new()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use domain::base::message_builder::MessageBuilder;
    use domain::base::{Message, Ttl};
    use domain::resolv::stub::conf::{ResolvConf, ServerConf, Transport};
    use tokio::net::UdpSocket;

    /// Name of the service, priority, host and port.
    type Record = (&'static str, u16, &'static str, u16);

    /// Starts a name server with only these records, and returns the resolver configuration for it.
    pub(in crate::etcd) async fn name_server(records: Vec<Record>) -> ResolvConf {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
        let server = ServerConf::new(socket.local_addr().expect("bound"), Transport::UdpTcp);
        tokio::spawn(serve(socket, records));
        let mut conf = ResolvConf::new();
        conf.servers = vec![server];
        conf
    }

    async fn serve(socket: UdpSocket, records: Vec<Record>) {
        let mut buffer = [0; 1500];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            let question = Message::from_octets(buffer[..length].to_vec()).expect("a message");
            let name = question
                .first_question()
                .expect("a question")
                .qname()
                .to_string();
            let builder = MessageBuilder::new_vec();
            let mut answer = builder
                .start_answer(&question, domain::base::iana::Rcode::NOERROR)
                .expect("it fits");
            for (_, priority, host, port) in records.iter().filter(|record| record.0 == name) {
                let host: Name<Vec<u8>> = host.parse().expect("a name");
                let data = SrvRecord::new(*priority, 0, *port, host);
                let owner: Name<Vec<u8>> = name.parse().expect("a name");
                answer
                    .push((owner, Ttl::from_secs(60), data))
                    .expect("it fits");
            }
            let _ = socket.send_to(&answer.finish(), from).await;
        }
    }

    #[tokio::test]
    async fn the_first_service_with_records_counts_and_priorities_order_them() {
        let service = "_etcd-client-east._tcp.example.com";
        let records = vec![
            (service, 20, "e2.example.com", 2379),
            (service, 10, "e1.example.com", 2379),
        ];
        let conf = name_server(records).await;
        let srv = |suffix| {
            let resolver = StubResolver::from_conf(conf.clone());
            Srv::with(resolver, "example.com.", suffix)
        };
        let found = srv(Some("east")).look().await.expect("the first look");
        let expected = ["http://e1.example.com:2379", "http://e2.example.com:2379"];
        assert_eq!(found, Ok(expected.map(Arc::from).to_vec()));
        let without = srv(None);
        let problem = without
            .look()
            .await
            .expect("the first look")
            .expect_err("no records");
        assert!(problem.contains("example.com (srv)"), "{problem}");
        assert_eq!(without.look().await, Some(Err(problem)));
    }
}
