//! Thousands of idle and slow clients connect to the REST port of a real agent. Every health check must still
//! pass, and the lease must still be renewed. The test prints the times.

use anyhow::{Context, Result, ensure};
use chaos_tests::report::{median, table};
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Builder, Cluster, cluster_test, http, ports, process};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// The number of slow clients.
const CLIENTS: usize = 2000;
/// How many open files the clients and the agent need.
const FILES: u64 = 8192;
/// How many health checks are measured, with and without the slow clients.
const LOOKS: usize = 300;
const BETWEEN_LOOKS: Duration = Duration::from_millis(50);
/// An extension moves the end of the lease by more than this, and a slow response usually by less.
const EXTENDED: Duration = Duration::from_millis(400);

/// The measurements.
struct Seen {
    checks: Vec<f64>,
    renewals: Vec<f64>,
    cpu_percent: f64,
}

#[test]
fn thousands_of_slow_clients_stop_neither_health_checks_nor_renewals() {
    cluster_test("slow clients", async {
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, FILES.max(soft).min(hard), hard)?;
        let builder = Builder::from_environment()?.quick().members(1).etcds(1);
        let cluster = builder.start().await?;
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        renewing(&cluster).await?;
        let without = look(&cluster).await?;
        let mut clients = JoinSet::new();
        let port = cluster.member(0)?.rest_port;
        for index in 0..CLIENTS {
            clients.spawn(client(port, index));
        }
        // Wait until all have connected.
        let connected =
            chaos_tests::wait::until("the clients", Duration::from_secs(60), || async {
                let open = cluster
                    .member(0)
                    .map(|member| sockets(member.agent()))
                    .unwrap_or(0);
                if open >= CLIENTS * 9 / 10 {
                    Ok(open)
                } else {
                    Err(format!("{open} connections"))
                }
            });
        let open = connected.await?;
        let with = look(&cluster).await?;
        clients.abort_all();
        print(open, &without, &with);
        ensure!(!with.renewals.is_empty(), "no renewal was seen");
        let leads = cluster.member(0)?.check("/primary").await == Some(200);
        let log = cluster.member(0)?.log_since(0);
        ensure!(leads && !log.contains("demot"), "the lease was lost: {log}");
        Ok(())
    });
}

fn print(open: usize, without: &Seen, with: &Seen) {
    let head = ["", "without", "with", "difference"].map(str::to_owned);
    let row = |name: &str, of: &dyn Fn(&Seen) -> f64| {
        let (a, b) = (of(without), of(with));
        [
            name.to_owned(),
            format!("{a:.2}"),
            format!("{b:.2}"),
            format!("{:+.2}", b - a),
        ]
    };
    let rows = [
        row("health check, median ms", &|seen| {
            median(&seen.checks).unwrap_or(0.0)
        }),
        row("health check, 99th percentile ms", &|seen| {
            percentile(&seen.checks, 0.99)
        }),
        row("health check, maximum ms", &|seen| {
            percentile(&seen.checks, 1.0)
        }),
        row("between renewals, median ms", &|seen| {
            median(&seen.renewals).unwrap_or(0.0)
        }),
        row("between renewals, maximum ms", &|seen| {
            percentile(&seen.renewals, 1.0)
        }),
        row("agent, % of a core", &|seen| seen.cpu_percent),
    ];
    println!("{open} connections were open\n{}", table(&head, &rows));
}

fn percentile(values: &[f64], part: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let count = u32::try_from(sorted.len()).map_or(0.0, f64::from);
    // The result is a valid index, because `part` is at most 1.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a small index"
    )]
    let index = ((count * part).ceil() as usize).saturating_sub(1);
    sorted.get(index).copied().unwrap_or(0.0)
}

/// When the leader's lease ends.
async fn lease_end(cluster: &Cluster) -> Result<Option<Instant>> {
    let (port, asked) = (cluster.member(0)?.rest_port, Instant::now());
    let answer = http::get(port, "/patroni", Duration::from_secs(5)).await?;
    let is_lease = |(name, _): &&(String, String)| name.eq_ignore_ascii_case("garden-lease-ms");
    let left = answer.headers.iter().find(is_lease);
    Ok(left.and_then(|(_, ms)| Some(asked + Duration::from_millis(ms.parse().ok()?))))
}

