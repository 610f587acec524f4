//! Hands a message to the receivers. Their addresses are secrets, so no error quotes any part of one.

use super::child;
use crate::postgres::tool::Tool;
use garden_client::http::{HttpClient, HttpError, HttpOptions, tls_failure};
use garden_config::AgentConfig;
use garden_config::secret::Secret;
use garden_report::notify::{Message, Receiver};
use hyper::Method;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a receiver may take. One that accepts later than this gets the message again.
const LIMIT: Duration = Duration::from_secs(20);

/// Each receiver that was tried, with its result.
pub(super) type Results = Vec<(Receiver, Result<(), String>)>;

/// The receivers that are set.
pub(super) fn receivers(config: &AgentConfig) -> BTreeSet<Receiver> {
    let notify = &config.notify;
    let all = [
        (Receiver::Webhook, &notify.webhook),
        (Receiver::Command, &notify.command),
        (Receiver::Heartbeat, &notify.heartbeat),
    ];
    all.into_iter()
        .filter_map(|(receiver, value)| value.as_ref().map(|_| receiver))
        .collect()
}

/// Sends to the webhook and to the command, at the same time.
pub(super) async fn message(config: &AgentConfig, message: &Message) -> Results {
    let (scope, me) = (&config.scope, config.name.as_str().into());
    let webhook = async {
        let (url, body) = (
            config.notify.webhook.as_ref()?,
            message.json(scope, &me).to_string(),
        );
        Some((
            Receiver::Webhook,
            request(Method::POST, url, &Message::HEADERS, Some(body)).await,
        ))
    };
    let command = async {
        let command = config.notify.command.as_ref()?.reveal();
        // The texts are only ever values of variables, so the shell takes nothing in them for code.
        let tool = Tool::new(
            "/bin/sh",
            ["-c", r#"printf '%s\n' "$MESSAGE" | /bin/sh -c "$COMMAND""#],
        )
        .env("COMMAND", command)
        .env("SUBJECT", message.title(scope))
        .env("MESSAGE", message.text(scope, &me))
        .env("LEVEL", message.level())
        .hiding(command)
        .limit(LIMIT)
        .dies_with_us();
        Some((
            Receiver::Command,
            child::aside(tool)
                .await
                .map(drop)
                .map_err(|why| without_urls(&why)),
        ))
    };
    let results = tokio::join!(webhook, command);
    results.0.into_iter().chain(results.1).collect()
}

/// Requests the heartbeat's address; `None` if there is none.
pub(super) async fn heartbeat(config: &AgentConfig) -> Option<(Receiver, Result<(), String>)> {
    let url = config.notify.heartbeat.as_ref()?;
    Some((
        Receiver::Heartbeat,
        request(Method::GET, url, &[], None).await,
    ))
}

async fn request(
    method: Method,
    url: &Secret,
    headers: &[(&'static str, &'static str)],
    body: Option<String>,
) -> Result<(), String> {
    // It has none of the cluster's credentials, and reads the system's authorities from the disk.
    let client = garden_client::disk::on_disk(|| HttpClient::new(&HttpOptions::default())).await;
    let client = client.ok_or("the system's certificates could not be read in time")?;
    let client = client.map_err(|err| garden_guardian::note::chain(&err))?;
    match client
        .request_outside(method, url.reveal(), headers, body, LIMIT)
        .await
    {
        Ok(status) if status.is_success() => Ok(()),
        Ok(status) => Err(format!("the server has answered {status}")),
        Err(err) => Err(match (tls_failure(&err), err) {
            (Some(why), _) => why,
            (None, HttpError::Url(_)) => "its value is no valid URL".into(),
            (None, HttpError::Connect { source, .. }) => format!(
                "no connection to the server, or no address for its name ({})",
                source.kind()
            ),
            (None, other) => other.to_string(),
        }),
    }
}

/// A program such as `wget` prints the address that it has failed to reach.
fn without_urls(text: &str) -> String {
    let words = text
        .trim_end_matches('.')
        .split(' ')
        .map(|word| if word.contains("://") { "***" } else { word });
    Vec::from_iter(words).join(" ")
}
