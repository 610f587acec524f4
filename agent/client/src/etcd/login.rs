//! The login to an etcd with authentication.
//!
//! Each login costs etcd about a tenth of a second of CPU time, even if the client has disconnected
//! meanwhile, and after a restart of etcd all agents log in at the same time. So this process logs
//! in once for all of its connections, gives a busy etcd enough time to answer, and increases its
//! backoff after each refused login.

use super::error::{Fault, classify};
use etcd_client::Client;
use garden_guardian::clock;
use hyper::header::HeaderValue;
use proto::time::{MonoTime, human};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a server may take for a login.
const LOGIN_LIMIT: Duration = Duration::from_secs(20);

/// If a login takes longer than this, the etcd server may be hung, so the login is also sent to
/// another server.
const SLOW: Duration = Duration::from_secs(2);

/// The initial and the maximum backoff after etcd has refused a login.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// The etcd credentials and authentication token, which all connections of this process share.
pub struct Login {
    /// Name and password.
    user: Mutex<Option<(String, String)>>,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    /// The sequence number of the current token. An error that concerns an older token does not
    /// invalidate the current token.
    generation: u64,
    token: Token,
    /// Servers with a login in progress, and when each login began.
    asked: Vec<(Arc<str>, MonoTime)>,
    refused: Option<Refusal>,
}

#[derive(Default)]
enum Token {
    #[default]
    Missing,
    /// Authentication is not enabled in etcd, so no token is needed.
    Needless,
    Valid(HeaderValue),
}

struct Refusal {
    fault: Fault,
    pause: Duration,
    until: MonoTime,
}

impl State {
    /// Whether to log in at this server now. If so, notes that the login has begun.
    fn begin(&mut self, url: &Arc<str>, now: MonoTime) -> bool {
        let waits = self
            .refused
            .as_ref()
            .is_some_and(|refusal| now < refusal.until);
        let busy = |(asked, at): &(Arc<str>, MonoTime)| asked == url || now.since(*at) < SLOW;
        if !matches!(self.token, Token::Missing) || waits || self.asked.iter().any(busy) {
            return false;
        }
        self.asked.push((url.clone(), now));
        true
    }

    fn end(&mut self, url: &Arc<str>, result: Result<Token, Fault>, now: MonoTime) {
        self.asked.retain(|(asked, _)| asked != url);
        match result {
            Ok(token) => {
                self.generation += 1;
                (self.token, self.refused) = (token, None);
            }
            // Another server may have accepted our login meanwhile.
            Err(_) if !matches!(self.token, Token::Missing) => {}
            Err(fault) => {
                let last = self.refused.take().map(|refusal| refusal.pause * 2);
                // The login did not reach the server and caused no load, so no backoff is needed.
                let pause = match fault {
                    Fault::Away(_) => Duration::ZERO,
                    _ => last.unwrap_or_default().clamp(PAUSE_MIN, PAUSE_MAX),
                };
                let until = now + pause;
                self.refused = Some(Refusal {
                    fault,
                    pause,
                    until,
                });
            }
        }
    }
}

impl Login {
    /// Without a user there is no login, and requests have no token.
    pub fn new(user: Option<(String, String)>) -> Self {
        Self {
            user: Mutex::new(user),
            state: watch::Sender::default(),
        }
    }

    fn user(&self) -> Option<(String, String)> {
        let user = self.user.lock().unwrap_or_else(PoisonError::into_inner);
        user.clone()
    }

    /// Uses another name or password from now on.
    pub fn change(&self, user: Option<(String, String)>) {
        if self.user() == user {
            return;
        }
        *self.user.lock().unwrap_or_else(PoisonError::into_inner) = user;
        self.state.send_modify(|state| {
            state.generation += 1;
            (state.token, state.refused) = (Token::Missing, None);
        });
    }

    /// The token for the next request.
    pub fn token(&self) -> Option<HeaderValue> {
        match &self.state.borrow().token {
            Token::Valid(token) => Some(token.clone()),
            Token::Missing | Token::Needless => None,
        }
    }

