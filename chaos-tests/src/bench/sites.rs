//! Swaps two sites under load. In every second round, the link between them is cut at a random moment.

use super::Figures;
use crate::builder::Builder;
use crate::pgbench::Pgbench;
use crate::sites::{Sites, Swap};
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The name of the count of acknowledged commits that are lost.
pub const LOST: &str = "site swap: commits lost in all rounds";

/// The name of the count of errors that the clients of PgBouncer get.
pub const ERRORS: &str = "site swap: client errors in all rounds";

/// The cut outlasts the command's timeout, so that the command cannot just wait for the link.
const CUT: Duration = Duration::from_secs(9);
const TIMEOUT: [&str; 2] = ["--timeout", "5"];

pub(super) async fn measure(builder: Builder, rounds: usize, figures: &mut Figures) -> Result<()> {
    let sites = Sites::start(builder).await?;
    let clients = Pgbench::new(&sites.settle().await?.from.cluster, sites.bouncer.port).await?;
    let (mut errors, mut window) = (0, Duration::ZERO);
    let swaps = async {
        for round in 0..rounds {
            let swap = sites.settle().await?;
            let event = async {
                if round % 2 == 1 {
                    return with_cut(&sites, swap, window.mul_f64(fastrand::f64())).await;
                }
                window = healthy(swap).await?;
                Ok("site swap: pause, s")
            };
            let (row, noticed) = clients.during(event).await?;
            figures.note(row, noticed.pause.as_secs_f64());
            errors += noticed.errors.len();
            noticed
                .errors
                .iter()
                .for_each(|error| figures.progress.say(error));
        }
        Ok(())
    };
    let lost = sites.lost_during(swaps).await?;
    figures.note(LOST, u32::try_from(lost)?.into());
    figures.note(ERRORS, u32::try_from(errors)?.into());
    Ok(())
}

/// Returns the time from the start of the command until the clients continue.
async fn healthy(swap: Swap<'_>) -> Result<Duration> {
    let (began, mut window) = (Instant::now(), Duration::ZERO);
    let run = swap.watch(&[], |line, _| {
        if line.starts_with("[6/") {
            window = began.elapsed();
        }
        Ok(())
    });
    let (moved, printed) = run.await?;
    ensure!(moved, "{printed}");
    Ok(window)
}

/// Returns the name of the row for the outcome.
async fn with_cut(sites: &Sites, swap: Swap<'_>, after: Duration) -> Result<&'static str> {
    let fault = async {
        for (delay, cut) in [(after, true), (CUT, false)] {
            sleep(delay).await;
            sites.wal.cut(cut);
            sites.control.cut(cut);
        }
    };
    let (moved, printed) = tokio::join!(swap.run(&TIMEOUT), fault).0?;
    let stayed = std::ptr::eq(sites.settle().await?.from, swap.from);
    ensure!(moved != stayed, "{printed}");
    Ok(match (moved, printed.contains("was cancelled")) {
        (true, _) => "site swap with a cut link, finished: pause, s",
        (false, true) => "site swap with a cut link, cancelled: pause, s",
        (false, false) => "site swap with a cut link, refused: pause, s",
    })
}
