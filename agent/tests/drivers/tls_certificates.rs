//! Certificates of all kinds that people use, made with `openssl`. We accept exactly those that OpenSSL accepts, and
//! our servers and clients work together with those of OpenSSL.

use crate::pki::{Pki, text};
use garden_client::tls::{ClientTls, Trust, client_config, server_config};
use garden_config::secret::Secret;
use garden_config::{CertificateCheck, EtcdConfig, ServerTls, VerifyClient};
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::ServerName;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

const LIMIT: Duration = Duration::from_secs(10);

fn serving(pki: &Pki, name: &str, clients: Option<&str>) -> ServerTls {
    ServerTls {
        certfile: pki.certificate(name),
        keyfile: Some(pki.key(name)),
        keyfile_password: None,
        cafile: clients.map(|ca| pki.certificate(ca)),
        ciphers: None,
        verify_client: match clients {
            Some(_) => VerifyClient::Required,
            None => VerifyClient::None,
        },
    }
}

fn trusting(pki: &Pki, ca: &str, any_host_name: bool) -> ClientTls {
    ClientTls {
        trust: Trust::Ca(pki.certificate(ca)),
        any_host_name,
        ..ClientTls::default()
    }
}

/// A handshake in memory. Then each side sends a byte, because a client notices only then that its certificate was
/// refused.
async fn shake(client: Arc<ClientConfig>, server: Arc<ServerConfig>, host: &str) -> bool {
    let (near, far) = tokio::io::duplex(1 << 16);
    let name = ServerName::try_from(host.to_owned()).expect("a host");
    let asking = async {
        let mut stream = TlsConnector::from(client).connect(name, near).await.ok()?;
        stream.write_all(b"?").await.ok()?;
        stream.read_u8().await.ok()
    };
    let answering = async {
        let mut stream = TlsAcceptor::from(server).accept(far).await.ok()?;
        stream.read_u8().await.ok()?;
        stream.write_all(b"!").await.ok()?;
        stream.flush().await.ok()
    };
    let both = tokio::time::timeout(LIMIT, async { tokio::join!(asking, answering) });
    both.await.expect("no hang").0.is_some()
}

/// The extension that names the host. Test certificates without it name the host only in their subject.
const ALTERNATIVE: &str = "subjectAltName=DNS:localhost";

/// Name, common name, issuer, and extensions. Without extensions a certificate has version 1.
const ISSUED: [(&str, &str, &str, &[&str]); 17] = [
    ("ordinary", "x", "ca", &[ALTERNATIVE]),
    ("version1", "localhost", "ca", &[]),
    (
        "common-name",
        "localhost",
        "ca",
        &["basicConstraints=CA:FALSE"],
    ),
    (
        "address",
        "localhost",
        "ca",
        &["subjectAltName=IP:127.0.0.1"],
    ),
    (
        "other-host",
        "localhost",
        "ca",
        &["subjectAltName=DNS:other"],
    ),
    (
        "authority",
        "localhost",
        "ca",
        &["basicConstraints=CA:TRUE"],
    ),
    (
        "signs-only",
        "localhost",
        "ca",
        &["basicConstraints=CA:TRUE", "keyUsage=keyCertSign"],
    ),
    (
        "for-clients",
        "localhost",
        "ca",
        &["extendedKeyUsage=clientAuth"],
    ),
    (
        "for-servers",
        "localhost",
        "ca",
        &["extendedKeyUsage=serverAuth"],
    ),
    (
        "demanding",
        "localhost",
        "ca",
        &["1.2.3.4=critical,ASN1:UTF8String:x"],
    ),
    ("below1", "localhost", "ca1", &[]),
    ("by521", "localhost", "ca521", &[ALTERNATIVE]),
    (
        "between",
        "between",
        "ca",
        &["basicConstraints=CA:TRUE,pathlen:0"],
    ),
    ("below-between", "localhost", "between", &[]),
    (
        "no-authority",
        "no-authority",
        "ca",
        &["basicConstraints=CA:FALSE"],
    ),
    ("below-nobody", "localhost", "no-authority", &[]),
    ("below-version1", "localhost", "version1", &[]),
];

/// Certificates of all kinds for `localhost`.
fn certificates(name: &str) -> Pki {
    let pki = Pki::new(name);
    pki.self_signed("ca", "ca", "P-256", &[]);
    pki.self_signed("ca521", "ca521", "P-521", &[]);
    pki.issue("ca1", "ca1", "P-256", "ca1", &[]);
    pki.self_signed("self", "localhost", "P-256", &[]);
    pki.issue("self1", "localhost", "P-256", "self1", &[]);
    for (name, host, issuer, extensions) in ISSUED {
        pki.issue(name, host, "P-256", issuer, extensions);
    }
    pki.issue("p521", "localhost", "P-521", "ca", &[ALTERNATIVE]);
    for (name, between) in [
        ("below-between", "between"),
        ("below-nobody", "no-authority"),
        ("below-version1", "version1"),
    ] {
        pki.chain(&format!("{name}-chain"), &[name, between]);
        std::fs::copy(pki.key(name), pki.key(&format!("{name}-chain"))).expect("copy");
    }
    pki
}

