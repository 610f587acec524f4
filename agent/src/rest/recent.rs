//! Reuses the responses of the costly checks, for requests with `max_age`. These checks log in to every member, fetch
//! WAL and run programs, and each refused login is a line in PostgreSQL's log.
//!
//! A response is reused only for as long as its result had lasted when it was made. So a short problem is soon
//! tested again, and a lasting one less and less often. A request without `max_age` always tests, and its result
//! replaces the kept one: `gardenctl doctor` after a repair also ends the alert.

use super::answer::Answer;
use super::extract::Parameters;
use super::shared::Shared;
use crate::clock;
use axum::extract::State;
use garden_config::AgentConfig;
use garden_report::rest::Query;
use proto::dcs::{PgRole, PgState};
use proto::ids::MemberName;
use proto::time::MonoTime;
use serde_json::Value;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// `GET /garden/logins`.
pub(super) async fn logins(
    State(shared): State<Arc<Shared>>,
    Parameters(query): Parameters,
) -> Answer {
    let test = super::logins::logins(State(shared.clone()));
    let kept = &shared.recent.logins;
    kept.or(&shared, max_age(&query), test).await
}

/// `GET /garden/restart`.
pub(super) async fn outlook(
    State(shared): State<Arc<Shared>>,
    Parameters(query): Parameters,
) -> Answer {
    let max_age = max_age(&query);
    let test = super::maintenance::outlook(State(shared.clone()), Parameters(query));
    shared.recent.outlook.or(&shared, max_age, test).await
}

fn max_age(query: &Query) -> Option<Duration> {
    query.get("max_age")?.parse().ok().map(Duration::from_secs)
}

/// The kept responses.
#[derive(Default)]
pub(super) struct Recent {
    logins: Slot,
    outlook: Slot,
}

#[derive(Default)]
struct Slot {
    kept: Mutex<Option<(Situation, Lasting, Answer)>>,
    /// Held by a request with `max_age`, so that the members' requests share one test.
    turn: tokio::sync::Mutex<()>,
}

impl Slot {
    async fn or(
        &self,
        shared: &Shared,
        max_age: Option<Duration>,
        test: impl Future<Output = Answer>,
    ) -> Answer {
        let lock = || self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let asked = clock::now();
        let _turn = match max_age {
            Some(_) => Some(self.turn.lock().await),
            None => None,
        };
        let situation = Situation::of(shared);
        let kept = lock().clone().filter(|(then, ..)| then.is(&situation));
        if let (Some((_, lasting, answer)), Some(max_age)) = (&kept, max_age)
            && lasting.holds(asked, max_age)
        {
            return answer.clone();
        }
        let answer = test.await;
        let before = kept.map(|(_, lasting, _)| lasting);
        *lock() = answer.document().map(|document| {
            let lasting = Lasting::after(before, statements(&document), clock::now());
            (situation, lasting, answer.clone())
        });
        answer
    }
}

/// What a result depends on. A reload, a change of role, and a member that comes or goes need a new test.
#[derive(Clone)]
struct Situation {
    config: Arc<AgentConfig>,
    own: (PgRole, PgState),
    running: Vec<MemberName>,
}

impl Situation {
    fn of(shared: &Shared) -> Self {
        let published = shared.published();
        let members = published.last_view.iter().flat_map(|view| &view.members);
        let running = members.filter(|(_, member)| member.record.is_running());
        Self {
            config: shared.config(),
            own: (published.role, published.state),
            running: running.map(|(name, _)| name.clone()).collect(),
        }
    }

    fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.config, &other.config)
            && self.own == other.own
            && self.running == other.running
    }
}

/// A series of tests with the same result.
#[derive(Clone, Copy)]
struct Lasting {
    statements: usize,
    first: MonoTime,
    last: MonoTime,
}

impl Lasting {
    fn after(before: Option<Self>, statements: usize, now: MonoTime) -> Self {
        let same = before.filter(|before| before.statements == statements);
        Self {
            statements,
            first: same.map_or(now, |same| same.first),
            last: now,
        }
    }

    fn holds(self, asked: MonoTime, max_age: Duration) -> bool {
        asked <= self.last + self.last.since(self.first).min(max_age)
    }
}

/// The number of values in a response, which changes when a problem comes or goes. The texts cannot be compared,
/// because that of a lasting problem may name the latest WAL file.
fn statements(value: &Value) -> usize {
    match value {
        Value::Null => 0,
        Value::Array(items) => items.iter().map(statements).sum(),
        Value::Object(fields) => fields.values().map(statements).sum(),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The minutes at which the checks run during four hours, if they are requested each minute.
    fn tests(result: impl Fn(u64) -> Value) -> Vec<u64> {
        let (mut lasting, max_age) = (None::<Lasting>, Duration::from_mins(30));
        let is_tested = |minute: &u64| {
            let now = MonoTime::default() + Duration::from_secs(minute * 60);
            if lasting.is_some_and(|lasting| lasting.holds(now, max_age)) {
                return false;
            }
            lasting = Some(Lasting::after(lasting, statements(&result(*minute)), now));
            true
        };
        (0..240).filter(is_tested).collect()
    }

    #[test]
    fn a_lasting_problem_is_tested_less_and_less_often() {
        let minutes = tests(|minute| json!({"problems": [format!("cannot fetch {minute}")]}));
        assert_eq!(minutes, [0, 1, 3, 7, 15, 31, 62, 93, 124, 155, 186, 217]);
    }

    #[test]
    fn a_short_problem_is_tested_again_at_the_next_request() {
        let minutes = tests(|minute| json!({"obstacle": (minute == 62).then_some("refused")}));
        assert!(
            minutes.contains(&62) && minutes.contains(&63),
            "{minutes:?}"
        );
    }
}
