//! Creates, advances and drops replication slots on the local server.
//!
//! `advance` advances a standby's copies of logical slots, `proof` verifies that such a copy is usable,
//! `sync_worker` restarts PostgreSQL's slot synchronization, and `advance_wal` protects the consumers in a failover.
//! Copying a slot needs a restart, and is therefore a job.

mod advance;
pub(super) mod advance_wal;
pub(super) mod proof;
pub(super) mod sync_worker;

pub use advance::advance_copies;

use super::connect;
use super::context::PgContext;
use garden_client::postgres;
use garden_client::postgres::ConnectError;
use proto::core::judge::slots::SlotPlan;
use proto::wal::Lsn;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_postgres::Client;

/// The timeout for slot statements, except advancing a logical slot. Creating a logical slot waits for running
/// transactions.
pub(super) const STATEMENT_LIMIT: Duration = Duration::from_secs(10);

/// The `application_name` of these sessions.
const APPLICATION: &str = "Patroni slots";

/// One step of a plan: its description and its SQL.
struct Step {
    what: String,
    sql: &'static str,
    name: String,
    /// Second argument: a position or a plugin.
    argument: Option<String>,
}

/// These statements are idempotent: they skip a slot that already exists, is already dropped, or is already past the
/// position (PostgreSQL rejects moving a slot back). Names and positions are bind parameters.
const CREATE_PHYSICAL: &str = "SELECT 1 FROM pg_catalog.pg_create_physical_replication_slot($1, true) \
    WHERE NOT EXISTS (SELECT 1 FROM pg_catalog.pg_replication_slots WHERE slot_name = $1)";
const CREATE_LOGICAL: &str = "SELECT 1 FROM pg_catalog.pg_create_logical_replication_slot($1, $2) \
    WHERE NOT EXISTS (SELECT 1 FROM pg_catalog.pg_replication_slots WHERE slot_name = $1)";
const ADVANCE: &str = "SELECT 1 FROM pg_catalog.pg_replication_slots s, \
    LATERAL pg_catalog.pg_replication_slot_advance(s.slot_name, $2::text::pg_lsn) \
    WHERE s.slot_name = $1 AND NOT s.active \
    AND COALESCE(s.confirmed_flush_lsn, s.restart_lsn) < $2::text::pg_lsn";
const DROP: &str = "SELECT pg_catalog.pg_drop_replication_slot(slot_name) \
    FROM pg_catalog.pg_replication_slots WHERE slot_name = $1 AND NOT active";

/// Groups identical failures, because thousands of slots may fail for the same reason.
#[derive(Default)]
struct Failures {
    /// For each statement and error: the first step that failed, and the number of further ones.
    all: BTreeMap<(&'static str, String), (String, usize)>,
    /// The error, once `max_replication_slots` is reached.
    full: Option<String>,
    count: usize,
}

impl Failures {
    fn add(&mut self, step: &Step, err: String) {
        if err.contains(SLOTS_USED_UP) {
            self.full = Some(err.clone());
        }
        self.count += 1;
        self.all
            .entry((step.sql, err))
            .and_modify(|(_, more)| *more += 1)
            .or_insert_with(|| (step.what.clone(), 0));
    }

