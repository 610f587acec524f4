//! Rereads the pages that had a wrong checksum, until each is confirmed or repaired.
//!
//! A wrong checksum alone proves nothing. The page may be read while it is written. Or a crash, a base backup or a rewind
//! has torn it, replay has restored it in PostgreSQL's buffers, and only the next checkpoint writes it. So a page counts
//! only if it has the same wrong content before and after a whole checkpoint or restartpoint of one running server.
//!
//! Waiting for that could take for ever on an idle cluster, so it is requested. A restartpoint needs a checkpoint of the
//! primary. The worst case: the leader runs an immediate checkpoint, at most one a minute for each member, for a page that
//! was only torn.

use super::files::Directory;
use super::page::Reading;
use super::{Server, Status, blocking, post};
use crate::clock;
use crate::lease::peers::Peers;
use crate::postgres::context::damage::{Findings, Page, Scope};
use crate::postgres::pgdata::controldata;
use crate::postgres::{PgContext, upkeep};
use proto::time::MonoTime;
use proto::wal::Lsn;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The pause between two readings of a page.
const EVERY: Duration = Duration::from_secs(2);

/// The least time between two requested checkpoints of the leader.
const CHECKPOINT_PAUSE: Duration = Duration::from_secs(60);

/// How long a requested checkpoint is awaited.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(1800);

/// The first reading of a suspect with its present content.
#[derive(Clone, Copy, Debug)]
struct Sighting {
    content: u64,
    server: Server,
    at: MonoTime,
}

/// One reading of all known pages.
struct Round {
    /// The server, if it ran throughout.
    server: Option<Server>,
    /// Where the last checkpoint or restartpoint began that was complete before the pages were read.
    redo: Option<Lsn>,
    /// A page that cannot be read is missing here, and stays as it is.
    readings: Vec<(Page, Reading)>,
    at: MonoTime,
}

/// Reviews the known pages whenever there are any.
pub(super) async fn run(ctx: &PgContext, peers: &Peers, status: &Status) {
    let (awaited, needs) = watch::channel(None);
    tokio::join!(
        review(ctx, status, awaited),
        request_checkpoints(ctx, peers, status, needs)
    );
}

/// `awaited` gets the time after which a checkpoint must begin.
async fn review(ctx: &PgContext, status: &Status, awaited: watch::Sender<Option<MonoTime>>) {
    let mut findings = ctx.damage.subscribe();
    let has_pages = |found: &Findings| !found.confirmed.is_empty() || !found.suspects.is_empty();
    let (mut sightings, mut data, mut read_for) = (BTreeMap::new(), None, None);
    while findings.wait_for(has_pages).await.is_ok() {
        // Checksums may have been switched off while the server was down.
        let postmaster = Server::of(&status.borrow()).map(|server| server.postmaster);
        if data.is_none() || (postmaster.is_some() && postmaster != read_for) {
            (data, read_for) = match Directory::of(ctx).await {
                Ok(None) => {
                    ctx.damage.change(|found| *found = Findings::default());
                    awaited.send_replace(None);
                    (None, None)
                }
                read => (read.ok().flatten(), postmaster),
            };
        }
        if let Some(data) = &data {
            let round = read(ctx, status, data, read_for).await;
            let was_damaged = ctx.damage.is_confirmed();
            ctx.damage
                .change(|found| judge(found, &mut sightings, &round));
            let is_damaged = ctx.damage.is_confirmed();
            if was_damaged && !is_damaged {
                tracing::info!("the damaged pages have been repaired or removed");
            }
            // Further pages of a damaged member can wait for the regular checkpoints.
            let lasting = sightings
                .values()
                .map(|first| first.at)
                .filter(|at| *at < round.at);
            awaited.send_replace(lasting.max().filter(|_| !is_damaged));
        }
        sleep(EVERY).await;
    }
}

async fn read(
    ctx: &PgContext,
    status: &Status,
    data: &Directory,
    postmaster: Option<i32>,
) -> Round {
    let server =
        || Server::of(&status.borrow()).filter(|server| Some(server.postmaster) == postmaster);
    let (before, found, data) = (server(), ctx.damage.findings(), data.clone());
    let redo = match before.is_some() && !found.suspects.is_empty() {
        true => controldata::read_all(ctx)
            .await
            .ok()
            .map(|control| control.data.redo),
        false => None,
    };
    let pages = found.confirmed.into_iter().chain(found.suspects);
    let readings =
        pages.filter_map(move |page| data.reread(&page).ok().map(|reading| (page, reading)));
    let readings = blocking(move || Ok(readings.collect()))
        .await
        .unwrap_or_default();
    Round {
        server: before.and(server()),
        redo,
        readings,
        at: clock::now(),
    }
}