    /// Logs in if there is no token, and returns the token's sequence number. The login continues if the caller stops
    /// waiting.
    pub async fn ready(self: &Arc<Self>, url: &Arc<str>, client: &Client) -> Result<u64, Fault> {
        let Some(user) = self.user() else {
            return Ok(0);
        };
        let mut changes = self.state.subscribe();
        let now = clock::now();
        if self.state.send_if_modified(|state| state.begin(url, now)) {
            let (this, url) = (self.clone(), url.clone());
            let client = client.clone();
            tokio::spawn(async move {
                let result = authenticate(client, user).await;
                this.state
                    .send_modify(|state| state.end(&url, result, clock::now()));
            });
        }
        loop {
            {
                let state = changes.borrow_and_update();
                if !matches!(state.token, Token::Missing) {
                    return Ok(state.generation);
                }
                if state.asked.is_empty() {
                    let lost =
                        || Fault::Login(String::from("the authentication token has expired"));
                    let refused = state.refused.as_ref();
                    return Err(refused.map_or_else(lost, |refusal| refusal.fault.clone()));
                }
            }
            // Waiting cannot fail, because `self` keeps the channel's sender alive.
            let _ = changes.changed().await;
        }
    }

    /// Whether a user is configured, and authentication was off in etcd at the last login.
    pub fn seems_needless(&self) -> bool {
        matches!(self.state.borrow().token, Token::Needless)
    }

    /// Whether a login at this server has not been answered yet.
    pub fn is_pending(&self, url: &Arc<str>) -> bool {
        let state = self.state.borrow();
        state.asked.iter().any(|(asked, _)| asked == url)
    }

    /// Whether the login at this server takes so long that the login should also be sent to another
    /// server.
    pub fn is_slow(&self, url: &Arc<str>) -> bool {
        let now = clock::now();
        let slow = |(asked, at): &(Arc<str>, MonoTime)| asked == url && now.since(*at) >= SLOW;
        self.state.borrow().asked.iter().any(slow)
    }

    /// Discards the token with this sequence number. etcd rejects a token after a restart, or when the token is too
    /// old.
    pub fn expired(&self, generation: u64) {
        self.state.send_if_modified(|state| {
            let current = state.generation == generation;
            if current {
                state.token = Token::Missing;
            }
            current
        });
    }

    /// The sequence number of the current authentication token.
    pub fn generation(&self) -> u64 {
        self.state.borrow().generation
    }
}

async fn authenticate(client: Client, (name, password): (String, String)) -> Result<Token, Fault> {
    let answer = timeout(
        LOGIN_LIMIT,
        client.auth_client().authenticate(name, password),
    )
    .await;
    let answer =
        answer.map_err(|_| Fault::Busy(format!("no login within {}", human(LOGIN_LIMIT))))?;
    match answer {
        Ok(response) => match HeaderValue::from_str(response.token()) {
            Ok(token) => Ok(Token::Valid(token)),
            Err(err) => Err(Fault::Away(format!("the token cannot be used: {err}"))),
        },
        Err(err) => match classify(&err) {
            // Patroni accepts this, too: a user is configured, but authentication is not enabled.
            Fault::AuthOff => Ok(Token::Needless),
            fault => Err(fault),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> MonoTime {
        MonoTime(millis * 1_000_000)
    }

    #[test]
    fn one_login_at_a_time_and_a_second_server_only_when_the_first_is_slow() {
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        let mut state = State::default();
        assert!(state.begin(&a, at(0)));
        assert!(!state.begin(&a, at(100)) && !state.begin(&b, at(1900)));
        assert!(state.begin(&b, at(2000)));
        assert!(!state.begin(&a, at(9000)), "it has not answered yet");
        state.end(&b, Ok(Token::Needless), at(9100));
        state.end(&a, Err(Fault::Busy(String::new())), at(20_000));
        assert!(matches!(state.token, Token::Needless) && !state.begin(&a, at(20_001)));
    }

    #[test]
    fn a_refused_password_is_tried_again_with_growing_pauses() {
        let url: Arc<str> = "a".into();
        let mut state = State::default();
        let tries = (0..60).filter(|second| {
            let begun = state.begin(&url, at(second * 1000));
            if begun {
                let refused = Fault::Credentials(String::from("wrong"));
                state.end(&url, Err(refused), at(second * 1000));
            }
            begun
        });
        assert_eq!(tries.collect::<Vec<u64>>(), [0, 1, 3, 7, 15, 30, 45]);
    }
}
