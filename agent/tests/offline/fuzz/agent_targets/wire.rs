//! Sends bytes to the real REST server. It must answer in HTTP or close the connection, no handler may panic, and it
//! must go on serving.

use crate::fuzz::engine::Seen;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use support::rest::{Server, config, leader};

pub const WORDS: &[&str] = &[
    "Content-Length: ",
    "Transfer-Encoding: chunked\r\n",
    "Authorization: Basic ",
    "Expect: 100-continue\r\n",
    "HTTP/1.0",
    "OPTIONS",
    "HEAD",
    "PATCH",
    "DELETE",
    "/replica?lag=",
    "/readiness",
    "/switchover",
    "/history",
    "/openapi.json",
    "/metrics",
    "/garden/journal?limit=",
    "\r\n\r\n",
    "0\r\n\r\n",
];

/// Counts panics on the server's threads, which the fuzzing engine does not see.
static PANICS: AtomicU64 = AtomicU64::new(0);

const RECORDS: &[(&str, &str)] = &[
    ("leader", "gd-a"),
    (
        "config",
        r#"{"ttl":30,"loop_wait":10,"failsafe_mode":true}"#,
    ),
    ("history", r#"[[1,5,"no recovery target specified"]]"#),
];

/// The address of the server. The first call starts it, and it runs until the process ends.
fn address() -> SocketAddr {
    static ADDRESS: OnceLock<SocketAddr> = OnceLock::new();
    *ADDRESS.get_or_init(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let server = std::thread::current()
                .name()
                .is_some_and(|name| name.contains("tokio"));
            PANICS.fetch_add(u64::from(server), Ordering::Relaxed);
            before(info);
        }));
        let (tell, told) = std::sync::mpsc::channel();
        std::thread::spawn(move || serve(&tell));
        told.recv().expect("the server starts")
    })
}

fn serve(tell: &std::sync::mpsc::Sender<SocketAddr>) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();
    runtime.expect("a runtime").block_on(async {
        let mut server = Server::start(config(|_| {}), RECORDS, leader).await;
        // The agent's main loop does not run here, so requests that need it are refused immediately.
        let (_, nobody) = tokio::sync::mpsc::channel(1);
        drop(std::mem::replace(&mut server.requests, nobody));
        tell.send(server.address).expect("somebody waits");
        std::future::pending::<()>().await;
    });
}

/// Fuzzes an HTTP request. The input counts as accepted if its headers are complete. The response is not used for that,
/// because it depends on timing.
pub fn request(input: &[u8]) -> Seen {
    let before = PANICS.load(Ordering::Relaxed);
    let answer = exchange(input, PATIENCE);
    assert_eq!(PANICS.load(Ordering::Relaxed), before, "a handler panicked");
    assert!(
        answer.is_empty() || answer.starts_with(b"HTTP/1."),
        "{}",
        answer.escape_ascii()
    );
    let alive = exchange(b"GET /liveness HTTP/1.0\r\n\r\n", LIMIT);
    assert!(
        alive.starts_with(b"HTTP/1.0 "),
        "it does not serve any more"
    );
    Seen::from(input.windows(4).any(|end| end == b"\r\n\r\n"))
}

/// How long we wait for the answer to a damaged request. About half of them get none, because the server waits for the
/// rest of the request.
const PATIENCE: Duration = Duration::from_millis(10);

/// How long we wait for the answer to a good request.
const LIMIT: Duration = Duration::from_secs(30);

/// Sends the request and reads until the server closes the connection. After `patience` it closes its own side, so the
/// server knows that nothing more will come.
fn exchange(request: &[u8], patience: Duration) -> Vec<u8> {
    let mut stream = TcpStream::connect(address()).expect("connects");
    stream.set_read_timeout(Some(patience)).expect("a limit");
    // The server does not read a refused body to its end, so sending it may fail.
    let _ = stream.write_all(request);
    let mut answer = Vec::new();
    if stream.read_to_end(&mut answer).is_err() {
        let _ = stream.shutdown(Shutdown::Write);
        stream.set_read_timeout(Some(LIMIT)).expect("a limit");
        let end = stream.read_to_end(&mut answer);
        let waits = |err: &std::io::Error| err.kind() == std::io::ErrorKind::WouldBlock;
        assert!(!end.as_ref().is_err_and(waits), "no answer and no end");
    }
    answer
}