async fn renewing(cluster: &Cluster) -> Result<()> {
    chaos_tests::wait::until("the lease record", Duration::from_secs(30), || async {
        match lease_end(cluster).await {
            Ok(Some(_)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await
}

/// Measures health checks and the renewals of the lease at the same time.
async fn look(cluster: &Cluster) -> Result<Seen> {
    let member = cluster.member(0)?;
    let agent = member.agent().context("the agent runs")?;
    let (from, used) = (
        Instant::now(),
        process::cpu_time(agent).context("its time")?,
    );
    let port = member.rest_port;
    // Measure on a separate thread, so that the clients in this process do not delay it.
    let checks = tokio::task::spawn_blocking(move || {
        let mut checks = Vec::new();
        for _ in 0..LOOKS {
            checks.push(check(port)?.as_secs_f64() * 1e3);
            std::thread::sleep(BETWEEN_LOOKS);
        }
        anyhow::Ok(checks)
    });
    let renewals = async {
        let (mut last, mut at, mut renewals) = (None, Instant::now(), Vec::new());
        loop {
            if let Ok(Some(now)) = lease_end(cluster).await
                && last.is_none_or(|last| now > last + EXTENDED)
            {
                if last.is_some() {
                    renewals.push(at.elapsed().as_secs_f64() * 1e3);
                }
                (last, at) = (Some(now), Instant::now());
            }
            if from.elapsed() > BETWEEN_LOOKS * u32::try_from(LOOKS).unwrap_or(0) {
                return renewals;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let (checks, renewals) = tokio::join!(checks, renewals);
    let spent = process::cpu_time(agent)
        .context("its time")?
        .saturating_sub(used);
    let cpu_percent = 100.0 * spent.as_secs_f64() / from.elapsed().as_secs_f64();
    Ok(Seen {
        checks: checks.context("the checks ended")??,
        renewals,
        cpu_percent,
    })
}

/// One health check, from the connection to the end of the response.
fn check(port: u16) -> Result<Duration> {
    let from = Instant::now();
    let mut stream = std::net::TcpStream::connect((ports::host(port), port))?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(b"OPTIONS /primary HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(answer.contains(" 200 "), "it is the primary: {answer}");
    Ok(from.elapsed())
}

/// The number of the agent's open files, nearly all of which are connections.
fn sockets(agent: Option<i32>) -> usize {
    let Some(agent) = agent else { return 0 };
    std::fs::read_dir(format!("/proc/{agent}/fd")).map_or(0, Iterator::count)
}

/// A client that misbehaves in one of six ways, again and again. The server may disconnect it.
async fn client(port: u16, index: usize) {
    loop {
        // Errors are expected.
        let _ = habit(port, index % 6).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn habit(port: u16, which: usize) -> std::io::Result<()> {
    let mut stream = TcpStream::connect((ports::host(port), port)).await?;
    match which {
        // Sends nothing.
        0 => {}
        1 => stream.write_all(b"GET /primary HTT").await?,
        2 => {
            stream
                .write_all(b"POST /mpp HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{")
                .await?
        }
        // Sends a byte now and then.
        3 => {
            stream
                .write_all(b"GET /patroni HTTP/1.1\r\nHost: x\r\nX: ")
                .await?;
            loop {
                stream.write_all(b"y").await?;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
        // Requests the largest responses and does not read them.
        4 => {
            for _ in 0..3 {
                stream
                    .write_all(
                        b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: keep-alive\r\n\r\n",
                    )
                    .await?;
            }
            tokio::time::sleep(Duration::from_secs(20)).await;
        }
        // Keeps its connection open after a response.
        _ => {
            stream
                .write_all(b"OPTIONS / HTTP/1.1\r\nHost: x\r\nConnection: keep-alive\r\n\r\n")
                .await?
        }
    }
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).await.map(|_| ())
}