    fn sentences(self) -> impl Iterator<Item = String> {
        self.all.into_iter().map(|((_, err), (first, more))| {
            let others = match more {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            let help = if err.contains(SLOTS_USED_UP) {
                ": raise max_replication_slots"
            } else {
                ""
            };
            format!("{first}{others}: {err}{help}")
        })
    }
}

/// `max_replication_slots` is reached (PostgreSQL documentation, "PostgreSQL Error Codes").
const SLOTS_USED_UP: &str = "(53400)";

/// Creates, advances and drops slots, and continues after errors. Returns one message for each kind of error. Copies of
/// logical slots are advanced by [`advance_copies`].
pub async fn carry_out(ctx: &PgContext, plan: &SlotPlan) -> Vec<String> {
    let mut errors = Vec::new();
    let mut failures = Failures::default();
    for (database, steps) in by_database(plan) {
        let place = database.as_deref().unwrap_or("the default database");
        let of_a_database = database.is_some();
        if of_a_database && !ctx.patience.allows(place, Instant::now()) {
            continue;
        }
        let session = match &database {
            Some(_) => connect::superuser_to(ctx, database.as_deref(), APPLICATION)
                .await
                .map(Arc::new),
            None => connect::or_monitoring(ctx, connect::superuser_as(ctx, APPLICATION).await),
        };
        let client = match session {
            Ok(client) => client,
            Err(err) => {
                ctx.patience.note(place, false, Instant::now());
                errors.push(format!("could not connect to {place}: {err}"));
                continue;
            }
        };
        let before = failures.count;
        for step in steps {
            let creates = [CREATE_PHYSICAL, CREATE_LOGICAL].contains(&step.sql);
            if let Some(full) = failures.full.clone().filter(|_| creates) {
                failures.add(&step, full);
            } else if let Err(err) = step.run(&client).await {
                failures.add(&step, err.to_string());
            } else if creates || step.sql == DROP {
                // Logged because an invalidated slot is recreated under the same name, which would otherwise go
                // unnoticed.
                tracing::info!("replication slots: {}", step.what);
            }
        }
        ctx.patience
            .note(place, failures.count == before, Instant::now());
        // Reset the timeout, because this may be the shared monitoring session.
        let _ = client.batch_execute("RESET statement_timeout").await;
    }
    errors.extend(failures.sentences());
    errors
}

/// Groups the steps by database; `None` means any database. Drops come first, because a slot may be replaced by one of
/// another type with the same name.
fn by_database(plan: &SlotPlan) -> BTreeMap<Option<String>, Vec<Step>> {
    let mut steps: BTreeMap<Option<String>, Vec<Step>> = BTreeMap::new();
    let anywhere = steps.entry(None).or_default();
    anywhere.extend(
        plan.drop
            .iter()
            .map(|name| Step::new("drop", DROP, name, None)),
    );
    let create = |name: &String| Step::new("create physical", CREATE_PHYSICAL, name, None);
    anywhere.extend(plan.create_physical.iter().map(create));
    anywhere.extend(
        plan.advance
            .iter()
            .map(|(name, to)| Step::advance(name, *to)),
    );
    for (name, database, plugin) in &plan.create_logical {
        let step = Step::new("create logical", CREATE_LOGICAL, name, Some(plugin.clone()));
        steps.entry(Some(database.clone())).or_default().push(step);
    }
    steps.retain(|_, steps| !steps.is_empty());
    steps
}

impl Step {
    fn new(what: &str, sql: &'static str, name: &str, argument: Option<String>) -> Self {
        let what = format!("{what} slot {name:?}");
        Self {
            what,
            sql,
            name: name.to_owned(),
            argument,
        }
    }

    fn advance(name: &str, to: Lsn) -> Self {
        Self::new("advance", ADVANCE, name, Some(to.to_string()))
    }

    async fn run(&self, client: &Client) -> Result<(), ConnectError> {
        let failed = |err: tokio_postgres::Error| connect::classify(&err);
        let work = async {
            let limit = format!("SET statement_timeout = {}", STATEMENT_LIMIT.as_millis());
            client.batch_execute(&limit).await.map_err(failed)?;
            match &self.argument {
                Some(argument) => client.execute(self.sql, &[&self.name, argument]).await,
                None => client.execute(self.sql, &[&self.name]).await,
            }
            .map_err(failed)
        };
        // Slightly longer than `statement_timeout`, in case the server does not respond at all.
        let limit = STATEMENT_LIMIT + postgres::CONNECT_LIMIT;
        match tokio::time::timeout(limit, work).await {
            Ok(result) => result.map(|_| ()),
            Err(_) => Err(ConnectError::Silent(format!(
                "no answer within {}",
                proto::time::human(limit)
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logical_work_goes_to_its_database_and_drops_come_first() {
        let plan = SlotPlan {
            create_physical: vec!["a".into()],
            create_logical: vec![("l".into(), "db".into(), "pgoutput".into())],
            advance: vec![("p".into(), Lsn(1))],
            drop: vec!["old".into()],
            ..SlotPlan::default()
        };
        let steps = by_database(&plan);
        let shown: Vec<(Option<&str>, Vec<&str>)> = steps
            .iter()
            .map(|(db, steps)| {
                (
                    db.as_deref(),
                    steps.iter().map(|s| s.what.as_str()).collect(),
                )
            })
            .collect();
        assert_eq!(
            shown,
            [
                (
                    None,
                    vec![
                        "drop slot \"old\"",
                        "create physical slot \"a\"",
                        "advance slot \"p\""
                    ]
                ),
                (Some("db"), vec!["create logical slot \"l\""]),
            ]
        );
    }

    #[test]
    fn an_empty_plan_opens_no_session() {
        assert!(by_database(&SlotPlan::default()).is_empty());
    }
}