fn judge(found: &mut Findings, sightings: &mut BTreeMap<Page, Sighting>, round: &Round) {
    for (page, reading) in &round.readings {
        match (*reading, round.server) {
            (Reading::Valid, _) | (Reading::Absent, Some(_)) => {
                found.confirmed.remove(page);
                found.suspects.remove(page);
            }
            (Reading::Wrong(content), Some(server)) if found.suspects.contains(page) => {
                let is_same = |first: &&Sighting| {
                    (first.content, first.server.postmaster) == (content, server.postmaster)
                };
                match sightings.get(page).filter(is_same) {
                    Some(first) if round.redo >= Some(first.server.position) => {
                        confirm(found, page)
                    }
                    Some(_) => {}
                    None => {
                        let at = round.at;
                        sightings.insert(
                            page.clone(),
                            Sighting {
                                content,
                                server,
                                at,
                            },
                        );
                    }
                }
            }
            // Without a running server, a file may be missing only because its disk is not mounted yet.
            (Reading::Absent | Reading::Wrong(_), _) => {}
        }
    }
    sightings.retain(|page, _| found.suspects.contains(page));
    if found.confirmed.is_empty()
        && found.suspects.is_empty()
        && std::mem::take(&mut found.is_partial)
    {
        found.due.insert(Scope::All);
    }
}

fn confirm(found: &mut Findings, page: &Page) {
    if !found.confirmed.iter().any(|known| known.file == page.file) {
        let Page { file, block } = page;
        tracing::error!(
            "block {block} of {file} is damaged. `gardenctl doctor` names the table and the repair"
        );
    }
    found.suspects.remove(page);
    found.confirmed.insert(page.clone());
}

async fn request_checkpoints(
    ctx: &PgContext,
    peers: &Peers,
    status: &Status,
    mut needs: watch::Receiver<Option<MonoTime>>,
) {
    let (mut tried, mut done): (Option<MonoTime>, Option<MonoTime>) = (None, None);
    loop {
        let Some(since) = needs
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|since| *since)
        else {
            return;
        };
        let (now, server) = (clock::now(), Server::of(&status.borrow()));
        let is_due = done < Some(since) && tried.is_none_or(|at| now.since(at) >= CHECKPOINT_PAUSE);
        if let Some(server) = server.filter(|_| is_due) {
            let is_done = match server.is_standby {
                true => on_leader(peers, status).await,
                false => locally(ctx).await,
            };
            (tried, done) = (Some(clock::now()), is_done.then_some(now).or(done));
        }
        // This does nothing until replay has reached that checkpoint.
        if server.is_some_and(|server| server.is_standby) {
            locally(ctx).await;
        }
        sleep((now.since(since) / 4).clamp(EVERY, CHECKPOINT_PAUSE)).await;
    }
}

async fn locally(ctx: &PgContext) -> bool {
    timeout(CHECKPOINT_LIMIT, upkeep::checkpoint(ctx)).await == Ok(Ok(()))
}

/// If the leader cannot be asked, its next regular checkpoint serves as well.
async fn on_leader(peers: &Peers, status: &Status) -> bool {
    let view = status.borrow().view.clone();
    match view.as_ref().and_then(|view| view.leader_name()) {
        Some(leader) => post(peers, status, leader, "garden/checkpoint", CHECKPOINT_LIMIT).await,
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Reading::{Absent, Valid, Wrong};

    /// The postmaster, or zero if none runs; the start of the last checkpoint; and what the page shows.
    type Step = (i32, u64, Reading);

    /// The numbers of confirmed pages and of suspects after these rounds, in which the server is at position 100.
    fn after(steps: &[Step]) -> (usize, usize) {
        let page = Page {
            file: "base/5/10".into(),
            block: 0,
        };
        let (mut found, mut sightings) = (Findings::default(), BTreeMap::new());
        found.suspects.insert(page.clone());
        for &(postmaster, redo, reading) in steps {
            let server = Server {
                postmaster,
                is_standby: true,
                position: Lsn(100),
            };
            let round = Round {
                server: (postmaster > 0).then_some(server),
                redo: Some(Lsn(redo)),
                readings: vec![(page.clone(), reading)],
                at: MonoTime::default(),
            };
            judge(&mut found, &mut sightings, &round);
        }
        (found.confirmed.len(), found.suspects.len())
    }

    const SEEN: Step = (7, 50, Wrong(1));
    const AGAIN: Step = (7, 100, Wrong(1));

    #[test]
    fn a_page_counts_only_with_the_same_content_across_a_checkpoint_of_one_server() {
        assert_eq!(after(&[SEEN, AGAIN]), (1, 0));
        assert_eq!(after(&[AGAIN]), (0, 1), "read only once");
        for second in [
            (7, 99, Wrong(1)),
            (7, 100, Wrong(2)),
            (8, 100, Wrong(1)),
            (0, 100, Wrong(1)),
        ] {
            assert_eq!(after(&[SEEN, second]), (0, 1), "{second:?}");
        }
        for reading in [Valid, Absent] {
            assert_eq!(after(&[SEEN, SEEN, (7, 100, reading)]), (0, 0));
        }
    }

    #[test]
    fn a_finding_ends_only_with_the_repair() {
        for repair in [(7, 0, Valid), (0, 0, Valid), (8, 0, Absent)] {
            assert_eq!(after(&[SEEN, AGAIN, repair]), (0, 0), "{repair:?}");
        }
        for none in [(0, 0, Absent), (8, 0, Wrong(2)), (0, 0, Wrong(1))] {
            assert_eq!(after(&[SEEN, AGAIN, none]), (1, 0), "{none:?}");
        }
    }
}
