//! One etcd for each cluster, with the protocol and the users that the file needs.

use super::adapt::{self, Leaf};
use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use chaos_tests::Binaries;
use chaos_tests::ports::{self, Ports};
use chaos_tests::process::{Launch, Process};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(5);
const START_LIMIT: Duration = Duration::from_secs(30);

const PAUSE: Duration = Duration::from_millis(100);

pub struct Etcd {
    /// The port for this test, without TLS.
    port: u16,
    /// The address for the members.
    pub address: String,
    token: Option<String>,
    prefix: String,
    _process: Process,
}

impl Etcd {
    /// Starts etcd, with certificates from `tls` if the file uses TLS.
    pub fn start(leaves: &[Leaf], dir: &Path, which: usize, tls: &Path) -> Result<Self> {
        let which = u16::try_from(which)?;
        let all = Ports::block(super::PORTS);
        let (host, plain) = (ports::host(all.etcd), all.etcd + which);
        let is_secure = adapt::at(leaves, "etcd3.protocol") == Some("https");
        let address = format!("{host}:{}", if is_secure { plain + 4 } else { plain });
        let scheme = if is_secure { "https" } else { "http" };
        let peer = format!("http://{host}:{}", all.etcd_peer + which);
        let mut args = vec![
            format!("--data-dir={}", dir.join("etcd").display()),
            format!("--listen-client-urls=http://{host}:{plain}"),
            format!("--advertise-client-urls={scheme}://{address}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster=default={peer}"),
        ];
        if is_secure {
            args[1].push_str(&format!(",https://{address}"));
            args.extend(certificates(leaves, tls));
        }
        let launch = Launch {
            program: &Binaries::find()?.etcd,
            args: args.into_iter().map(Into::into).collect(),
            env: BTreeMap::new(),
            cwd: dir,
            log: &dir.join("etcd.log"),
            user: None,
            network: None,
        };
        let process = Process::spawn(&launch)?;
        let scope = adapt::at(leaves, "scope").context("a scope")?;
        let namespace = adapt::at(leaves, "namespace").unwrap_or("service");
        let mut etcd = Self {
            port: plain,
            address,
            token: None,
            prefix: format!("/{}/{scope}/", namespace.trim_matches('/')),
            _process: process,
        };
        etcd.wait()?;
        let account = |what: &str| adapt::at(leaves, &format!("etcd3.{what}"));
        if let (Some(name), Some(password)) = (account("username"), account("password")) {
            etcd.accounts(name, password)?;
        }
        Ok(etcd)
    }

    fn wait(&self) -> Result<()> {
        let from = Instant::now();
        let any = json!({"key": BASE64.encode("x")});
        while let Err(error) = self.post("kv/range", &any) {
            if from.elapsed() > START_LIMIT {
                return Err(error.context("etcd does not answer"));
            }
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    fn accounts(&mut self, name: &str, password: &str) -> Result<()> {
        self.post("auth/role/add", &json!({"name": "root"}))?;
        for (user, password) in [("root", "root-secret"), (name, password)] {
            if user != "root" || name != "root" || password != "root-secret" {
                self.post(
                    "auth/user/add",
                    &json!({"name": user, "password": password}),
                )?;
                self.post("auth/user/grant", &json!({"user": user, "role": "root"}))?;
            }
        }
        self.post("auth/enable", &json!({}))?;
        let answer = self.post(
            "auth/authenticate",
            &json!({"name": name, "password": password}),
        )?;
        self.token = answer
            .get("token")
            .and_then(Value::as_str)
            .map(str::to_owned);
        Ok(())
    }

    /// The cluster's keys without their prefix.
    pub fn keys(&self) -> Result<BTreeMap<String, String>> {
        let end = format!("{}0", self.prefix.trim_end_matches('/'));
        let range = json!({"key": BASE64.encode(&self.prefix), "range_end": BASE64.encode(end)});
        let answer = self.post("kv/range", &range)?;
        let entries = answer.get("kvs").and_then(Value::as_array);
        let text = |entry: &Value, field: &str| {
            let text = entry.get(field).and_then(Value::as_str).unwrap_or_default();
            String::from_utf8_lossy(&BASE64.decode(text).unwrap_or_default()).into_owned()
        };
        let all = entries.into_iter().flatten().map(|entry| {
            let key = text(entry, "key");
            let key = key.strip_prefix(&self.prefix).unwrap_or(&key).to_owned();
            (key, text(entry, "value"))
        });
        Ok(all.collect())
    }

    fn post(&self, what: &str, body: &Value) -> Result<Value> {
        let host = ports::host(Ports::block(super::PORTS).etcd);
        let mut stream = TcpStream::connect((host, self.port))?;
        stream.set_read_timeout(Some(LIMIT))?;
        let body = body.to_string();
        let token = self
            .token
            .as_ref()
            .map(|token| format!("Authorization: {token}\r\n"))
            .unwrap_or_default();
        write!(
            stream,
            "POST /v3/{what} HTTP/1.0\r\nHost: {host}\r\n{token}Content-Length: {}\r\n\r\n{body}",
            body.len()
        )?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let (head, body) = answer.split_once("\r\n\r\n").context("an answer of etcd")?;
        if !head.lines().next().unwrap_or_default().contains(" 200 ") {
            bail!("{what}: {body}");
        }
        serde_json::from_str(body).with_context(|| format!("{what}: {body}"))
    }
}

/// etcd's options for TLS. It demands client certificates if the file has one.
fn certificates(leaves: &[Leaf], tls: &Path) -> Vec<String> {
    let file = |flag: &str, name: &str| format!("--{flag}={}", tls.join(name).display());
    let mut args = vec![file("cert-file", "node.crt"), file("key-file", "node.key")];
    if adapt::at(leaves, "etcd3.cert").is_some() {
        args.push("--client-cert-auth".to_owned());
        args.push(file("trusted-ca-file", "ca.crt"));
    }
    args
}
