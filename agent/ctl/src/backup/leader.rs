//! Finds the leader's state of the backups, and follows it through changes of leader.

use crate::access::backups::reply;
use crate::access::cluster::Cluster;
use crate::access::progress::Progress;
use crate::access::session::{QUESTION_LIMIT, REQUEST_LIMIT, Session};
use crate::error::{CtlResult, chain, says};
use crate::say;
use garden_backup::{State, Work};
use garden_report::findings::{self, Finding, Reply, Topic};
use hyper::Method;
use proto::dcs::MemberRecord;
use proto::ids::MemberName;
use serde_json::Value;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(300);

/// How long a command waits for a leader that knows its state, as after a start.
const START_LIMIT: Duration = Duration::from_secs(30);

/// A request is given up when nothing has run for this long. That covers a failover.
const IDLE_LIMIT: Duration = Duration::from_secs(300);

/// An obstacle must last this long. The agent notices a restart or a new setting only with its next check.
const GRACE: Duration = Duration::from_secs(5);

/// The same for a request that waits: a new leader must first claim the repository.
const WAITING_GRACE: Duration = Duration::from_secs(30);

/// The error of every command that needs a repository.
pub const NO_REPOSITORY: &str = "garden.backup.repository is not set";

/// The leader, and its response to `GET /backup`.
pub struct Leader {
    pub name: MemberName,
    record: MemberRecord,
    pub state: State,
}

/// Why the leader's state is not known at present.
enum Unknown {
    /// This member has the leader lock, and reports that it does not lead.
    NotLeading(MemberName),
    Other(String),
}

impl From<Unknown> for String {
    fn from(why: Unknown) -> Self {
        match why {
            Unknown::NotLeading(name) => format!("{name} does not lead yet"),
            Unknown::Other(why) => why,
        }
    }
}

/// The cluster, and the session that reaches it.
#[derive(Clone, Copy)]
pub struct Watch<'a> {
    pub session: &'a Session,
    pub cluster: &'a Cluster,
}

/// The error for a finding that ends a command.
pub fn refuse<T>(finding: Finding) -> CtlResult<T> {
    says(finding.fact, finding.action)
}

