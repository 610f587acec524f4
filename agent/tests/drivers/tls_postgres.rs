//! Connections of the agent to a PostgreSQL with TLS. With each certificate and each `sslmode`, they succeed exactly
//! when libpq's do.

use crate::pki::{Pki, text};
use garden_client::postgres;
use garden_config::Credentials;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use support::programs::{initdb, postgres_program};

const LIMIT: Duration = Duration::from_secs(20);
const PORT: u16 = 25_210;

/// A server that accepts everybody without a password, but only with TLS.
struct Server {
    data: PathBuf,
}

impl Server {
    fn start(pki: &Pki) -> Self {
        let server = Self {
            data: pki.dir.join("data"),
        };
        let data = text(&server.data).to_owned();
        initdb(&server.data, &["-U", "postgres", "-A", "trust"]);
        std::fs::write(
            server.data.join("pg_hba.conf"),
            "hostssl all all 127.0.0.1/32 trust\n",
        )
        .expect("write");
        let options = format!(
            "-p {PORT} -h 127.0.0.1 -k {} -c ssl=on -c ssl_cert_file={dir}/now.crt -c ssl_key_file={dir}/now.key",
            pki.dir.display(),
            dir = pki.dir.display()
        );
        let log = server.data.join("log");
        run(
            "pg_ctl",
            &["-D", &data, "-w", "-l", text(&log), "-o", &options, "start"],
        );
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        run(
            "pg_ctl",
            &["-D", text(&self.data), "-m", "immediate", "stop"],
        );
    }
}

fn run(name: &str, args: &[&str]) {
    let mut command = Command::new(postgres_program(name));
    command
        .args(args)
        .stdin(Stdio::null())
        .stdout(Stdio::null());
    assert!(
        command.status().expect("run it").success(),
        "{name} {args:?}"
    );
}

fn libpq(conninfo: &str) -> bool {
    let mut command = Command::new(postgres_program("psql"));
    command
        .args(["-Xc", "SELECT 1", conninfo])
        .env("HOME", "/nowhere");
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command.status().expect("run psql").success()
}

async fn ours(host: &str, options: &BTreeMap<String, String>) -> bool {
    let credentials = Credentials {
        username: Some("postgres".into()),
        password: None,
        options: options.clone(),
    };
    postgres::direct(&[host.to_owned()], PORT, "postgres", &credentials)
        .await
        .is_ok()
}

