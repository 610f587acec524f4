//! An S3 server that can fail: SeaweedFS, behind an HAProxy that terminates TLS.

use crate::process::{self, Launch, Process};
use crate::steps::BOOTSTRAP_LIMIT;
use crate::{Cluster, wait};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const BUCKET: &str = "/buckets/backups";
const REQUEST_LIMIT: Duration = Duration::from_secs(20);

/// SeaweedFS's servers, each of which has two ports. The proxy's port follows theirs.
const SERVERS: [&str; 4] = ["master", "volume", "filer", "s3"];

/// How requests fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Status 403, as for expired keys, which no pgBackRest repeats.
    Forbidden,
    /// Status 503, which pgBackRest repeats for minutes.
    Unavailable,
    /// No response, also after the failure has ended.
    Silence,
}

/// The running servers.
#[derive(Debug)]
pub struct S3 {
    dir: PathBuf,
    first_port: u16,
    processes: Vec<Process>,
}

impl S3 {
    /// Starts the program that `GARDEN_SEAWEEDFS` names, with its files in the cluster's directory.
    ///
    /// # Errors
    /// When the variable is not set, or a server does not start.
    pub async fn start(cluster: &Cluster) -> Result<Self> {
        let weed = std::env::var_os("GARDEN_SEAWEEDFS")
            .context("set GARDEN_SEAWEEDFS to the program weed")?;
        let mut s3 = Self {
            dir: cluster.dir().join("s3"),
            // SeaweedFS names its sockets in `/tmp` after its ports, and tests share that directory.
            first_port: 10_000 + 10 * fastrand::u16(..900),
            processes: Vec::new(),
        };
        s3.write_files()?;
        s3.spawn(Path::new(&weed), &s3.weed_arguments(), "weed.log")?;
        s3.spawn(&cluster.binaries().haproxy, "-db -f proxy.cfg", "proxy.log")?;
        wait::until("the bucket", BOOTSTRAP_LIMIT, || async {
            let ready = || {
                TcpStream::connect(("127.0.0.1", s3.first_port + 6))?;
                s3.admin("show map faults")?;
                s3.filer("POST", "/")
            };
            ready().map_err(|error| format!("{error:#}"))
        })
        .await?;
        Ok(s3)
    }

    /// The section `garden.backup` for this server.
    pub fn settings(&self) -> Value {
        json!({
            "repository": "s3://backups/garden",
            "s3": {
                "endpoint": format!("127.0.0.1:{}", self.first_port + 8),
                "region": "test", "uri_style": "path", "ca_file": self.dir.join("s3.crt"),
                "key": "anybody", "secret": "anything",
            },
        })
    }

    /// Makes the requests fail whose URL contains `part`. `/` selects all.
    ///
    /// # Errors
    /// When the proxy does not respond.
    pub fn fail(&self, part: &str, failure: Failure) -> Result<()> {
        let command = format!("clear map hits; add map faults {part} {failure:?}");
        let said = self.admin(&command)?;
        ensure!(said.trim().is_empty(), "{command}: {said}");
        Ok(())
    }

    /// Waits until a request has met the last failure.
    ///
    /// # Errors
    /// When none does.
    pub async fn has_failed(&self) -> Result<()> {
        wait::until("a failed request", BOOTSTRAP_LIMIT, || async {
            let hits = self.admin("show map hits").map_err(|e| e.to_string())?;
            hits.contains("hit yes").then_some(()).ok_or(hits)
        })
        .await
    }

    /// Ends all failures.
    ///
    /// # Errors
    /// When the proxy does not respond.
    pub fn heal(&self) -> Result<()> {
        self.admin("clear map faults").map(drop)
    }

    /// Moves the object in the directory `dir` whose name begins with `name` out of the repository. Returns its path.
    ///
    /// # Errors
    /// When there is none.
    pub fn hide(&self, dir: &str, name: &str) -> Result<String> {
        let page = self.filer("GET", &format!("{dir}/?limit=10000"))?;
        let (_, rest) = page
            .split_once(&format!("{dir}/{name}"))
            .with_context(|| format!("{dir} has no {name}"))?;
        let path = format!("{dir}/{name}{}", rest.split('"').next().unwrap_or_default());
        self.filer("POST", &format!("/hidden?mv.from={BUCKET}{path}"))?;
        Ok(path)
    }

