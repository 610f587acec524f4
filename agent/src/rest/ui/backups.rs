//! What the members report about the backups, for the status page.

use super::collect::ASK_LIMIT;
use crate::clock;
use crate::rest::shared::Shared;
use garden_client::http::{HttpClient, HttpError, sibling_url};
use garden_report::findings::{self, Replies, Reply};
use garden_report::overview::Facts;
use hyper::Method;
use proto::causes::chain;
use proto::ids::MemberName;
use proto::time::MonoTime;
use std::time::Duration;
use tokio::task::JoinSet;

/// Each request needs a connection of its own.
const EVERY: Duration = Duration::from_secs(3);

/// The last replies, with their time and the leader of that time.
#[derive(Default)]
pub(super) struct Backups(Option<(MonoTime, Option<MemberName>, Replies)>);

impl Backups {
    /// Adds the replies of the members that have responded to the first request, after [`ASK_LIMIT`] at most.
    pub(super) async fn complete(&mut self, shared: &Shared, facts: &mut Facts) {
        let leader = facts.leader().cloned();
        let kept = self.0.take();
        let last =
            match kept.filter(|(at, led, _)| *led == leader && clock::now().since(*at) < EVERY) {
                Some(last) => last,
                None => (clock::now(), leader, replies(shared, facts).await),
            };
        facts.backups.clone_from(&last.2);
        self.0 = Some(last);
    }
}

async fn replies(shared: &Shared, facts: &Facts) -> Replies {
    let (mut replies, mut requests) = (Replies::new(), JoinSet::new());
    for (name, record) in facts.members() {
        if *name == shared.published().settings.me {
            let state = shared.state.backup.state().as_ref().clone();
            replies.insert(name.clone(), Reply::State(Box::new(state)));
        } else if record.capabilities.is_none() {
            replies.insert(name.clone(), Reply::Patroni);
        } else if facts.report(name).is_some() {
            let (client, name) = (shared.state.peers.client(), name.clone());
            let url = record.api_url.clone().unwrap_or_default();
            requests.spawn(async move {
                let reply = ask(&client, &url).await;
                (
                    name,
                    reply.unwrap_or_else(|err| Reply::Unanswered(chain(&err))),
                )
            });
        }
    }
    replies.extend(requests.join_all().await);
    replies
}

async fn ask(client: &HttpClient, api_url: &str) -> Result<Reply, HttpError> {
    let url = sibling_url(api_url, "backup")?;
    let response = client.request(Method::GET, &url, None, ASK_LIMIT).await?;
    let document = response.json().unwrap_or_default();
    Ok(Reply::parse(response.status.as_u16(), &document))
}

/// The lines of the section about backups. Their findings are among the problems.
pub(super) fn lines(facts: &Facts) -> Vec<String> {
    let reply = facts.leader().and_then(|name| facts.backups.get(name));
    let why = match reply {
        Some(Reply::State(state)) if state.leads => {
            let summary = findings::summary(state);
            return [summary]
                .into_iter()
                .chain(findings::activity(state))
                .collect();
        }
        Some(Reply::Patroni) => "the leader runs Patroni",
        Some(Reply::Older) => "the leader runs an older agent",
        _ => "no leader has reported them",
    };
    vec![format!("not checked, because {why}")]
}
