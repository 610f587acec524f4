//! Runs the scripts on real PostgreSQL servers, which listen only on Unix sockets in their own directories.

mod load;
mod server;

use super::{Ask, Do, World};
use server::{Server, as_postgres, done};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// Longest wait for a response.
const LIMIT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(10);
const NAMES: &str = "ANY 1 (n1)";

/// The base settings, which only a script changes. All others are as `initdb` leaves them.
const BASE: &str = "
listen_addresses = ''
fsync = off
shared_buffers = 8MB
max_connections = 20
max_wal_size = 1GB
wal_keep_size = 100MB
checkpoint_timeout = 1h
autovacuum = off
archive_mode = on
archive_command = 'true'
wal_receiver_timeout = 1h
wal_retrieve_retry_interval = 100ms
include = 'script.conf'
include = 'people.conf'
";

/// `restore_command` and `archive_command` wait as long as these files exist.
const HOLD: &str = "hold";
const HOLD_ARCHIVE: &str = "hold-archive";

fn waits_for(file: &Path, then: &str) -> String {
    let file = file.display();
    format!("while [ -e {file} ]; do sleep 0.05; done; {then}")
}

/// A stopped primary and a base backup of it, for all scripts of one version.
pub struct Template {
    programs: PathBuf,
    root: PathBuf,
}

fn fresh_dir() -> PathBuf {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let count = NEXT.fetch_add(1, Ordering::Relaxed);
    let dir = std::env::temp_dir().join(format!("gw-{}-{count}", std::process::id()));
    done(
        as_postgres(Path::new("mkdir"))
            .args(["-m", "755"])
            .arg(&dir),
    );
    dir
}

impl Template {
    pub fn new(programs: &Path) -> Self {
        let template = Self {
            programs: programs.to_owned(),
            root: fresh_dir(),
        };
        let (first, second) = (template.root.join("p"), template.root.join("s"));
        done(as_postgres(Path::new("mkdir")).args([&first, &second]));
        let mut initdb = as_postgres(&programs.join("initdb"));
        initdb.args([
            "-N",
            "-A",
            "trust",
            "-U",
            "postgres",
            "--wal-segsize=1",
            "-D",
        ]);
        done(initdb.arg(first.join("data")));
        let conf = first.join("data/postgresql.conf");
        let text = fs::read_to_string(&conf).expect("initdb writes it");
        fs::write(conf, text + BASE).expect("write");
        fs::write(first.join("data/people.conf"), "").expect("write");
        let mut primary = Server::new(programs, first.clone());
        primary.start();
        until("the primary", || primary.query("SELECT 1", "2").is_ok());
        let mut copy = as_postgres(&programs.join("pg_basebackup"));
        copy.args(["-U", "postgres", "-c", "fast", "-N", "-R", "-h"])
            .arg(&first);
        done(copy.arg("-D").arg(second.join("data")));
        fs::write(second.join("data/postgresql.auto.conf"), "").expect("write");
        primary.signal("INT");
        until("its end", || primary.gone());
        template
    }

    pub fn version(&self) -> String {
        let output = done(Command::new(self.programs.join("postgres")).arg("--version"));
        let text = String::from_utf8_lossy(&output.stdout);
        let number = text.split_whitespace().nth(2).unwrap_or("?");
        format!("PostgreSQL {number}")
    }

    pub fn pair(&self) -> Pair {
        let dir = fresh_dir();
        let mut copy = as_postgres(Path::new("cp"));
        done(
            copy.arg("-a")
                .arg(self.root.join("p"))
                .arg(self.root.join("s"))
                .arg(&dir),
        );
        let mut primary = Server::new(&self.programs, dir.join("p"));
        let mut standby = Server::new(&self.programs, dir.join("s"));
        let source = format!(
            "host={} user=postgres application_name=n1",
            primary.dir.display()
        );
        standby.settings.insert("primary_conninfo", source);
        let restore = waits_for(&dir.join(HOLD), &format!("cp {}/%f %p", dir.display()));
        standby.settings.insert("restore_command", restore);
        let archive = waits_for(&dir.join(HOLD_ARCHIVE), "true");
        primary.settings.insert("archive_command", archive);
        primary.start();
        standby.start();
        let mut pair = Pair {
            dir,
            primary,
            standby,
            end: 0,
            step_since: Instant::now(),
        };
        until("the primary", || {
            pair.primary.query("SELECT 1", "2").is_ok()
        });
        pair.act(Do::Write);
        let all = "standby, received all, replayed all, streams";
        until("the standby", || {
            pair.standby.answer(pair.end).as_deref() == Some(all)
        });
        pair
    }
}

impl Drop for Template {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.root);
    }
}

fn until(what: &str, mut there: impl FnMut() -> bool) {
    let began = Instant::now();
    while !there() {
        assert!(began.elapsed() < LIMIT, "{what} never came");
        std::thread::sleep(PAUSE);
    }
}

pub struct Pair {
    dir: PathBuf,
    primary: Server,
    standby: Server,
    end: u64,
    step_since: Instant,
}

