//! Handles a running PostgreSQL that rejects the agent's logins: backs off, and logs the user and advice.

use super::monitor::MonitorError;
use crate::log::Pauses;
use crate::postgres::connect::target::credentials;
use crate::postgres::connect::{Role, user_of};
use crate::postgres::context::vitals;
use garden_client::postgres::ConnectError;
use garden_config::PostgresConfig;
use proto::core::reason::{Cause, Diagnosis};
use proto::core::seen::Sql;
use proto::time::MonoTime;
use std::time::Duration;

/// Rejections that end within this time are not logged, because they are normal during a start or shutdown.
const PATIENCE: Duration = Duration::from_secs(2);

/// The first interval between two identical warnings. It doubles each time.
const FIRST_PAUSE: Duration = Duration::from_secs(30);

/// The longest pause between two attempts: each leaves two lines in PostgreSQL's own log.
const LONGEST_REST: Duration = Duration::from_secs(2);

/// The backoff and the logged warnings for rejected logins.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    since: Option<MonoTime>,
    /// No login is attempted before this time.
    until: MonoTime,
    /// The result of the last attempt.
    verdict: Sql,
    /// The last attempt failed for a reason that later WAL may remove, such as an outdated password.
    pub denied: bool,
    /// The refusal, once it has lasted.
    pub lasting: Option<Diagnosis>,
    told: Pauses,
}

impl Refusals {
    /// The last result, if it is too early for another attempt. The pause grows while the result stays the same.
    pub(crate) fn rests(&self, now: MonoTime) -> Option<Sql> {
        (now < self.until).then(|| self.verdict.clone())
    }

    /// Records a failed attempt.
    pub(crate) fn note(
        &mut self,
        err: &MonitorError,
        verdict: &Sql,
        pg: &PostgresConfig,
        now: MonoTime,
    ) {
        self.denied = matches!(err, MonitorError::Connect(ConnectError::Denied(..)));
        if self.verdict != *verdict {
            self.since = None;
            self.verdict = verdict.clone();
        }
        if *verdict == Sql::Rejecting {
            // PostgreSQL is starting. That may take hours, but its completion must be noticed quickly.
            self.postpone(now, 10, LONGEST_REST / 4);
        }
        if matches!(err, MonitorError::Answer(_) | MonitorError::Timeline(_))
            && self.told.problem(&err.to_string(), now, FIRST_PAUSE)
        {
            tracing::warn!("the state of PostgreSQL is unknown: {err}");
        }
        self.lasting = None;
        let (Some((text, advice)), MonitorError::Connect(cause)) = (refusal(err), err) else {
            return;
        };
        if self.postpone(now, 4, LONGEST_REST) < PATIENCE {
            return;
        }
        self.lasting = vitals::public(cause);
        if self.told.problem(text, now, FIRST_PAUSE) {
            let user = user_of(credentials(pg, Role::Superuser));
            tracing::warn!("PostgreSQL refuses our login as {user}: {text}: {advice}");
        }
    }

    /// Delays the next attempt by the duration of the problem divided by `part`. Returns that duration.
    fn postpone(&mut self, now: MonoTime, part: u32, longest: Duration) -> Duration {
        let lasts = now.since(*self.since.get_or_insert(now));
        self.until = now + (lasts / part).min(longest);
        lasts
    }

    /// Resets the backoff after the server has stopped.
    pub(crate) fn forget(&mut self) {
        self.since = None;
        (self.denied, self.lasting) = (false, None);
        self.until = MonoTime::default();
    }

    /// Records a successful attempt.
    pub(crate) fn over(&mut self) {
        if !self.told.is_empty() {
            tracing::info!("PostgreSQL accepts our login again");
        }
        self.told.clear();
        (self.denied, self.lasting) = (false, None);
        self.since = None;
    }
}

/// The server's message and advice; `None` if the error is not a rejected login.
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
            "close sessions, or raise max_connections or superuser_reserved_connections"
        }
        Some(Cause::NoDatabase) => "postgresql.database has to name a database that exists",
        _ if err.server_fault().is_some() => "see the log of PostgreSQL",
        _ => "see postgresql.authentication.superuser and the log of PostgreSQL",
    };
    Some((text, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_logins_are_retried_at_growing_intervals() {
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
    fn a_rejected_login_is_reported_with_advice() {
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