impl Watch<'_> {
    /// The leader, or why its state is not known at present. Fails if it runs a program that makes no backups.
    async fn look(self, endpoint: &str, limit: Duration) -> CtlResult<Result<Leader, Unknown>> {
        let cluster = match self.cluster.read_again().await {
            Ok(cluster) => cluster,
            Err(err) => return Ok(Err(Unknown::Other(chain(&err)))),
        };
        let Some((name, record)) = cluster.leader_member() else {
            return Ok(Err(Unknown::Other(String::from("there is no leader"))));
        };
        let mut urls = cluster.contacts();
        urls.retain(|member, _| member == name && record.capabilities.is_some());
        let mut answers = self
            .session
            .ask_all(&cluster.scope, &urls, Some(endpoint), limit)
            .await;
        let program = match answers.remove(name).map(reply) {
            Some(Reply::State(state)) if state.leads => {
                let (name, record, state) = (name.clone(), record.clone(), *state);
                return Ok(Ok(Leader {
                    name,
                    record,
                    state,
                }));
            }
            Some(Reply::State(_)) => return Ok(Err(Unknown::NotLeading(name.clone()))),
            Some(Reply::Unanswered(why)) => {
                let why = format!("{name} does not report the backups: {why}");
                return Ok(Err(Unknown::Other(why)));
            }
            Some(Reply::Older) => "an older agent",
            Some(Reply::Patroni) | None => "Patroni",
        };
        says(
            format!("the leader {name} runs {program}, which makes no backups"),
            "install this version of garden-agent on all members",
        )
    }

    /// The leader, as soon as its state `is_known`. If that takes too long, the state is returned as it is.
    pub async fn find(self, is_known: impl Fn(&State) -> bool) -> CtlResult<Leader> {
        let began = Instant::now();
        loop {
            let is_late = began.elapsed() > START_LIMIT;
            match self.look("backup", QUESTION_LIMIT).await? {
                Ok(leader) if is_late || is_known(&leader.state) => return Ok(leader),
                Err(why) if is_late => return says(why, "see `gardenctl doctor`"),
                Ok(_) | Err(_) => tokio::time::sleep(POLL).await,
            }
        }
    }

    /// The leader, after it has read the repository for this request.
    pub async fn fresh(self) -> CtlResult<Leader> {
        let began = Instant::now();
        let leader = loop {
            self.find(|_| true).await?;
            match self.look("backup?fresh=1", REQUEST_LIMIT).await? {
                // A busy leader doubts its role for a moment.
                Err(Unknown::NotLeading(_)) if began.elapsed() < START_LIMIT => {
                    tokio::time::sleep(POLL).await;
                }
                outcome => break outcome,
            }
        };
        let advice = "see `gardenctl doctor`. This request needs the credentials of the REST API, and a repository that responds";
        let leader = leader.or_else(|why| says(why, advice))?;
        findings::unusable(&leader.name, &leader.state).map_or(Ok(leader), refuse)
    }

    /// The leader, unless something keeps it from making backups or trial restores.
    pub async fn ready(self) -> CtlResult<Leader> {
        let (began, mut has_retried) = (Instant::now(), false);
        loop {
            let leader = self.find(|_| true).await?;
            match findings::obstacle(&leader.name, &leader.state) {
                None => return Ok(leader),
                Some(obstacle) if obstacle.topic == Topic::Missing => {
                    return says(NO_REPOSITORY, findings::SET_REPOSITORY);
                }
                Some(obstacle) if began.elapsed() > GRACE => return refuse(obstacle),
                // The cause may have been removed since the last attempt.
                Some(obstacle) if obstacle.topic == Topic::Unusable && !has_retried => {
                    has_retried = self.look("backup?fresh=1", START_LIMIT).await.is_ok();
                }
                Some(_) => tokio::time::sleep(POLL).await,
            }
        }
    }

    /// Sends a request that the leader must accept, and returns the body of its response. A leader that is still
    /// starting is asked again.
    pub async fn post(self, endpoint: &str, body: Option<String>) -> CtlResult<Value> {
        let began = Instant::now();
        loop {
            let Leader { name, record, .. } = self.find(|_| true).await?;
            let response = self
                .session
                .demand(&name, &record, Method::POST, endpoint, body.clone())
                .await?;
            let (status, text) = (response.status.as_u16(), response.text());
            let advice = match status {
                202 => return Ok(response.json().unwrap_or_default()),
                503 if began.elapsed() < START_LIMIT => {
                    tokio::time::sleep(POLL).await;
                    continue;
                }
                401 | 403 => {
                    "this request needs the credentials of the REST API; see the sections ctl and restapi"
                }
                _ => "see `gardenctl doctor`",
            };
            return says(
                format!(
                    "{name} has refused the request with status {status}: {}",
                    text.trim()
                ),
                advice,
            );
        }
    }

    /// Shows the progress until the state of whichever member leads has a `result`. The progress of `unrelated` work is not shown.
    pub async fn follow<T>(
        self,
        what: &str,
        unrelated: Option<Work>,
        result: impl Fn(&State) -> Option<T>,
    ) -> CtlResult<(Leader, T)> {
        let (progress, began) = (Progress::start(what.to_owned()), Instant::now());
        let (mut worked, mut unhindered, mut shown) = (Instant::now(), Instant::now(), None);
        loop {
            let found = self.look("backup", QUESTION_LIMIT).await;
            progress.clear();
            let activity = match found? {
                Ok(mut leader) => {
                    if let Some(result) = result(&leader.state) {
                        return Ok((leader, result));
                    }
                    leader
                        .state
                        .running
                        .take_if(|it| Some(it.what) == unrelated);
                    match (
                        &leader.state.running,
                        findings::obstacle(&leader.name, &leader.state),
                    ) {
                        (Some(running), _) => {
                            (worked, unhindered) = (Instant::now(), Instant::now());
                            let step = format!("{}: {}", running.member, running.activity);
                            // Without a terminal, one line for each piece of work shows that the command is alive.
                            let work = Some((running.id, running.what, running.member.clone()));
                            if std::mem::replace(&mut shown, work.clone()) != work
                                && !progress.is_shown()
                            {
                                say!("{step}");
                            }
                        }
                        (None, Some(obstacle)) if unhindered.elapsed() > WAITING_GRACE => {
                            return refuse(obstacle);
                        }
                        (None, Some(_)) => {}
                        (None, None) => unhindered = Instant::now(),
                    }
                    findings::activity(&leader.state)
                        .unwrap_or_else(|| format!("{} has not begun", leader.name))
                }
                Err(why) => {
                    unhindered = Instant::now();
                    String::from(why)
                }
            };
            if worked.elapsed() > IDLE_LIMIT {
                return says(
                    format!(
                        "the {what} has no result, and nothing has run for {} s: {activity}",
                        IDLE_LIMIT.as_secs()
                    ),
                    "it may still happen; see `gardenctl doctor` and `gardenctl backup list`",
                );
            }
            progress.show(&activity);
            tokio::time::sleep((began.elapsed() / 50).clamp(POLL / 6, POLL)).await;
        }
    }
}
