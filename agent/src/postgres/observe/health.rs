//! Checks what the monitoring query cannot see: that the disks are writable and have free space,
//! and that the postmaster accepts connections. Nothing here writes WAL or logs in.

use crate::clock;
use crate::postgres::connect::target;
use crate::postgres::shared::event::PgEvent;
use crate::postgres::shared::{ProcessSet, Shared};
use garden_client::postgres::Address;
use nix::fcntl::OFlag;
use proto::core::seen::Health;
use proto::time::MonoTime;
use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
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

/// The interval between test connections to a postmaster that seems healthy. Each costs a process, and a log line with
/// `log_connections`.
const CONNECT_EVERY: Duration = Duration::from_secs(30);

/// A disk counts as full below this many free bytes, the default size of a WAL segment.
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
    let all = async {
        tokio::join!(
            report,
            disks(&shared, &health),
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

async fn disks(shared: &Shared, health: &watch::Sender<Health>) {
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
            found.nearly_full.then_some(began),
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
        for place in places {
            if let Ok(disk) = nix::sys::statvfs::statvfs(&place) {
                let size = disk.fragment_size();
                found.note_room(disk.blocks_available() * size, disk.blocks() * size);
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
    fn note_room(&mut self, free: u64, total: u64) {
        self.full |= total > 0 && free < FULL_BYTES;
        self.nearly_full |= free < NEARLY_FULL_BYTES.min(total / 50);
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
    let mut tried = clock::now();
    loop {
        tokio::time::sleep(EVERY).await;
        let due = |pid: &i32| clock::now().since(tried) >= CONNECT_EVERY || !looks_well(*pid);
        if running(shared).filter(due).is_none() {
            continue;
        }
        let use_socket = shared.ctx.config().postgresql.use_unix_socket;
        let Some(address) = target::local(&shared.ctx, use_socket).await.pop() else {
            continue;
        };
        tried = clock::now();
        let is_slow = || note(health, |h| &mut h.no_session_since, Some(tried));
        // A refused connection is ignored: the server is starting or stopping, which the monitoring
        // samples show.
        let _ = timed(connect(address), is_slow).await;
        note(health, |h| &mut h.no_session_since, None);
    }
}

/// Whether the process is running or sleeping, and not suspended, frozen or waiting for a disk.
fn looks_well(pid: i32) -> bool {
    garden_guardian::proc::Process::read(pid)
        .is_none_or(|process| matches!(process.state, b'R' | b'S'))
}

/// Connects, sends nothing, and waits until the new backend closes the connection. PostgreSQL logs no error for that.
async fn connect(address: Address) -> std::io::Result<()> {
    async fn closed(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
        stream.shutdown().await?;
        stream.read(&mut [0]).await.map(drop)
    }
    match address {
        Address::Tcp(host, port) => closed(TcpStream::connect((host, port)).await?).await,
        Address::Socket(dir, port) => {
            closed(UnixStream::connect(dir.join(format!(".s.PGSQL.{port}"))).await?).await
        }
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
        ] {
            let mut found = Disks::default();
            found.note_room(free, total);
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
