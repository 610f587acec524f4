//! A PostgreSQL that runs and refuses our sessions: the log says so, with the user and what to do.

use super::monitor::MonitorError;
use crate::log::Pauses;
use crate::postgres::connect::target::credentials;
use crate::postgres::connect::{Role, user_of};
use garden_client::postgres::ConnectError;
use garden_config::PostgresConfig;
use proto::core::reason::Cause;
use proto::core::seen::Sql;
use proto::time::MonoTime;
use std::time::Duration;

/// A server that starts or stops refuses for a moment; that is no news.
const PATIENCE: Duration = Duration::from_secs(2);

/// First pause between two lines of one kind; it doubles.
const FIRST_PAUSE: Duration = Duration::from_secs(30);

/// The longest pause between two attempts: each leaves two lines in PostgreSQL's own log.
const LONGEST_REST: Duration = Duration::from_secs(2);

/// What was told.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    since: Option<MonoTime>,
    /// Not asked again before this.
    until: MonoTime,
    /// What the last look has found.
    verdict: Sql,
    told: Pauses,
}

impl Refusals {
    /// The last verdict, while the next attempt has time: the more, the longer nothing changes.
    pub(crate) fn rests(&self, now: MonoTime) -> Option<Sql> {
        (now < self.until).then(|| self.verdict.clone())
    }

    /// A look has failed.
    pub(crate) fn note(
        &mut self,
        err: &MonitorError,
        verdict: &Sql,
        pg: &PostgresConfig,
        now: MonoTime,
    ) {
        if self.verdict != *verdict {
            self.since = None;
            self.verdict = verdict.clone();
        }
        if *verdict == Sql::Rejecting {
            // It starts, which may take hours, and somebody waits for the moment of its end.
            self.postpone(now, 10, LONGEST_REST / 4);
        }
        let Some((text, advice)) = refusal(err) else {
            return;
        };
        if self.postpone(now, 4, LONGEST_REST) >= PATIENCE
            && self.told.problem(text, now, FIRST_PAUSE)
        {
            let user = user_of(credentials(pg, Role::Superuser));
            tracing::warn!("PostgreSQL refuses our login as {user}: {text}: {advice}");
        }
    }

    /// Rests for a part of the time that it has lasted, which is returned.
    fn postpone(&mut self, now: MonoTime, part: u32, longest: Duration) -> Duration {
        let lasts = now.since(*self.since.get_or_insert(now));
        self.until = now + (lasts / part).min(longest);
        lasts
    }

    /// The server is gone.
    pub(crate) fn forget(&mut self) {
        self.since = None;
        self.until = MonoTime::default();
    }

    /// A look has succeeded.
    pub(crate) fn over(&mut self) {
        if !self.told.is_empty() {
            tracing::info!("PostgreSQL accepts our login again");
        }
        self.told.clear();
        self.since = None;
    }
}

/// What the server said, and what helps; `None` when it refuses nobody in particular.
fn refusal(err: &MonitorError) -> Option<(&str, &'static str)> {
    let MonitorError::Connect(
        err
        @ (ConnectError::Other(text) | ConnectError::Denied(_, text) | ConnectError::Full(text)),
    ) = err
    else {
        return None;
    };
    let advice = match err.cause() {
        Some(Cause::WrongPassword) => {
            "postgresql.authentication.superuser needs the password that the database has"
        }
        Some(Cause::LoginRejected) => {
            "pg_hba.conf (postgresql.pg_hba) needs a line for this user, and the user has to exist"
        }
        Some(Cause::TooManyConnections) => {
            "end sessions, or raise max_connections or superuser_reserved_connections"
        }
        Some(Cause::NoDatabase) => "postgresql.database has to name a database that exists",
        _ => "see postgresql.authentication.superuser and the log of PostgreSQL",
    };
    Some((text, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_refused_for_long_asks_less_often() {
        let pg = |seconds: u64| MonoTime(seconds * 1_000_000_000);
        let mut refusals = Refusals {
            since: Some(pg(100)),
            ..Refusals::default()
        };
        for (now, rest) in [(100, 0), (104, 1), (108, 2), (200, 2)] {
            refusals.postpone(pg(now), 4, LONGEST_REST);
            let rests = |at| refusals.rests(pg(at)).is_some();
            assert!(!rests(now + rest) && (rest == 0 || rests(now)));
        }
    }

    #[test]
    fn who_is_refused_is_told_what_helps() {
        let advice = |err| refusal(&MonitorError::Connect(err)).map(|(_, advice)| advice);
        let denied = |cause| advice(ConnectError::Denied(cause, String::new()));
        assert!(denied(Cause::WrongPassword).is_some_and(|a| a.contains("password")));
        assert!(denied(Cause::LoginRejected).is_some_and(|a| a.contains("pg_hba")));
        assert!(advice(ConnectError::Other(String::from("TLS"))).is_some());
        let full = ConnectError::Full(String::from("sorry, too many clients already (53300)"));
        assert!(advice(full).is_some_and(|a| a.contains("max_connections")));
        for nobody in [
            ConnectError::Silent(String::from("no session within 3s")),
            ConnectError::Rejecting(String::from("starting up (57P03)")),
            ConnectError::Refused(String::new()),
        ] {
            assert_eq!(advice(nobody), None);
        }
    }
}
