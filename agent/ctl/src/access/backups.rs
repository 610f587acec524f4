//! Asks the members about the backups.

use crate::access::cluster::Cluster;
use crate::access::session::{QUESTION_LIMIT, Session};
use crate::error::chain;
use garden_client::http::{HttpError, HttpResponse};
use garden_report::findings::{Replies, Reply};

impl Session {
    /// What every member has in memory about the backups.
    pub async fn backups(&self, cluster: &Cluster) -> Replies {
        let is_agent = |name: &_| {
            let record = cluster.view.member(name);
            record.is_some_and(|record| record.capabilities.is_some())
        };
        let mut urls = cluster.contacts();
        urls.retain(|name, _| is_agent(name));
        let mut answers = self
            .ask_all(&cluster.scope, &urls, Some("backup"), QUESTION_LIMIT)
            .await;
        let mut replies = Replies::new();
        for (name, _) in cluster.members() {
            let reply = match answers.remove(name) {
                Some(answer) => reply(answer),
                None if is_agent(name) => Reply::Unanswered(String::from("it has no address")),
                None => Reply::Patroni,
            };
            replies.insert(name.clone(), reply);
        }
        replies
    }
}

/// Reads the response of a garden-agent to `GET /backup`.
pub fn reply(answer: Result<HttpResponse, HttpError>) -> Reply {
    match answer {
        Ok(response) => {
            let document = response.json().unwrap_or_default();
            Reply::parse(response.status.as_u16(), &document)
        }
        Err(err) => Reply::Unanswered(chain(&err)),
    }
}
