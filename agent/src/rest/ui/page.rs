//! What the template `agent/templates/status.html` shows. askama escapes every text but the style sheet and the script.

use super::change::ShownChange;
use super::events::ShownEvent;
use askama::Template;
use base64::Engine;
use garden_client::http::sibling_url;
use garden_report::events::Log;
use garden_report::overview::receipt::LastChange;
use garden_report::overview::{Facts, Node, Overview, Role};
use garden_report::rest::Published;
use garden_report::rest::progress::size;
use garden_report::text::utc;
use proto::ids::MemberName;
use proto::time::WallTime;
use sha2::{Digest, Sha256};
use std::sync::LazyLock;
use std::time::Duration;

const STYLE: &str = include_str!("style.css");
const SCRIPT: &str = include_str!("script.js");

/// The Content-Security-Policy. It names hashes and not `'self'`, because other routes return
/// untrusted text.
pub(super) static POLICY: LazyLock<String> = LazyLock::new(|| {
    let hash = |text: &str| base64::engine::general_purpose::STANDARD.encode(Sha256::digest(text));
    format!(
        "default-src 'none'; style-src 'sha256-{}'; script-src 'sha256-{}'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        hash(STYLE),
        hash(SCRIPT)
    )
});

/// The content of the status page, from one round of requests to the members.
pub(super) struct Page {
    scope: String,
    me: MemberName,
    overview: Overview,
    rows: Vec<Row>,
    /// The other members that serve a status page, each with its URL.
    others: Vec<(MemberName, String)>,
    change: Option<ShownChange>,
    backups: Vec<String>,
    events: Vec<ShownEvent>,
    collected: String,
    etcd: String,
}

/// A member in the replication tree.
struct Row {
    node: Node,
    url: Option<String>,
    /// The CSS class of the tree's connector line in each column left of the member.
    rails: Vec<&'static str>,
    has_standbys: bool,
}

#[derive(Template)]
#[template(path = "status.html")]
struct Html<'a> {
    page: &'a Page,
    age_ms: u128,
}

impl Page {
    pub(super) fn new(
        published: &Published,
        facts: &Facts,
        overview: Overview,
        change: Option<LastChange>,
        log: &Log,
        now: WallTime,
    ) -> Self {
        let me = published.settings.me.clone();
        let depths: Vec<usize> = overview.tree.iter().map(|node| node.depth).collect();
        let row = |(index, node): (usize, &Node)| {
            let below = depths.get(index + 1..).unwrap_or_default();
            // A member without a `/garden` document, such as a Patroni member, has no status page.
            let has_page = node.name != me && facts.reports.contains_key(&node.name);
            let api_url = node.api_url.as_deref().filter(|_| has_page);
            Row {
                node: node.clone(),
                // `sibling_url` accepts nothing but http and https.
                url: api_url.and_then(|url| sibling_url(url, "garden/ui").ok()),
                rails: rails(node.depth, below),
                has_standbys: below.first().is_some_and(|next| *next > node.depth),
            }
        };
        let rows: Vec<Row> = overview.tree.iter().enumerate().map(row).collect();
        let link = |row: &Row| Some((row.node.name.clone(), row.url.clone()?));
        let etcd = match published.dcs_last_seen {
            WallTime(0) => format!("{me} has not reached etcd since its agent was started."),
            seen => format!(
                "The records from etcd were last confirmed {} s before this update.",
                seen.millis_until(now).max(0) / 1000
            ),
        };
        Self {
            scope: facts.scope.clone(),
            others: rows.iter().filter_map(link).collect(),
            change: change.map(ShownChange::new),
            backups: super::backups::lines(facts),
            events: super::events::shown(log),
            collected: format!("Updated {}", utc(now)),
            me,
            overview,
            rows,
            etcd,
        }
    }

    /// Renders the page as HTML. `age` is the time since its data was collected.
    pub(super) fn html(&self, age: Duration) -> askama::Result<String> {
        let age_ms = age.as_millis();
        Html { page: self, age_ms }.render()
    }
}

impl Row {
    fn badge(&self) -> &'static str {
        match self.node.role {
            Role::Leader | Role::StandbyLeader => "leader",
            Role::Synchronous | Role::Quorum => "sync",
            Role::Replica => "",
        }
    }

    fn figures(&self) -> [(&'static str, Option<String>); 3] {
        [
            ("Receive lag", self.node.receive_lag.map(size)),
            ("Replay lag", self.node.replay_lag.map(size)),
            ("Timeline", self.node.timeline.map(|n| n.to_string())),
        ]
    }
}

/// The CSS classes of the tree's connector lines left of a member at `depth`, given the depths of the members below it.
fn rails(depth: usize, below: &[usize]) -> Vec<&'static str> {
    let rail = |level: usize| {
        let continues = below.iter().find(|next| **next <= level) == Some(&level);
        match (level == depth, continues) {
            (true, true) => "fork",
            (true, false) => "last",
            (false, true) => "through",
            (false, false) => "",
        }
    };
    (1..=depth).map(rail).collect()
}

/// The word that accompanies the colour and the shape of a severity.
fn word(tone: &str) -> &'static str {
    match tone {
        "ok" => "Healthy",
        "warning" => "Warning",
        _ => "Critical",
    }
}

#[cfg(test)]
mod tests {
    use super::rails;

    #[test]
    fn a_line_of_the_tree_continues_only_to_a_later_sibling() {
        assert!(rails(0, &[1]).is_empty());
        assert_eq!(rails(1, &[2, 1]), ["fork"]);
        assert_eq!(rails(2, &[1, 2]), ["through", "last"]);
        assert_eq!(rails(2, &[2, 0, 1]), ["", "fork"]);
    }
}
