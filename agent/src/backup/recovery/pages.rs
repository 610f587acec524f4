//! Verifies the checksums of all pages of a recovered copy.
//!
//! A backup may have torn pages, which only its recovery repairs, and `pg_checksums` needs a stopped server. So this
//! costs one restart, and one reading of the data. At worst, a foreign file among the tables counts as damage, which
//! the operator can accept.

use super::{Private, Request, examine, fallback, reopen};
use crate::postgres::tool::ToolError;
use anyhow::Result;
use garden_backup::choice::{Base, Damage};
use std::time::Instant;

/// What is known about the pages of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pages {
    /// All checksums are right.
    Intact,
    /// The data has no checksums.
    Unchecked,
    /// The operator has accepted this damage.
    Damaged(String),
}

/// Returns the result, and a sentence about it. The server runs again afterwards, with an empty log.
pub(super) async fn verify(
    copy: &Private,
    request: &Request,
    backup: &Base,
) -> Result<(Pages, String)> {
    let (programs, began) = (&copy.programs, Instant::now());
    if examine::texts(&copy.session().await?, "SHOW data_checksums").await? != ["on"] {
        let note = "The data has no checksums, so its pages were not verified.";
        return Ok((Pages::Unchecked, note.into()));
    }
    programs.doing("verifying the checksums");
    copy.stop().await?;
    let tool = programs.tool("pg_checksums", &["--check", "-D"]);
    let damage = match programs.run(tool.arg(&request.dir)).await {
        Ok(_) => None,
        Err(error) => match error.downcast_ref() {
            Some(ToolError::Failed { status, said, .. }) if status.code() == Some(1) => {
                Some(format!("the copy has damaged pages: {said}"))
            }
            _ => return Err(error),
        },
    };
    if let Some(damage) = damage.clone().filter(|_| !request.preference.accept_damage) {
        return Err(fallback::blame(backup, Damage::Known(damage)));
    }
    reopen(copy, request.purpose).await?;
    let seconds = began.elapsed().as_secs_f64();
    let took = format!("Verifying the checksums of all pages took {seconds:.1} s.");
    Ok(match damage {
        None => (Pages::Intact, took),
        Some(damage) => {
            let note = format!(
                "{took} Warning: {damage}. No standby can be cloned from this data until those tables and indexes are repaired or dropped."
            );
            (Pages::Damaged(damage), note)
        }
    })
}