/// A certificate, and the CA that the other side trusts.
const CASES: [(&str, &str); 21] = [
    ("ordinary", "ca"),
    ("ordinary", "ca521"),
    ("version1", "ca"),
    ("version1", "ca1"),
    ("common-name", "ca"),
    ("address", "ca"),
    ("other-host", "ca"),
    ("authority", "ca"),
    ("signs-only", "ca"),
    ("for-clients", "ca"),
    ("for-servers", "ca"),
    ("demanding", "ca"),
    ("below1", "ca1"),
    ("by521", "ca521"),
    ("p521", "ca"),
    ("self", "self"),
    ("self", "ca"),
    ("self1", "self1"),
    ("below-between-chain", "ca"),
    ("below-nobody-chain", "ca"),
    ("below-version1-chain", "ca"),
];

#[tokio::test]
async fn exactly_the_certificates_that_openssl_accepts_are_accepted() {
    let pki = certificates("table");
    let any = client_config(&ClientTls {
        trust: Trust::Anybody,
        ..ClientTls::default()
    });
    let any = any.expect("no files");
    let mut wrong = Vec::new();
    let mut accepted = 0;
    for (name, ca) in CASES {
        let openssl = |more: &[&str]| {
            let (trusted, file) = (format!("{ca}.crt"), format!("{name}.crt"));
            let mut args = vec!["verify", "-CAfile", &trusted, "-untrusted", &file];
            args.extend(more);
            args.push(&file);
            pki.says(&args)
        };
        let server = server_config(&serving(&pki, name, None)).expect("a server");
        let presenting = ClientTls {
            certificate: Some((pki.certificate(name), Some(pki.key(name)))),
            ..trusting(&pki, "ca", true)
        };
        let presenting = client_config(&presenting).expect("a client");
        let asking = server_config(&serving(&pki, "ordinary", Some(ca))).expect("a server");
        let chain = client_config(&trusting(&pki, ca, true)).expect("a client");
        let full = client_config(&trusting(&pki, ca, false)).expect("a client");
        let host = ["-purpose", "sslserver", "-verify_hostname", "localhost"];
        let verdicts = [
            (
                "unverified",
                true,
                shake(any.clone(), server.clone(), "localhost").await,
            ),
            (
                "chain",
                openssl(&host[..2]),
                shake(chain, server.clone(), "localhost").await,
            ),
            (
                "host",
                openssl(&host),
                shake(full, server, "localhost").await,
            ),
            (
                "client",
                openssl(&["-purpose", "sslclient"]),
                shake(presenting, asking, "localhost").await,
            ),
        ];
        for (mode, theirs, ours) in verdicts {
            accepted += usize::from(theirs);
            if theirs != ours {
                wrong.push(format!(
                    "{name} below {ca}, {mode}: OpenSSL {theirs}, ours {ours}"
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!((30..80).contains(&accepted), "{accepted} accepted");
}

/// Listens on the first free port from `first` on. Each test has a range of its own, because a port that is then passed
/// on to another program is free for a moment.
async fn listener(first: u16) -> TcpListener {
    for port in first..first + 50 {
        if let Ok(listener) = TcpListener::bind(("127.0.0.1", port)).await {
            return listener;
        }
    }
    panic!("no port is free");
}

/// Whether `openssl s_client` trusts a server of ours.
async fn openssl_connects(pki: &Pki, ca: &str, server: Arc<ServerConfig>, version: &str) -> bool {
    let listener = listener(25_100).await;
    let address = listener.local_addr().expect("an address").to_string();
    let serve = tokio::spawn(async move {
        let (stream, _) = listener.accept().await.ok()?;
        let mut stream = TlsAcceptor::from(server).accept(stream).await.ok()?;
        stream.read_u8().await.ok()
    });
    let ca = pki.certificate(ca);
    let mut command = tokio::process::Command::new("openssl");
    command
        .args([
            "s_client",
            version,
            "-verify_return_error",
            "-connect",
            &address,
        ])
        .args(["-CAfile", text(&ca)])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let status = tokio::time::timeout(LIMIT, command.status()).await;
    serve.abort();
    status.expect("it ends").expect("run openssl").success()
}

#[tokio::test]
async fn clients_with_openssl_trust_servers_with_old_certificates_and_large_keys() {
    let pki = certificates("server");
    for (name, ca) in [
        ("ordinary", "ca"),
        ("version1", "ca"),
        ("self", "self"),
        ("p521", "ca"),
    ] {
        let server = server_config(&serving(&pki, name, None)).expect("a server");
        for version in ["-tls1_2", "-tls1_3"] {
            let connects = openssl_connects(&pki, ca, server.clone(), version).await;
            assert!(connects, "{name} {version}");
        }
    }
}

#[tokio::test]
async fn servers_with_openssl_are_trusted_with_keys_on_p521() {
    let pki = certificates("client");
    for (name, ca) in [("p521", "ca"), ("by521", "ca521")] {
        let port = {
            let listener = listener(25_150).await;
            listener.local_addr().expect("an address").port()
        };
        let mut server = Command::new("openssl")
            .args([
                "s_server",
                "-tls1_3",
                "-quiet",
                "-accept",
                &port.to_string(),
            ])
            .args([
                "-cert",
                text(&pki.certificate(name)),
                "-key",
                text(&pki.key(name)),
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("run openssl");
        let config = client_config(&trusting(&pki, ca, false)).expect("a client");
        let begin = std::time::Instant::now();
        let stream = loop {
            match TcpStream::connect(("127.0.0.1", port)).await {
                Ok(stream) => break stream,
                Err(err) => assert!(begin.elapsed() < LIMIT, "{err}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        };
        let host = ServerName::try_from("localhost").expect("a host");
        let connected = TlsConnector::from(config).connect(host, stream).await;
        let _ = server.kill();
        let _ = server.wait();
        connected.unwrap_or_else(|err| panic!("{name}: {err}"));
    }
}

#[test]
fn encrypted_keys_are_read_in_all_forms_that_openssl_writes() {
    let pki = Pki::new("encrypted");
    pki.self_signed("plain", "localhost", "P-256", &[]);
    let with = |key: &str, password: Option<&str>| {
        server_config(&ServerTls {
            keyfile: Some(pki.dir.join(key)),
            keyfile_password: password.map(Secret::new),
            ..serving(&pki, "plain", None)
        })
    };
    let pkcs8 = [
        "pkcs8",
        "-topk8",
        "-in",
        "plain.key",
        "-passout",
        "pass:hush",
        "-out",
    ];
    let forms: [(&str, &[&str]); 5] = [
        ("aes", &["-v2", "aes-256-cbc"]),
        ("3des", &["-v2", "des3"]),
        ("sha1", &["-v2", "aes-128-cbc", "-v2prf", "hmacWithSHA1"]),
        ("scrypt", &["-scrypt"]),
        ("pkcs12", &["-v1", "PBE-SHA1-3DES"]),
    ];
    for (name, more) in forms {
        let file = format!("{name}.key");
        pki.openssl(&[&pkcs8[..], &[&file], more].concat());
        assert!(with(&file, Some("hush")).is_ok(), "{name}");
    }
    pki.openssl(&[
        "ec",
        "-in",
        "plain.key",
        "-aes256",
        "-passout",
        "pass:hush",
        "-out",
        "old.key",
    ]);
    assert!(
        with("old.key", Some("hush")).is_ok(),
        "OpenSSL's own older form"
    );
    let problems = [
        (
            with("aes.key", Some("wrong")),
            "aes.key: the password is wrong",
        ),
        (with("aes.key", None), "aes.key: no password is configured"),
        (with("plain.crt", None), "plain.crt: the file contains none"),
    ];
    for (result, expected) in problems {
        let problem = result.expect_err(expected).to_string();
        assert!(problem.ends_with(expected), "{problem}");
    }
    pki.self_signed("other", "localhost", "P-256", &[]);
    let problem = with("other.key", None)
        .expect_err("another key")
        .to_string();
    assert!(
        problem.contains("is the key of another certificate"),
        "{problem}"
    );
}

#[test]
fn a_client_certificate_without_a_key_is_not_used() {
    let pki = Pki::new("tool");
    pki.self_signed("tool", "tool", "P-256", &[]);
    let ctl = garden_config::CtlConfig {
        cacert: Some(pki.certificate("tool")),
        certfile: Some(pki.certificate("tool")),
        ..Default::default()
    };
    for tls in [
        ClientTls::between_agents(&ctl),
        ClientTls::for_operator(&ctl),
    ] {
        assert_eq!(tls.certificate, None);
        assert!(client_config(&tls).is_ok());
    }
    let missing = PathBuf::from("/nowhere/ctl.crt");
    let ctl = garden_config::CtlConfig {
        certfile: Some(missing),
        ..Default::default()
    };
    let tls = ClientTls::between_agents(&ctl);
    let problem = client_config(&tls)
        .expect_err("the file is missing")
        .to_string();
    assert!(problem.contains("/nowhere/ctl.crt"), "{problem}");
}

#[tokio::test]
async fn each_check_of_etcds_certificate_can_be_switched_off() {
    use CertificateCheck::{AlternativeName, AnyName, Chain, Nothing};
    let pki = certificates("etcd-checks");
    for (name, host, accepted) in [
        ("ordinary", "localhost", [true, true, true, true]),
        ("common-name", "localhost", [true, true, true, false]),
        ("ordinary", "elsewhere", [true, true, false, false]),
        ("self", "localhost", [true, false, false, false]),
    ] {
        for (check, accepted) in [Nothing, Chain, AnyName, AlternativeName]
            .into_iter()
            .zip(accepted)
        {
            let etcd = EtcdConfig {
                cacert: Some(pki.certificate("ca")),
                check,
                ..EtcdConfig::default()
            };
            let client = client_config(&ClientTls::for_etcd(&etcd)).expect("a client");
            let server = server_config(&serving(&pki, name, None)).expect("a server");
            assert_eq!(
                shake(client, server, host).await,
                accepted,
                "{name} at {host}, {check:?}"
            );
        }
    }
}
