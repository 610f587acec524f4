//! Nobody gets in by default: not through the REST API, not through `trust`, and not with a secret that we have shown.

mod long;
mod quick;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use chaos_tests::template::SCOPE;
use chaos_tests::{Builder, Cluster, Member, etcd_api, process};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const LIMIT: Duration = Duration::from_secs(60);

/// Sends a request without credentials from an address of this network namespace.
async fn ask(from: &str, member: &Member, line: &str, body: &str) -> Result<(u16, String)> {
    let socket = tokio::net::TcpSocket::new_v4()?;
    socket.bind(format!("{from}:0").parse()?)?;
    let to = format!("127.0.0.1:{}", member.rest_port);
    let mut stream = socket.connect(to.parse()?).await?;
    let length = body.len();
    let request = format!("{line} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    // The server does not read a refused body, so a reset may follow the response.
    let _ = tokio::time::timeout(LIMIT, stream.read_to_end(&mut response)).await?;
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").context("a response")?;
    let code = head.split(' ').nth(1).context("a status")?.parse()?;
    Ok((code, body.to_owned()))
}

/// Writes a key as another program would, without any check.
async fn put(cluster: &Cluster, key: &str, value: &str) -> Result<()> {
    let key = BASE64.encode(format!("/service/{SCOPE}/{key}"));
    let body = json!({"key": key, "value": BASE64.encode(value)});
    let port = cluster.etcds().first().context("an etcd")?.client_port;
    etcd_api::call(&[port], "/v3/kv/put", &body).await.map(drop)
}

/// Runs `garden-agent`, and returns whether it has succeeded, and its output.
fn agent(cluster: &Cluster, args: &[&str]) -> Result<(bool, String)> {
    let log = cluster.dir().join(format!("agent{}.txt", args.len()));
    let _ = std::fs::remove_file(&log);
    let launch = process::Launch {
        program: &cluster.binaries().agent,
        args: args.iter().map(Into::into).collect(),
        env: Default::default(),
        cwd: cluster.dir(),
        log: &log,
        user: None,
        network: None,
    };
    let (status, output) = process::run(&launch, LIMIT)?;
    Ok((status.success(), output))
}

/// One member whose file has no access rules, with these changes. Only etcd is started.
async fn without_rules(change: impl FnOnce(&Cluster, &mut Value)) -> Result<Cluster> {
    let builder = Builder::from_environment()?.quick().members(1).etcds(1);
    let cluster = builder.prepare()?;
    let file = &cluster.member(0)?.config;
    let mut node: Value = serde_norway::from_str(&std::fs::read_to_string(file)?)?;
    let section = node["postgresql"].as_object_mut().context("a section")?;
    section.remove("pg_hba");
    change(&cluster, &mut node);
    std::fs::write(file, serde_norway::to_string(&node)?)?;
    cluster.start_etcd().await?;
    Ok(cluster)
}

fn ensure_no_trust(rules: &str) -> Result<()> {
    let mut rules = rules
        .lines()
        .filter(|line| !line.starts_with('#'))
        .peekable();
    ensure!(rules.peek().is_some(), "there are no rules");
    let trusting: Vec<&str> = rules.filter(|line| line.contains("trust")).collect();
    ensure!(trusting.is_empty(), "{trusting:?}");
    Ok(())
}

/// Starts the member, and checks that it leads and trusts nobody.
async fn leads_without_trust(cluster: &Cluster) -> Result<()> {
    let member = cluster.member(0)?;
    member.start()?;
    member.check_until("/primary", 200).await?;
    ensure_no_trust(&std::fs::read_to_string(
        member.data_dir().join("pg_hba.conf"),
    )?)
}
