//! The wrapper on a member: runs the command once, until it ends or the agent gives it up.
//!
//! The wrapper sends the file's name in one line, and at the end [`FOUND`] or [`ABSENT`]. The agent responds with [`GO`]
//! or [`STOP`], and may send [`STOP`] later. Without an agent, the command runs as if there were no wrapper.

use super::answer::{Answer, Reading};
use super::attempt::Attempt;
use super::{Args, MISSING};
use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

pub(super) const GO: u8 = b'g';
pub(super) const STOP: u8 = b's';
pub(super) const FOUND: u8 = b'f';
pub(super) const ABSENT: u8 = b'a';

/// How long the start of the command waits for an agent that is frozen, and the pause between two connections.
const AGENT_LIMIT: Duration = Duration::from_millis(500);

/// Any user can bind or connect to an abstract socket.
pub(super) fn is_own_user(stream: &UnixStream) -> bool {
    let peer = stream.peer_cred();
    peer.is_ok_and(|peer| peer.uid() == nix::unistd::geteuid().as_raw())
}

async fn connect(socket: &str, name: &str) -> Option<UnixStream> {
    let stream = UnixStream::connect(format!("\0{socket}")).await.ok();
    let mut stream = stream.filter(is_own_user)?;
    let line = format!("{name}\n");
    stream.write_all(line.as_bytes()).await.ok()?;
    Some(stream)
}

/// Returns when an agent gives the call up. That may be a later agent than the one that was running at its start.
async fn given_up(agent: &mut Option<UnixStream>, socket: &str, name: &str) {
    loop {
        let order = match agent.as_mut() {
            Some(stream) => stream.read_u8().await.ok(),
            None => None,
        };
        match order {
            Some(STOP) => return,
            Some(_) => {}
            None => {
                sleep(AGENT_LIMIT).await;
                *agent = connect(socket, name).await;
            }
        }
    }
}

/// Returns the exit status for PostgreSQL.
pub(super) async fn fetch(args: &Args, socket: &str) -> io::Result<u8> {
    let mut agent = connect(socket, &args.name).await;
    if let Some(stream) = &mut agent
        && let Ok(Ok(STOP)) = timeout(AGENT_LIMIT, stream.read_u8()).await
    {
        return Ok(MISSING);
    }
    let mut attempt = Attempt::start(args.shell())?;
    let ended = tokio::select! {
        ended = attempt.end() => Some(ended?),
        () = given_up(&mut agent, socket, &args.name) => None,
    };
    // Neither the server's log nor the agent is needed for the result.
    let _ = io::stderr().write_all(attempt.output().as_bytes());
    let Some(reply) = ended else {
        return Ok(MISSING);
    };
    // The report only saves a repeated call, which is not worth a trial.
    let report = match reply.read(&args.command, &args.name) {
        Reading::Plain(Answer::Found) => Some(FOUND),
        Reading::Plain(Answer::Missing) => Some(ABSENT),
        _ => None,
    };
    if let Some((stream, report)) = agent.as_mut().zip(report) {
        let _ = stream.write_u8(report).await;
    }
    Ok(for_postgres(reply.status))
}

/// PostgreSQL treats 1 to 125 alike, and the caller reserves 2.
fn for_postgres(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    match code.and_then(|code| u8::try_from(code).ok()) {
        Some(1..=125) | None => MISSING,
        Some(code) => code,
    }
}