impl Pair {
    fn server(&mut self, who: Ask) -> &mut Server {
        match who {
            Ask::Primary => &mut self.primary,
            _ => &mut self.standby,
        }
    }

    fn commit(&self, limit: &str) -> Result<String, String> {
        let sql = "SELECT pg_logical_emit_message(true, 'script', repeat('x', 1000))";
        self.primary.query(sql, limit)
    }

    fn write(&mut self) {
        self.commit("5").expect("a commit");
        self.commit("5").expect("a commit");
        let end = "SELECT pg_current_wal_flush_lsn() - '0/0'";
        let end = self.primary.query(end, "5").expect("an answer");
        self.end = end.parse().expect("a position");
    }

    /// A restarted standby reports less WAL than it has only until more arrives, and the primary's background writer adds
    /// a record every 15 s. So that process is suspended for the rest of the script.
    fn before_stop_of(&self, who: Ask) {
        if who == Ask::Primary {
            return;
        }
        let query = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'background writer'";
        if let Ok(pid) = self.primary.query(query, "10") {
            server::signal("STOP", &[pid]);
        }
    }

    fn let_in(&self, text: &str) {
        let file = self.standby.dir.join("data/pg_hba.conf");
        fs::write(file, text).expect("write");
        self.standby.signal("HUP");
    }
}

impl World for Pair {
    fn act(&mut self, what: Do) {
        match what {
            Do::Write => self.write(),
            Do::HoldReplay => {
                self.standby.set("recovery_min_apply_delay", "1h");
                let there = || self.standby.query("SHOW recovery_min_apply_delay", "2");
                until("the delay", || there().as_deref() == Ok("1h"));
            }
            Do::Replay => self.standby.set("recovery_min_apply_delay", "0"),
            Do::Crash(who) => {
                self.before_stop_of(who);
                let server = self.server(who);
                server.signal("QUIT");
                until("its end", || server.gone());
            }
            Do::Stop(who) => {
                self.before_stop_of(who);
                let server = self.server(who);
                server.signal("INT");
                until("the end of its sessions", || {
                    server.query("SELECT 1", "2").is_err()
                });
            }
            Do::Start(who) => self.server(who).start(),
            Do::Freeze(who) => self.server(who).signal_all("STOP"),
            Do::Thaw(who) => self.server(who).signal_all("CONT"),
            Do::LosePatience => self.standby.set("wal_receiver_timeout", "1500ms"),
            Do::Promote => {
                self.standby
                    .query("SELECT pg_promote(false)", "5")
                    .expect("an order");
            }
            Do::HangRestore => fs::write(self.dir.join(HOLD), "").expect("write"),
            Do::EndRestore => fs::remove_file(self.dir.join(HOLD)).expect("it is there"),
            Do::HangArchiver => fs::write(self.dir.join(HOLD_ARCHIVE), "").expect("write"),
            Do::EndArchiver => {
                fs::remove_file(self.dir.join(HOLD_ARCHIVE)).expect("it is there");
            }
            Do::TakeNumber(number) => {
                let file = format!("data/pg_wal/{number:08X}.history");
                fs::write(self.standby.dir.join(file), "1\t0/1\ttaken\n").expect("write");
            }
            Do::Name => {
                self.primary.set("synchronous_standby_names", NAMES);
                let shown = || self.primary.query("SHOW synchronous_standby_names", "2");
                let broken = fs::read(self.primary.dir.join("data/people.conf"));
                if broken.is_ok_and(|text| text.is_empty()) {
                    until("the names", || shown().as_deref() == Ok(NAMES));
                }
            }
            Do::BreakFile | Do::MendFile => {
                let text = if what == Do::BreakFile {
                    "work_men = '4MB'\n"
                } else {
                    ""
                };
                fs::write(self.primary.dir.join("data/people.conf"), text).expect("write");
                self.primary.signal("HUP");
            }
            Do::Load(what) => self.put_load(what),
            Do::RefuseLogins => self.let_in("local all all reject\n"),
            Do::AllowLogins => self.let_in("local all all trust\nlocal replication all trust\n"),
            Do::Fill | Do::LoseLeader | Do::FreezeLeader | Do::ThawLeader | Do::Revoke => {
                panic!("{what:?} is for etcd")
            }
        }
    }

    fn ask(&mut self, who: Ask) -> Option<String> {
        let end = self.end;
        match who {
            Ask::Commit if self.commit("0.4").is_ok() => Some("returns".into()),
            Ask::Commit => Some("hangs".into()),
            Ask::Sessions => self.sessions(),
            Ask::Lag => self.lag(),
            who => self.server(who).answer(end),
        }
    }

    fn pause(&mut self) -> bool {
        std::thread::sleep(PAUSE);
        self.step_since.elapsed() < LIMIT
    }

    fn next_step(&mut self) {
        self.step_since = Instant::now();
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.dir.join(HOLD));
        let _ = fs::remove_file(self.dir.join(HOLD_ARCHIVE));
        self.standby.end();
        self.primary.end();
        let _ = fs::remove_dir_all(&self.dir);
    }
}