/// Changes the server's certificate, and waits until the server uses it.
fn present(pki: &Pki, server: &Server, name: &str) {
    std::fs::copy(pki.certificate(name), pki.certificate("now")).expect("copy");
    std::fs::copy(pki.key(name), pki.key("now")).expect("copy");
    run("pg_ctl", &["-D", text(&server.data), "reload"]);
    let begin = Instant::now();
    let shown = || {
        let address = format!("127.0.0.1:{PORT}");
        let args = ["s_client", "-starttls", "postgres", "-connect", &address];
        let output = Command::new("openssl")
            .args(args)
            .stdin(Stdio::null())
            .output();
        let output = String::from_utf8_lossy(&output.expect("run openssl").stdout).into_owned();
        let wanted = std::fs::read_to_string(pki.certificate(name)).expect("read");
        // Of a chain, only the first certificate is shown.
        output.contains(wanted.split("-----END").next().unwrap_or_default())
    };
    while !shown() {
        assert!(
            begin.elapsed() < LIMIT,
            "the server does not present {name}"
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn connections_succeed_exactly_when_those_of_libpq_do() {
    if crate::again::done_as_postgres() {
        return;
    }
    let pki = Pki::new("postgres");
    pki.self_signed("ca", "ca", "P-256", &[]);
    // Made as PostgreSQL's manual shows it, with a CA and without one.
    pki.issue("manual", "localhost", "P-256", "ca", &[]);
    pki.self_signed("self", "localhost", "P-256", &[]);
    pki.issue(
        "address",
        "127.0.0.1",
        "P-256",
        "ca",
        &["basicConstraints=CA:FALSE"],
    );
    pki.issue(
        "p521",
        "x",
        "P-521",
        "ca",
        &["subjectAltName=DNS:localhost,DNS:127.0.0.1"],
    );
    pki.issue(
        "elsewhere",
        "localhost",
        "P-256",
        "ca",
        &["subjectAltName=DNS:elsewhere"],
    );
    std::fs::copy(pki.certificate("self"), pki.certificate("now")).expect("copy");
    std::fs::copy(pki.key("self"), pki.key("now")).expect("copy");
    let server = Server::start(&pki);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut wrong = Vec::new();
    for name in ["manual", "self", "address", "p521", "elsewhere"] {
        present(&pki, &server, name);
        for (mode, root) in [
            ("require", None),
            ("require", Some("ca")),
            ("verify-ca", Some("ca")),
            ("verify-ca", Some("self")),
            ("verify-full", Some("ca")),
            ("verify-full", Some("self")),
        ] {
            for host in ["localhost", "127.0.0.1"] {
                let mut options = BTreeMap::from([(String::from("sslmode"), mode.to_owned())]);
                if let Some(root) = root {
                    let path = text(&pki.certificate(root)).to_owned();
                    options.insert(String::from("sslrootcert"), path);
                }
                let words: Vec<String> = options.iter().map(|(k, v)| format!("{k}={v}")).collect();
                let conninfo = format!("host={host} port={PORT} user=postgres dbname=postgres");
                let theirs = libpq(&format!("{conninfo} {}", words.join(" ")));
                let ours = runtime.block_on(ours(host, &options));
                if theirs != ours {
                    wrong.push(format!(
                        "{name}, {mode}, {root:?}, {host}: libpq {theirs}, ours {ours}"
                    ));
                }
            }
        }
    }
    drop(server);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Runs `openssl ca -gencrl` to write `NAME.crl`, in which `issuer` revokes these certificates.
fn revocation_list(pki: &Pki, name: &str, issuer: &str, revoked: &[&str], more: &[&str]) {
    let settings = format!(
        "[ca]\ndefault_ca=a\n[a]\ndatabase={name}.db\ndefault_md=sha256\ndefault_crl_days=9\n\
         certificate={issuer}.crt\nprivate_key={issuer}.key\n[v2]\nauthorityKeyIdentifier=keyid\n"
    );
    std::fs::write(pki.dir.join("ca.cnf"), settings).expect("write");
    std::fs::write(pki.dir.join(format!("{name}.db")), "").expect("write");
    for certificate in revoked {
        let file = format!("{certificate}.crt");
        pki.openssl(&["ca", "-config", "ca.cnf", "-revoke", &file]);
    }
    let file = format!("{name}.crl");
    pki.openssl(&[&["ca", "-config", "ca.cnf", "-gencrl", "-out", &file], more].concat());
}

/// Creates the revocation lists for the next test, each as a file and as a directory.
fn revocation_lists(pki: &Pki) {
    let past = [
        "-crl_lastupdate",
        "200101000000Z",
        "-crl_nextupdate",
        "200201000000Z",
    ];
    revocation_list(pki, "empty", "ca", &[], &[]);
    revocation_list(pki, "leaves", "ca", &["manual", "modern"], &[]);
    revocation_list(pki, "version2", "ca", &["modern"], &["-crlexts", "v2"]);
    revocation_list(pki, "expired", "ca", &[], &past);
    revocation_list(pki, "forged", "impostor", &[], &[]);
    revocation_list(pki, "own", "middle", &[], &[]);
    revocation_list(pki, "authority", "ca", &["middle"], &[]);
    let path = |name: &str| pki.dir.join(format!("{name}.crl"));
    let read = |name: &str| std::fs::read_to_string(path(name)).expect("read");
    std::fs::write(path("both"), read("empty") + &read("own")).expect("write");
    std::fs::write(path("authority"), read("authority") + &read("own")).expect("write");
    for name in ["empty", "leaves"] {
        std::fs::create_dir(pki.dir.join(name)).expect("create a directory");
        std::fs::copy(path(name), pki.dir.join(name).join("a.crl")).expect("copy");
        pki.openssl(&["rehash", name]);
    }
}

/// The server's certificate, the setting and its value, and whether the connection succeeds.
const REVOCATIONS: &[(&str, &str, &str, bool)] = &[
    ("manual", "sslcrl", "empty.crl", true),
    ("manual", "sslcrl", "leaves.crl", false),
    ("manual", "sslcrl", "version2.crl", true),
    ("manual", "sslcrl", "missing.crl", true),
    ("modern", "sslcrl", "version2.crl", false),
    ("modern", "sslcrl", "expired.crl", false),
    ("modern", "sslcrl", "forged.crl", false),
    ("modern", "sslcrldir", "empty", true),
    ("modern", "sslcrldir", "leaves", false),
    ("modern", "sslcrldir", "missing", false),
    ("deep", "sslcrl", "both.crl", true),
    ("deep", "sslcrl", "own.crl", false),
    ("deep", "sslcrl", "empty.crl", false),
    ("deep", "sslcrl", "authority.crl", false),
];

#[test]
fn revoked_certificates_are_refused_as_by_libpq() {
    if crate::again::done_as_postgres() {
        return;
    }
    let pki = Pki::new("revoked");
    pki.self_signed("ca", "ca", "P-256", &[]);
    pki.self_signed("impostor", "ca", "P-256", &[]);
    pki.issue("manual", "localhost", "P-256", "ca", &[]);
    pki.issue(
        "modern",
        "x",
        "P-256",
        "ca",
        &["subjectAltName=DNS:localhost"],
    );
    pki.issue(
        "middle",
        "middle",
        "P-256",
        "ca",
        &["basicConstraints=CA:TRUE"],
    );
    pki.issue(
        "deep",
        "y",
        "P-256",
        "middle",
        &["subjectAltName=DNS:localhost"],
    );
    pki.chain("deep", &["deep", "middle"]);
    revocation_lists(&pki);
    std::fs::copy(pki.certificate("manual"), pki.certificate("now")).expect("copy");
    std::fs::copy(pki.key("manual"), pki.key("now")).expect("copy");
    let server = Server::start(&pki);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let file = |name: &str| text(&pki.dir.join(name)).to_owned();
    let mut wrong = Vec::new();
    for &(name, key, list, accepted) in REVOCATIONS {
        present(&pki, &server, name);
        for mode in ["require", "verify-full"] {
            let options = [
                ("sslmode", mode.to_owned()),
                ("sslrootcert", file("ca.crt")),
                (key, file(list)),
            ];
            let words = options
                .each_ref()
                .map(|(k, v)| format!("{k}={v}"))
                .join(" ");
            let theirs = libpq(&format!("host=localhost port={PORT} user=postgres {words}"));
            let options = BTreeMap::from(options.map(|(k, v)| (k.to_owned(), v)));
            let ours = runtime.block_on(ours("localhost", &options));
            if (theirs, ours) != (accepted, accepted) {
                wrong.push(format!(
                    "{name}, {mode}, {list}: libpq {theirs}, ours {ours}"
                ));
            }
        }
    }
    drop(server);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
