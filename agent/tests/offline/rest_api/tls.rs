//! TLS of the REST server and client, with certificates that the tests make.

use garden_agent::lease::heartbeats::NoLine;
use garden_agent::lease::peers::Peers;
use garden_client::http::{HttpClient, HttpError, HttpOptions};
use garden_client::tls::{ClientTls, Trust};
use garden_config::{AgentConfig, ServerTls, VerifyClient};
use hyper::Method;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use support::rest::{Server, config, leader};

const LIMIT: Duration = Duration::from_secs(5);
const RECORDS: &[(&str, &str)] = &[("leader", "gd-a"), ("config", "{}")];

/// A folder for one test, removed at its end.
struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::write(&path, text).expect("written");
        path
    }
}

fn params(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<String> = hosts.iter().map(|h| (*h).to_owned()).collect();
    let mut params = CertificateParams::new(hosts).expect("names");
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// A self-signed certificate that is marked as a CA, and is used for server and clients at once.
fn self_signed(
    folder: &Folder,
    name: &str,
    edit: impl FnOnce(&mut CertificateParams),
) -> (PathBuf, PathBuf) {
    let mut params = params("batman.patroni", &["127.0.0.1"]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    edit(&mut params);
    let key = KeyPair::generate().expect("key");
    let cert = params.self_signed(&key).expect("certificate");
    (
        folder.write(&format!("{name}.crt"), &cert.pem()),
        folder.write(&format!("{name}.key"), &key.serialize_pem()),
    )
}

fn tls(
    config: &mut AgentConfig,
    cert: &(PathBuf, PathBuf),
    ca: Option<&PathBuf>,
    verify: VerifyClient,
) {
    config.restapi.tls = Some(ServerTls {
        certfile: cert.0.clone(),
        keyfile: Some(cert.1.clone()),
        keyfile_password: None,
        cafile: ca.cloned(),
        ciphers: None,
        verify_client: verify,
    });
}

async fn ask(
    server: &Server,
    host: &str,
    method: Method,
    path: &str,
    tls: ClientTls,
) -> Result<u16, HttpError> {
    let client = HttpClient::new(&HttpOptions {
        authentication: None,
        tls,
    })
    .expect("client");
    let url = format!("https://{host}:{}{path}", server.address.port());
    Ok(client
        .request(method, &url, None, LIMIT)
        .await?
        .status
        .as_u16())
}

fn trusting(ca: &std::path::Path) -> ClientTls {
    ClientTls {
        trust: Trust::Ca(ca.to_path_buf()),
        ..ClientTls::default()
    }
}

fn presenting(cert: &(PathBuf, PathBuf), tls: ClientTls) -> ClientTls {
    ClientTls {
        certificate: Some((cert.0.clone(), Some(cert.1.clone()))),
        ..tls
    }
}

#[tokio::test]
async fn one_self_signed_ca_serves_as_server_and_client_certificate() {
    let folder = Folder::new();
    let cert = self_signed(&folder, "one", |_| ());
    let other = self_signed(&folder, "other", |_| ());
    let required = config(|c| tls(c, &cert, Some(&cert.0), VerifyClient::Required));
    let server = Server::start(required, RECORDS, leader).await;
    let mutual = || presenting(&cert, trusting(&cert.0));
    assert_eq!(
        ask(&server, "127.0.0.1", Method::GET, "/primary", mutual())
            .await
            .expect("answer"),
        200
    );
    assert_eq!(
        ask(&server, "127.0.0.1", Method::POST, "/sigterm", mutual())
            .await
            .expect("answer"),
        202
    );
    let without = ask(
        &server,
        "127.0.0.1",
        Method::GET,
        "/primary",
        trusting(&cert.0),
    )
    .await;
    assert!(without.is_err(), "a certificate is required: {without:?}");
    let foreign = presenting(&other, trusting(&cert.0));
    assert!(
        ask(&server, "127.0.0.1", Method::GET, "/primary", foreign)
            .await
            .is_err()
    );
    let wrong_ca = presenting(&cert, trusting(&other.0));
    assert!(
        ask(&server, "127.0.0.1", Method::GET, "/primary", wrong_ca)
            .await
            .is_err()
    );
    let wrong_name = ask(&server, "localhost", Method::GET, "/primary", mutual()).await;
    assert!(
        wrong_name.is_err(),
        "the certificate is for 127.0.0.1: {wrong_name:?}"
    );
    let any_name = ClientTls {
        any_host_name: true,
        ..mutual()
    };
    assert_eq!(
        ask(&server, "localhost", Method::GET, "/primary", any_name)
            .await
            .expect("answer"),
        200
    );
    let blind = presenting(
        &cert,
        ClientTls {
            trust: Trust::Anybody,
            ..ClientTls::default()
        },
    );
    assert_eq!(
        ask(&server, "127.0.0.1", Method::GET, "/primary", blind)
            .await
            .expect("answer"),
        200
    );
}

/// A member that is down needs no warning, but a certificate mismatch with the leader must be reported.
#[tokio::test]
async fn a_certificate_mismatch_is_reported_as_a_refusal_of_the_leader() {
    let folder = Folder::new();
    let cert = self_signed(&folder, "one", |_| ());
    let other = self_signed(&folder, "other", |_| ());
    let required = config(|c| tls(c, &cert, Some(&cert.0), VerifyClient::Required));
    let server = Server::start(required, RECORDS, leader).await;
    let dial = async |port: u16, ca: &PathBuf, own: Option<&(PathBuf, PathBuf)>| {
        let mut ctl = config(|_| ()).ctl.clone();
        ctl.cacert = Some(ca.clone());
        (ctl.certfile, ctl.keyfile) = own.cloned().unzip();
        let dial = Peers::new(&ctl).expect("client").dial();
        dial(format!("https://127.0.0.1:{port}/patroni"))
            .await
            .err()
    };
    let port = server.address.port();
    assert!(dial(port, &cert.0, Some(&cert)).await.is_none());
    let down = dial(1, &cert.0, Some(&cert)).await;
    assert!(matches!(down, Some(NoLine::Failed(_))), "{down:?}");
    for (ca, own, expected) in [
        (&cert.0, None, "the server wants a client certificate"),
        (
            &cert.0,
            Some(&other),
            "the server refuses our client certificate",
        ),
        (&other.0, Some(&cert), "its certificate"),
    ] {
        // Retry, as the leader does: the member may close the connection before its TLS alert has been read.
        let mut told = None;
        for _ in 0..20 {
            if let Some(NoLine::Refused(why)) = dial(port, ca, own).await {
                told = Some(why);
                break;
            }
        }
        let told = told.expect("a refusal");
        assert!(told.starts_with(expected), "{told}");
    }
}

#[tokio::test]
async fn an_expired_ca_is_refused_by_server_and_client() {
    let folder = Folder::new();
    let old = self_signed(&folder, "old", |p| {
        p.not_before = date_time_ymd(2020, 1, 1);
        p.not_after = date_time_ymd(2021, 1, 1);
    });
    let future = self_signed(&folder, "future", |p| {
        p.not_before = date_time_ymd(2060, 1, 1);
        p.not_after = date_time_ymd(2061, 1, 1);
    });
    for bad in [&old, &future] {
        let plain = config(|c| tls(c, bad, None, VerifyClient::None));
        let server = Server::start(plain, RECORDS, leader).await;
        assert!(
            ask(
                &server,
                "127.0.0.1",
                Method::GET,
                "/primary",
                trusting(&bad.0)
            )
            .await
            .is_err()
        );
    }
    let good = self_signed(&folder, "good", |_| ());
    let required = config(|c| tls(c, &good, Some(&old.0), VerifyClient::Required));
    let server = Server::start(required, RECORDS, leader).await;
    let client = presenting(&old, trusting(&good.0));
    assert!(
        ask(&server, "127.0.0.1", Method::GET, "/primary", client)
            .await
            .is_err()
    );
}

/// A CA, and two certificates that it has signed, each in one file with its key.
struct Chain {
    ca: PathBuf,
    server: PathBuf,
    client: PathBuf,
}

impl Chain {
    fn new(folder: &Folder) -> Self {
        let mut ca_params = params("ca", &[]);
        ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca_key = KeyPair::generate().expect("key");
        let ca_cert = ca_params.self_signed(&ca_key).expect("certificate");
        let ca = folder.write("ca.crt", &ca_cert.pem());
        let issuer = Issuer::new(ca_params, ca_key);
        let leaf = |name: &str| {
            let key = KeyPair::generate().expect("key");
            let cert = params(name, &["127.0.0.1"])
                .signed_by(&key, &issuer)
                .expect("certificate");
            let both = format!("{}{}", cert.pem(), key.serialize_pem());
            folder.write(&format!("{name}.pem"), &both)
        };
        let (server, client) = (leaf("server"), leaf("client"));
        Self { ca, server, client }
    }
}

#[tokio::test]
async fn an_ordinary_chain_works_and_optional_certificates_guard_unsafe_requests() {
    let folder = Folder::new();
    let Chain { ca, server, client } = Chain::new(&folder);
    let both = |path: &PathBuf| (path.clone(), path.clone());
    let optional = config(|c| {
        tls(c, &both(&server), Some(&ca), VerifyClient::Optional);
        if let Some(tls) = &mut c.restapi.tls {
            tls.keyfile = None;
        }
        let headers = &mut c.restapi.https_extra_headers;
        headers.insert("Strict".into(), "yes".into());
    });
    let server = Server::start(optional, RECORDS, leader).await;
    let anonymous = || trusting(&ca);
    let known = presenting(&both(&client), trusting(&ca));
    let a_folder = ClientTls {
        trust: Trust::Ca(folder.0.path().to_owned()),
        ..ClientTls::default()
    };
    let foreign = presenting(&self_signed(&folder, "foreign", |_| ()), anonymous());
    for (who, tls, method, path, expected) in [
        (
            "anybody reads",
            anonymous(),
            Method::GET,
            "/primary",
            Some(200),
        ),
        (
            "only the known change",
            anonymous(),
            Method::POST,
            "/sigterm",
            Some(403),
        ),
        ("a known client", known, Method::POST, "/sigterm", Some(202)),
        (
            "CAs in a folder",
            a_folder,
            Method::GET,
            "/primary",
            Some(200),
        ),
        ("a foreign client", foreign, Method::GET, "/primary", None),
        (
            "an unknown CA",
            ClientTls::default(),
            Method::GET,
            "/primary",
            None,
        ),
    ] {
        let answer = ask(&server, "127.0.0.1", method, path, tls).await;
        assert_eq!(answer.ok(), expected, "{who}");
    }
}

#[tokio::test]
async fn a_new_certificate_is_used_after_a_reload_and_a_broken_one_is_not() {
    let folder = Folder::new();
    let first = self_signed(&folder, "server", |_| ());
    let first_ca = folder.write(
        "first.crt",
        &std::fs::read_to_string(&first.0).expect("text"),
    );
    let plain = config(|c| tls(c, &first, None, VerifyClient::None));
    let server = Server::start(plain.clone(), RECORDS, leader).await;
    assert_eq!(
        ask(
            &server,
            "127.0.0.1",
            Method::GET,
            "/primary",
            trusting(&first_ca)
        )
        .await
        .expect("answer"),
        200
    );

    folder.write("server.crt", "no certificate");
    server
        .config
        .send_replace(Arc::new(AgentConfig::clone(&plain)));
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(
        ask(
            &server,
            "127.0.0.1",
            Method::GET,
            "/primary",
            trusting(&first_ca)
        )
        .await
        .expect("answer"),
        200
    );

    let second = self_signed(&folder, "server", |_| ());
    server.config.send_replace(plain);
    assert_eq!(asked_until_answered(&server, &second.0).await, Ok(200));
}

/// Asks until there is an answer, because the server reads new files only now and then.
async fn asked_until_answered(server: &Server, ca: &std::path::Path) -> Result<u16, String> {
    let mut result = Err(String::new());
    for _ in 0..150 {
        let answer = ask(server, "127.0.0.1", Method::GET, "/primary", trusting(ca)).await;
        result = answer.map_err(|err| err.to_string());
        if result.is_ok() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    result
}

#[tokio::test]
async fn a_renewed_certificate_is_used_without_a_reload() {
    let folder = Folder::new();
    let first = self_signed(&folder, "server", |_| ());
    let first_ca = folder.write(
        "first.crt",
        &std::fs::read_to_string(&first.0).expect("text"),
    );
    let plain = config(|c| tls(c, &first, None, VerifyClient::None));
    let server = Server::start(plain, RECORDS, leader).await;
    assert_eq!(asked_until_answered(&server, &first_ca).await, Ok(200));
    let second = self_signed(&folder, "server", |_| ());
    assert_eq!(asked_until_answered(&server, &second.0).await, Ok(200));
}

/// The certificate is replaced before the task that watches the TLS files has run for the first time.
#[tokio::test]
async fn a_certificate_that_is_renewed_during_the_start_is_used() {
    let folder = Folder::new();
    let first = self_signed(&folder, "server", |_| ());
    let plain = config(|c| tls(c, &first, None, VerifyClient::None));
    let server = Server::start(plain, RECORDS, leader).await;
    let second = self_signed(&folder, "server", |_| ());
    assert_eq!(asked_until_answered(&server, &second.0).await, Ok(200));
}

#[tokio::test]
async fn an_encrypted_key_is_read_with_its_password() {
    let folder = Folder::new();
    let (cert, key) = self_signed(&folder, "plain", |_| ());
    let encrypted = folder.0.path().join("encrypted.key");
    let made = std::process::Command::new("openssl")
        .args(["pkcs8", "-topk8", "-passout", "pass:secret", "-in"])
        .arg(&key)
        .arg("-out")
        .arg(&encrypted)
        .status()
        .expect("openssl runs");
    assert!(made.success());
    let tls = |password: &str| ServerTls {
        certfile: cert.clone(),
        keyfile: Some(encrypted.clone()),
        keyfile_password: Some(garden_config::secret::Secret::new(password)),
        cafile: None,
        ciphers: None,
        verify_client: VerifyClient::None,
    };
    assert!(garden_client::tls::server_config(&tls("secret")).is_ok());
    let wrong = garden_client::tls::server_config(&tls("wrong")).expect_err("wrong password");
    assert!(
        wrong.to_string().starts_with("decrypt private key"),
        "{wrong}"
    );
}

#[tokio::test]
async fn the_metrics_have_the_expiry_of_the_certificate_only_with_tls() {
    const SERIES: &str = "patroni_restapi_certificate_expiry{";
    let folder = Folder::new();
    let cert = self_signed(&folder, "one", |it| {
        it.not_after = date_time_ymd(2100, 1, 1)
    });
    let secure = config(|c| tls(c, &cert, None, VerifyClient::None));
    for (scheme, config, end) in [
        ("https", secure, Some("4102444800")),
        ("http", config(|_| ()), None),
    ] {
        let server = Server::start(config, RECORDS, leader).await;
        let options = HttpOptions {
            authentication: None,
            tls: trusting(&cert.0),
        };
        let client = HttpClient::new(&options).expect("client");
        let url = format!("{scheme}://127.0.0.1:{}/metrics", server.address.port());
        let page = client
            .request(Method::GET, &url, None, LIMIT)
            .await
            .expect("a page")
            .text();
        let line = page.lines().find(|line| line.starts_with(SERIES));
        assert_eq!(line.and_then(|line| line.rsplit(' ').next()), end);
    }
}
