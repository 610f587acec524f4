//! Checks what the monitoring query cannot see: that the disks are writable and have free space,
//! and that PostgreSQL accepts new sessions. Nothing here writes WAL.

use super::sessions::Tests;
use crate::clock;
use crate::postgres::connect::target;
use crate::postgres::pgdata::segment_bytes;
use crate::postgres::shared::event::PgEvent;
use crate::postgres::shared::{ProcessSet, Shared};
use garden_client::postgres::Address;
use nix::fcntl::OFlag;
use proto::core::seen::Health;
use proto::time::MonoTime;
use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The pause between two checks.
const EVERY: Duration = Duration::from_secs(2);

/// A check that takes longer is reported while it is still running. The HA rules decide what delay
/// requires action.
const SLOW: Duration = Duration::from_millis(500);

/// A disk counts as full without room for a WAL segment, and below this many free bytes in any case.
const FULL_BYTES: u64 = 16 << 20;

/// A disk is nearly full if its free space is below both this many bytes and 2 % of its size.
const NEARLY_FULL_BYTES: u64 = 10 << 30;

/// Runs the health checks until the agent stops monitoring PostgreSQL.
pub(crate) async fn watch(shared: Arc<Shared>, stop: CancellationToken) {
    let health = watch::Sender::new(Health::default());
    let mut changes = health.subscribe();
    let report = async {
        while changes.changed().await.is_ok() {
            let now = *changes.borrow_and_update();
            // Sending fails only while the agent is exiting.
            let _ = shared.events.send(PgEvent::Health(now)).await;
        }
    };
    let crowded = AtomicBool::new(false);
    let all = async {
        tokio::join!(
            report,
            disks(&shared, &health, &crowded),
            tablespaces(&shared, &crowded),
            postmaster(&shared, &health)
        )
    };
    stop.run_until_cancelled(all).await;
}

/// Records since when a problem has existed, or clears it.
fn note(
    health: &watch::Sender<Health>,
    field: fn(&mut Health) -> &mut Option<MonoTime>,
    found: Option<MonoTime>,
) {
    health.send_if_modified(|health| {
        let since = field(health);
        let now = found.map(|at| since.unwrap_or(at));
        std::mem::replace(since, now) != now
    });
}

/// Awaits `check`, and calls `is_slow` if it takes long. There is no timeout, so at most one thread or connection
/// hangs.
async fn timed<T>(check: impl Future<Output = T>, is_slow: impl FnOnce()) -> T {
    let mut check = std::pin::pin!(check);
    match tokio::time::timeout(SLOW, &mut check).await {
        Ok(found) => found,
        Err(_) => {
            is_slow();
            check.await
        }
    }
}

fn running(shared: &Shared) -> Option<i32> {
    match *shared.processes.borrow() {
        ProcessSet::Alive(pid) => Some(pid),
        ProcessSet::Unknown | ProcessSet::Empty | ProcessSet::Orphans => None,
    }
}

async fn disks(shared: &Shared, health: &watch::Sender<Health>, crowded: &AtomicBool) {
    loop {
        tokio::time::sleep(EVERY).await;
        let (began, dir) = (clock::now(), shared.ctx.data_dir());
        let found = match running(shared) {
            None => Disks::default(),
            Some(_) => {
                let check = tokio::task::spawn_blocking(move || Disks::check(&dir));
                let is_slow = || note(health, |h| &mut h.cannot_write_since, Some(began));
                timed(check, is_slow).await.unwrap_or_default()
            }
        };
        note(
            health,
            |h| &mut h.cannot_write_since,
            found.fails.then_some(began),
        );
        note(health, |h| &mut h.full_since, found.full.then_some(began));
        note(
            health,
            |h| &mut h.nearly_full_since,
            (found.nearly_full || crowded.load(Ordering::Relaxed)).then_some(began),
        );
    }
}

/// The problems found on the file system of the data directory or of `pg_wal`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Disks {
    fails: bool,
    full: bool,
    nearly_full: bool,
}

impl Disks {
    /// Checks free space and writes a test file. Does blocking I/O.
    fn check(dir: &Path) -> Self {
        let mut places: Vec<PathBuf> = vec![dir.to_owned(), dir.join("pg_wal")];
        places.dedup_by_key(|place| std::fs::metadata(place).ok().map(|meta| meta.dev()));
        let mut found = Self::default();
        let segment = segment_bytes(&dir.join("pg_wal"));
        for place in places {
            if let Ok(disk) = nix::sys::statvfs::statvfs(&place) {
                let size = disk.fragment_size();
                found.note_room(
                    disk.blocks_available() * size,
                    disk.blocks() * size,
                    segment,
                );
            }
            match write_to(&place) {
                Err(err)
                    if matches!(
                        err.kind(),
                        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
                    ) =>
                {
                    found.full = true
                }
                Err(err) => {
                    let broken = err.raw_os_error() == Some(nix::libc::EIO);
                    found.fails |= broken || err.kind() == ErrorKind::ReadOnlyFilesystem;
                }
                Ok(()) => {}
            }
        }
        found
    }