    /// Undoes [`Self::hide`].
    ///
    /// # Errors
    /// When nothing is hidden.
    pub fn put_back(&self, path: &str) -> Result<()> {
        let moved = format!("{path}?mv.from={BUCKET}/hidden");
        self.filer("POST", &moved).map(drop)
    }

    /// Uses curl, because the harness's client waits for the server to close the connection.
    fn filer(&self, method: &str, path: &str) -> Result<String> {
        let url = format!("http://127.0.0.1:{}{BUCKET}{path}", self.first_port + 4);
        let mut curl = Command::new("curl");
        curl.args(["-fsS", "--noproxy", "*", "-m", "20", "-X", method, &url]);
        Ok(String::from_utf8_lossy(&process::tool(curl, "")?).into_owned())
    }

    fn admin(&self, command: &str) -> Result<String> {
        let (mut socket, mut said) = (UnixStream::connect(self.dir.join("admin"))?, String::new());
        socket.set_read_timeout(Some(REQUEST_LIMIT))?;
        socket.write_all(format!("{command}\n").as_bytes())?;
        socket.read_to_string(&mut said)?;
        Ok(said)
    }

    fn weed_arguments(&self) -> String {
        let mut words = String::from(
            "server -dir=data -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.volumeSizeLimitMB=200 -volume.max=50 \
             -master.telemetry=false -s3 -s3.config=s3.json -s3.port.iceberg=0",
        );
        for (server, port) in SERVERS.iter().zip((self.first_port..).step_by(2)) {
            words += &format!(" -{server}.port={port} -{server}.port.grpc={}", port + 1);
        }
        words
    }

    fn spawn(&mut self, program: &Path, arguments: &str, log: &str) -> Result<()> {
        let process = Process::spawn(&Launch {
            program,
            args: arguments.split_whitespace().map(Into::into).collect(),
            env: BTreeMap::new(),
            cwd: &self.dir,
            log: &self.dir.join(log),
            user: None,
            network: None,
        })?;
        self.processes.push(process);
        Ok(())
    }

    fn write_files(&self) -> Result<()> {
        std::fs::create_dir_all(self.dir.join("data"))?;
        let identities = json!({"identities": [{
            "name": "test",
            "credentials": [{"accessKey": "anybody", "secretKey": "anything"}],
            "actions": ["Admin", "Read", "List", "Write"],
        }]});
        let (s3, port) = (self.first_port + 6, self.first_port + 8);
        let proxy = format!(
            "global\n stats socket unix@admin level admin\n maxconn 200\n\
             defaults\n mode http\n timeout connect 5s\n timeout client 1h\n timeout server 60s\n timeout tarpit 1h\n\
             listen s3\n bind 127.0.0.1:{port} ssl crt s3.crt\n server weed 127.0.0.1:{s3}\n\
             http-request set-var(txn.fault) url,map_sub(faults)\n\
             http-request set-var(txn.hit) str(hit),map(hits)\n\
             http-request set-map(hits) hit yes if {{ var(txn.fault) -m found }}\n\
             http-request return status 403 if {{ var(txn.fault) -m str Forbidden }}\n\
             http-request return status 503 if {{ var(txn.fault) -m str Unavailable }}\n\
             http-request tarpit if {{ var(txn.fault) -m str Silence }}\n"
        );
        std::fs::write(self.dir.join("s3.json"), identities.to_string())?;
        for (name, text) in [("proxy.cfg", proxy.as_str()), ("faults", ""), ("hits", "")] {
            std::fs::write(self.dir.join(name), text)?;
        }
        // Older releases of pgBackRest compare an address with the DNS names.
        let arguments = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=127.0.0.1 \
            -addext subjectAltName=DNS:127.0.0.1,IP:127.0.0.1 -keyout s3.crt.key -out s3.crt";
        let mut openssl = Command::new("openssl");
        openssl.args(arguments.split_whitespace());
        openssl.current_dir(&self.dir);
        process::tool(openssl, "").map(drop)
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.processes.clear();
        for (server, port) in SERVERS.iter().zip((self.first_port..).step_by(2)) {
            for name in [format!("{port}"), format!("grpc-{}", port + 1)] {
                // Not every server has both sockets.
                let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{server}-{name}.sock"));
            }
        }
    }
}
