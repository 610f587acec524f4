//! Makes real servers behave like those of a large and busy database.

use super::super::Load;
use super::server::{Server, as_postgres, done, signal};
use super::{Pair, until};
use std::fs;
use std::path::Path;

const BATCH: &str = "CREATE TABLE batch (i int); DO $$ BEGIN FOR i IN 1..100 LOOP \
 BEGIN INSERT INTO batch VALUES (i); EXCEPTION WHEN OTHERS THEN RAISE; END; END LOOP; END $$";
const BULK: &str = "SELECT pg_logical_emit_message(true, 'bulk', repeat('x', 3000000))";
const SLEEPERS: &str = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";

/// Recovery reads this file first, and blocks if it is a FIFO.
const ORIGINS: &str = "data/pg_logical/replorigin_checkpoint";

impl Server {
    fn run(&self, sql: &str) -> String {
        self.query(sql, "60").expect(sql)
    }

    fn wait_until(&self, condition: &str) {
        until(condition, || {
            self.run(&format!("SELECT {condition}")) == "t"
        });
    }

    fn open_transaction(&mut self, sql: &str) {
        self.in_the_background(&format!("BEGIN; {sql}; SELECT pg_sleep(3600)"));
        self.wait_until(&format!("count(*) = 1 {SLEEPERS}"));
    }

    fn end_transaction(&self) {
        self.run(&format!("SELECT pg_terminate_backend(pid) {SLEEPERS}"));
    }

    fn signal_process(&self, name: &str, kind: &str) {
        let sql = format!("SELECT pid FROM pg_stat_activity WHERE backend_type = '{kind}'");
        signal(name, &[self.run(&sql)]);
    }
}

impl Pair {
    pub(super) fn put_load(&mut self, what: Load) {
        match what {
            Load::Batch => {
                self.primary.open_transaction(BATCH);
                self.primary.run("CHECKPOINT");
                self.replay_everything();
                self.standby.run("CHECKPOINT");
            }
            Load::EndBatch => {
                self.primary.end_transaction();
                self.primary
                    .wait_until("count(backend_xid) = 0 FROM pg_stat_activity");
                self.primary.run("CHECKPOINT");
            }
            Load::Bulk => self.primary.open_transaction(BULK),
            Load::Checkpoint => {
                self.primary.signal_process("STOP", "checkpointer");
                self.primary.in_the_background("CHECKPOINT");
            }
            Load::EndCheckpoint => self.primary.signal_all("CONT"),
            Load::KillBackend => {
                let file = self.primary.dir.join(ORIGINS);
                fs::rename(&file, self.dir.join("origins")).expect("a checkpoint writes it");
                done(as_postgres(Path::new("mkfifo")).arg(file));
                self.primary.signal_process("KILL", "walsender");
            }
            Load::EndRecovery => {
                let contents = fs::read(self.dir.join("origins")).expect("read");
                fs::write(self.primary.dir.join(ORIGINS), contents).expect("write");
            }
            Load::Backlog => {
                self.standby.set("max_standby_streaming_delay", "-1");
                self.primary.run("CREATE TABLE report ()");
                self.replay_everything();
                self.standby.open_transaction("TABLE report");
                self.primary.run("DROP TABLE report");
            }
            Load::EndBacklog => self.standby.end_transaction(),
            Load::UseSlot => self.interrupt_stream("primary_slot_name", "n1"),
            Load::CreateSlot => {
                self.primary
                    .run("SELECT pg_create_physical_replication_slot('n1', true)");
            }
            Load::Disconnect => self.interrupt_stream("primary_conninfo", ""),
            Load::Archive => {
                let name = self.primary.run("SELECT pg_walfile_name(pg_switch_wal())");
                let segment = self.primary.dir.join("data/pg_wal").join(&name);
                fs::hard_link(segment, self.dir.join(name)).expect("link");
            }
        }
    }

    fn replay_everything(&self) {
        let end = self.primary.run("SELECT pg_current_wal_flush_lsn()");
        self.standby
            .wait_until(&format!("pg_last_wal_replay_lsn() >= '{end}'"));
    }

    fn interrupt_stream(&mut self, setting: &'static str, value: &str) {
        self.standby.set(setting, value);
        self.primary
            .wait_until("count(flush_lsn) = 0 FROM pg_stat_replication");
        self.standby
            .wait_until("count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'walreceiver'");
    }

    pub(super) fn sessions(&self) -> Option<String> {
        let log = fs::read_to_string(self.standby.dir.join("log")).ok()?;
        let (_, since_the_crash) = log.rsplit_once("immediate shutdown request")?;
        let consistent = since_the_crash.contains("consistent recovery state reached");
        match self.standby.query("SELECT 1", "2") {
            Ok(_) => Some("open".into()),
            Err(why) if why.is_empty() => None,
            Err(_) if consistent => Some("consistent, closed".into()),
            Err(_) => Some("closed".into()),
        }
    }

    pub(super) fn lag(&self) -> Option<String> {
        let sql = "SELECT count(*) FROM pg_stat_replication WHERE pg_current_wal_flush_lsn() - flush_lsn <= 1048576";
        let near = self.primary.query(sql, "2").ok()? != "0";
        Some(if near { "small" } else { "over 1 MB" }.into())
    }
}
