//! Shows that `pg_basebackup` accepts the options of `postgresql.basebackup`. The program has no dry run, but it connects
//! only after it has checked its options. So it is sent to a port of the agent, which waits for that connection.

use crate::postgres::context::{SHORT_PROGRAM_LIMIT, chain};
use crate::postgres::shared::JobCx;
use crate::postgres::shared::tool::{self, Tool};
use std::net::Ipv4Addr;
use tokio::net::TcpListener;

/// Fails with the program's complaint if it refuses the options.
pub(super) async fn run(job: &JobCx) -> Result<(), String> {
    let config = job.ctx().config();
    let options = &config.postgresql.basebackup_options;
    if options.is_empty() {
        return Ok(());
    }
    let unchecked = |why: String| format!("postgresql.basebackup cannot be checked: {why}");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let listener = listener.map_err(|err| unchecked(chain(&err)))?;
    let address = listener
        .local_addr()
        .map_err(|err| unchecked(chain(&err)))?;
    // The last options count, and nothing can be written below `/dev/null`.
    let trial = Tool::new(job.ctx().bin("pg_basebackup"), options)
        .arg("--pgdata=/dev/null/trial")
        .arg(format!("--host={}", address.ip()))
        .arg(format!("--port={}", address.port()))
        .env("LC_ALL", "C")
        .dies_with_us();
    tokio::select! {
        accepted = listener.accept() => accepted.map(drop).map_err(|err| unchecked(chain(&err))),
        output = tool::run(trial) => {
            let said = output.map_err(|err| unchecked(chain(&err)))?.last_words();
            Err(format!("pg_basebackup refuses the options of postgresql.basebackup: {said}"))
        }
        () = tokio::time::sleep(SHORT_PROGRAM_LIMIT) => Err(unchecked("pg_basebackup does not respond".into())),
    }
}
