//! Sends the steps to the agents.

use crate::access::progress::Progress;
use crate::access::session::{SILENCE_LIMIT, Session};
use crate::error::{CtlResult, lists, says};
use futures_util::future::join_all;
use hyper::Method;
use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use proto::procedure::{RUNNING, Report, Request, Step};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The shortest and the longest pause before a request is repeated.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// The members that take part, with their REST URLs.
pub struct Agents<'a> {
    pub session: &'a Session,
    pub urls: BTreeMap<MemberName, String>,
    pub run: u64,
}

impl Agents<'_> {
    /// Carries out a step on one member, and waits for its end.
    pub async fn ask(&self, name: &MemberName, step: Step) -> CtlResult<Report> {
        let Some(url) = self.urls.get(name) else {
            return says(
                format!("{name} is needed, but takes no part"),
                "do not name it in --without",
            );
        };
        let record = MemberRecord {
            api_url: Some(url.clone()),
            ..MemberRecord::default()
        };
        let body = json!(Request {
            run: self.run,
            step
        })
        .to_string();
        let (progress, began, mut heard) = (
            Progress::start(name.to_string()),
            Instant::now(),
            Instant::now(),
        );
        let outcome = loop {
            let (session, body) = (self.session, Some(body.clone()));
            let request = session.demand(name, &record, Method::POST, "garden/procedure", body);
            let trouble = match request
                .await
                .map(|response| (response.status.as_u16(), response.text()))
            {
                Ok((200, text)) => {
                    break serde_json::from_str(&text).map_err(|err| (err.to_string(), UPDATE));
                }
                Ok((RUNNING, activity)) => {
                    progress.show(&activity);
                    heard = Instant::now();
                    String::new()
                }
                Ok((503, text)) => text,
                Ok((409, text)) => break Err((text, "correct the cause")),
                Ok((401 | 403, text)) => break Err((format!("access is denied ({text})"), ACCESS)),
                Ok((code, _)) => {
                    break Err((
                        format!("its agent does not know this request (status {code})"),
                        UPDATE,
                    ));
                }
                Err(err) if err.is_stranger() => break Err((err.cause(), ADDRESS)),
                Err(err) => err.cause(),
            };
            // An agent is unreachable while it restarts. A step itself has no time limit.
            if heard.elapsed() > SILENCE_LIMIT {
                break Err((
                    trouble,
                    "start its agent, or add --without MEMBER if its machine is lost",
                ));
            }
            tokio::time::sleep((began.elapsed() / 20).clamp(PAUSES.0, PAUSES.1)).await;
        };
        progress.clear();
        outcome.or_else(|(why, advice)| {
            let (text, quotes) = split_quotes(&why);
            lists(format!("{name}: {text}"), quotes, advice)
        })
    }

    /// Carries out a step on all members but `except` at the same time. A failure does not interrupt the others.
    pub async fn each(
        &self,
        step: Step,
        except: Option<&MemberName>,
    ) -> BTreeMap<MemberName, CtlResult<Report>> {
        let names = self.urls.keys().filter(|name| Some(*name) != except);
        join_all(names.map(|name| async move { (name.clone(), self.ask(name, step).await) }))
            .await
            .into_iter()
            .collect()
    }

    /// Like [`Self::each`], but returns the first failure.
    pub async fn all(
        &self,
        step: Step,
        except: Option<&MemberName>,
    ) -> CtlResult<BTreeMap<MemberName, Report>> {
        self.each(step, except)
            .await
            .into_iter()
            .map(|(name, report)| Ok((name, report?)))
            .collect()
    }
}

/// Separates an agent's message from the lines of `pg_upgrade`'s files that it quotes. Their mark shows them as quotes,
/// so that a name with a line break cannot pass for a message.
pub fn split_quotes(message: &str) -> (&str, Vec<String>) {
    let mut parts = message.split("\n    ");
    let text = parts.next().unwrap_or_default();
    (text, parts.map(|line| format!("    > {line}")).collect())
}

const UPDATE: &str = "install this version of garden-agent on all members";
const ADDRESS: &str =
    "correct its restapi.connect_address, or add --without MEMBER if its machine is lost";
const ACCESS: &str =
    "run the command with a member's configuration, from a host in restapi.allowlist";
