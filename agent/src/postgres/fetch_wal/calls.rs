//! The agent's end of a member's wrapper: follows each call of `restore_command`, and gives it up at its limit.

use super::bounded::{ABSENT, FOUND, GO, STOP, is_own_user};
use crate::clock;
use crate::postgres::connect::source;
use crate::postgres::context::PgContext;
use crate::postgres::pgdata::history;
use garden_client::disk;
use proto::archive_wait::QUIET;
use proto::time::{MonoTime, human};
use sha2::{Digest, Sha256};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The pause between two requests to an upstream that cannot supply a segment, and between two attempts to listen.
const PAUSE: Duration = Duration::from_secs(1);

/// More bytes than the wrapper sends.
const REQUEST_LIMIT: u64 = 256;

/// Serves the wrapper until `stop`. From now on, a standby's `restore_command` uses the wrapper.
pub(crate) fn serve(ctx: &PgContext, stop: CancellationToken) {
    let config = ctx.config();
    // The same after a restart of the agent. Members that share a network namespace differ in their addresses.
    let pg = &config.postgresql;
    let member = format!("{:?}", (&pg.data_dir, &pg.listen_hosts, pg.port));
    let digest = Sha256::digest(member);
    let hex: String = digest.iter().take(8).map(|b| format!("{b:02x}")).collect();
    let socket = ctx
        .archive_wait
        .socket
        .get_or_init(|| format!("garden-fetch-wal-{hex}"));
    let (ctx, address) = (ctx.clone(), format!("\0{socket}"));
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        let mut pause = PAUSE;
        while let Err(error) = listen(&ctx, &address).await {
            tracing::warn!(%error, "cannot listen for fetch-wal, so restore_command has no time limit");
            sleep(pause).await;
            pause = (pause * 2).min(QUIET);
        }
    }));
}

async fn listen(ctx: &PgContext, address: &str) -> io::Result<()> {
    let listener = UnixListener::bind(address)?;
    let mut calls = tokio::task::JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await?;
        while calls.try_join_next().is_some() {}
        if is_own_user(&stream) {
            // An error means that the wrapper has exited.
            calls.spawn(follow(ctx.clone(), stream));
        }
    }
}

async fn follow(ctx: PgContext, mut stream: UnixStream) -> io::Result<()> {
    let (reader, mut writer) = stream.split();
    let (mut reader, mut line) = (BufReader::new(reader.take(REQUEST_LIMIT)), String::new());
    reader.read_line(&mut line).await?;
    let (name, began, state) = (line.trim_end(), clock::now(), &ctx.archive_wait.state);
    let (is_leaderless, is_missing, is_refused) = {
        let state = state.borrow();
        (
            state.is_leaderless(),
            state.is_missing(name, began),
            state.refuses(name, began),
        )
    };
    if is_missing || (is_leaderless && has_history(&ctx, name).await) {
        return writer.write_u8(STOP).await;
    }
    if !is_refused {
        writer.write_u8(GO).await?;
        let report = tokio::select! {
            report = reader.read_u8() => Some(report?),
            () = overdue(&ctx, name, began) => None,
        };
        if let Some(report) = report {
            state.send_modify(|state| match report {
                FOUND => state.note_found(name),
                ABSENT => state.note_missing(name, !is_leaderless, clock::now()),
                _ => {}
            });
            return Ok(());
        }
    }
    let mut begins = false;
    state.send_modify(|state| begins = state.note_refusal(name, clock::now()));
    if begins {
        tracing::warn!(
            "restore_command has not fetched {name} within {}: continuing without the archive for {}",
            human(clock::now().since(began)),
            human(QUIET)
        );
    }
    writer.write_u8(STOP).await
}

/// Whether `pg_wal` has this history file, which PostgreSQL then uses. The first timeline has none anywhere.
async fn has_history(ctx: &PgContext, name: &str) -> bool {
    let (Some(timeline), dir) = (history::timeline_of(name), ctx.data_dir()) else {
        return false;
    };
    if timeline == proto::wal::Timeline::FIRST {
        return true;
    }
    let local = disk::on_disk(move || history::of(&dir, timeline)).await;
    local
        .flatten()
        .is_some_and(|file| !file.switches.is_empty())
}

/// Returns when the call is to be given up.
async fn overdue(ctx: &PgContext, name: &str, began: MonoTime) {
    let mut states = ctx.archive_wait.state.subscribe();
    loop {
        let (limit, alternative) = {
            let state = states.borrow_and_update();
            (state.limit(clock::now()), state.alternative(name))
        };
        let due = async {
            let Some(limit) = limit else {
                return std::future::pending().await;
            };
            sleep(clock::now().until(began + limit)).await;
            while let Some(upstream) = &alternative
                && !source::may_supply(ctx, upstream, name).await
            {
                sleep(PAUSE).await;
            }
        };
        tokio::select! {
            () = due => return,
            _ = states.changed() => {}
        }
    }
}