    /// Sets `full` and `nearly_full`. A total of zero, which some network file systems report, sets neither.
    fn note_room(&mut self, free: u64, total: u64, segment: u64) {
        self.full |= total > 0 && free < FULL_BYTES.max(segment);
        self.nearly_full |= free < NEARLY_FULL_BYTES.min(total / 50);
    }
}

/// Whether a tablespace is short of space. That only warns: the others still work, and a standby's is as full.
fn has_crowded_tablespace(dir: &Path) -> bool {
    let mut found = Disks::default();
    for link in std::fs::read_dir(dir.join("pg_tblspc"))
        .into_iter()
        .flatten()
        .flatten()
    {
        if let Ok(disk) = nix::sys::statvfs::statvfs(&link.path()) {
            let size = disk.fragment_size();
            found.note_room(disk.blocks_available() * size, disk.blocks() * size, 0);
        }
    }
    found.full || found.nearly_full
}

/// A separate loop, so that a hung tablespace neither counts as a hung disk nor stops the other checks.
async fn tablespaces(shared: &Shared, crowded: &AtomicBool) {
    loop {
        tokio::time::sleep(5 * EVERY).await;
        let dir = shared.ctx.data_dir();
        let found = tokio::task::spawn_blocking(move || has_crowded_tablespace(&dir)).await;
        crowded.store(found.unwrap_or_default(), Ordering::Relaxed);
    }
}

/// Writes an anonymous file (`O_TMPFILE`), which backups and `pg_rewind` never see and a crash does not leave behind.
/// If the file system does not support that, the directory is synced instead.
fn write_to(dir: &Path) -> std::io::Result<()> {
    let mut options = OpenOptions::new();
    let options = options
        .write(true)
        .mode(0o600)
        .custom_flags(OFlag::O_TMPFILE.bits());
    match options.open(dir) {
        Ok(file) => file.write_all_at(&[1], 0).and_then(|()| file.sync_data()),
        Err(err) if err.raw_os_error() == Some(nix::libc::EOPNOTSUPP) => {
            File::open(dir)?.sync_all()
        }
        Err(err) => Err(err),
    }
}

async fn postmaster(shared: &Shared, health: &watch::Sender<Health>) {
    let mut tests: Option<Tests> = None;
    loop {
        tokio::time::sleep(EVERY).await;
        if tests.as_ref().map(|tests| tests.postmaster) != running(shared) {
            (shared.ctx.vitals).with(|found| (found.test, found.shortage) = (None, None));
        }
        let known = |pid| {
            tests
                .take()
                .filter(|tests| tests.postmaster == pid)
                .unwrap_or_else(|| Tests::new(pid))
        };
        tests = running(shared).map(known);
        let report = |since| note(health, |h| &mut h.no_session_since, since);
        let Some(tests) = &mut tests else {
            report(None);
            continue;
        };
        if tests.needs_connection()
            && let Some(address) = local_address(shared).await
        {
            let tried = clock::now();
            // A refused connection is no stall: the server is starting or stopping, which the monitoring samples show.
            let result = timed(connect(address), || report(Some(tried))).await;
            tests.connected(result.is_ok() && clock::now().since(tried) < SLOW);
            report(tests.failing_since);
        }
        tests.log_in(&shared.ctx).await;
        report(tests.failing_since);
    }
}

/// Where the local server listens.
enum Listener {
    Tcp(Vec<SocketAddr>),
    Socket(PathBuf),
}

/// Looks up a host name in advance, so that a slow name server does not count as a stall of the postmaster.
async fn local_address(shared: &Shared) -> Option<Listener> {
    let use_socket = shared.ctx.config().postgresql.use_unix_socket;
    Some(
        match target::local(&shared.ctx, use_socket)
            .await
            .into_iter()
            .next()?
        {
            Address::Tcp(host, port) => Listener::Tcp(
                garden_client::dns::lookup(&host, port)
                    .await
                    .ok()?
                    .addresses,
            ),
            Address::Socket(dir, port) => Listener::Socket(dir.join(format!(".s.PGSQL.{port}"))),
        },
    )
}

/// Connects, sends nothing, and waits until the new backend closes the connection. PostgreSQL logs no error for that.
async fn connect(address: Listener) -> std::io::Result<()> {
    async fn closed(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
        stream.shutdown().await?;
        stream.read(&mut [0]).await.map(drop)
    }
    match address {
        Listener::Tcp(addresses) => closed(TcpStream::connect(addresses.as_slice()).await?).await,
        Listener::Socket(path) => closed(UnixStream::connect(path).await?).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_free_space_threshold_depends_on_the_disk_size() {
        for (free, total, full, nearly_full) in [
            (1 << 20, 1 << 30, true, true),
            (1 << 30, 100 << 30, false, true),
            (1 << 30, 4 << 30, false, false),
            (100 << 30, 10 << 40, false, false),
            (0, 0, false, false),
            (40 << 20, 1 << 30, true, false),
        ] {
            let mut found = Disks::default();
            found.note_room(free, total, 64 << 20);
            assert_eq!(
                (found.full, found.nearly_full),
                (full, nearly_full),
                "{free} of {total}"
            );
        }
    }

    #[test]
    fn the_write_leaves_no_file() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        write_to(dir.path()).expect("a write");
        assert_eq!(
            std::fs::read_dir(dir.path()).expect("a directory").count(),
            0
        );
    }
}
