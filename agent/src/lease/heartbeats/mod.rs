//! The connections for [heartbeats](proto::lease::heartbeat): one from the leader to each other
//! member listed in its lease record in etcd. This file is the leader's side, and `connection` is
//! the receiver's side.

mod connection;

pub(crate) use connection::{Receiver, listen};

use crate::alarm::Alarm;
use crate::clock;
use connection::Line;
use garden_client::http::Stream;
use proto::core::judge::vouching::{Answer, Heard, Heartbeat, Sight, verdict};
use proto::ids::MemberName;
use proto::lease::heartbeat::Plan;
use proto::time::MonoTime;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// Opens the connection to the member with this `api_url`, or says why it cannot.
pub type Dial = dyn Fn(String) -> Dialing + Send + Sync;
type Dialing = Pin<Box<dyn Future<Output = Result<Box<dyn Stream>, NoLine>> + Send>>;

/// Why there is no connection to a member, as text for the log.
#[derive(Debug)]
pub enum NoLine {
    /// The member denies access, or certificate verification fails. A failsafe request would fail, too.
    Refused(String),
    /// Any other error. The member may be down.
    Failed(String),
}

/// The first pause between two attempts to reach a member, and the longest.
const DIAL_PAUSE_MIN: Duration = Duration::from_millis(100);
const DIAL_PAUSE_MAX: Duration = Duration::from_secs(10);

/// A connection is closed after this many consecutive requests without a response.
const UNANSWERED_MAX: u32 = 3;

/// What the heartbeat sender needs from the leader's lease renewal thread.
pub(crate) trait Leader: Send + Sync {
    /// The function that connects to a member. Open connections are replaced when the function
    /// changes.
    fn dial(&self) -> Option<Arc<Dial>>;

    /// Where this member's REST API is.
    fn api_url(&self, member: &MemberName) -> Option<String>;

    /// The heartbeat to send now, if any. With `question`, the heartbeat asks the members to
    /// confirm that they see the same etcd keys as the leader. Otherwise it only reports which keys
    /// the leader sees.
    fn heartbeat(&self, plan: &Plan, question: Option<(u64, Sight)>) -> Option<Heartbeat>;

    /// Stores why the member refuses heartbeats (`None`: it does not). Returns the previous reason.
    fn refused(&self, member: &MemberName, why: Option<String>) -> Option<String>;
}

type Answers = watch::Sender<Heard>;

/// The sender of heartbeats. Runs on the lease renewal thread.
pub(crate) struct Heartbeats {
    leader: Arc<dyn Leader>,
    plan: RefCell<Option<Plan>>,
    /// Notified when the time of the next heartbeat changes.
    changed: Notify,
    sent_at: Cell<MonoTime>,
    questions: Cell<u64>,
    latest: watch::Sender<Option<Heartbeat>>,
    answers: Answers,
    lines: RefCell<BTreeMap<MemberName, AbortOnDropHandle<()>>>,
    /// The function that opened the current connections.
    dial: RefCell<Option<Arc<Dial>>>,
}

impl Heartbeats {
    pub(crate) fn new(leader: Arc<dyn Leader>) -> Self {
        Self {
            leader,
            plan: RefCell::default(),
            changed: Notify::new(),
            sent_at: Cell::default(),
            questions: Cell::default(),
            latest: watch::Sender::new(None),
            answers: Answers::default(),
            lines: RefCell::default(),
            dial: RefCell::default(),
        }
    }

    /// Sets which heartbeats to send, and to which members. Without a plan, the connections stay idle until the members
    /// close them. If the leader closed them, the members would suspect a failure during a switchover.
    pub(crate) fn plan(&self, plan: Option<Plan>) {
        if let Some(plan) = &plan {
            self.connect(&plan.others);
        } else {
            self.latest.send_replace(None);
        }
        let every = plan.as_ref().map(|plan| plan.every);
        if self.plan.replace(plan).map(|before| before.every) != every {
            self.changed.notify_one();
        }
    }

    fn connect(&self, members: &[MemberName]) {
        let Some(dial) = self.leader.dial() else {
            return;
        };
        let before = self.dial.replace(Some(dial.clone()));
        let same_login = before.is_some_and(|before| Arc::ptr_eq(&before, &dial));
        let mut lines = self.lines.borrow_mut();
        if same_login && lines.keys().eq(members) {
            return;
        }
        let stays = |member: &MemberName| same_login && members.contains(member);
        lines.retain(|member, _| stays(member));
        self.answers
            .send_modify(|open| open.retain(|member, _| stays(member)));
        for member in members {
            lines.entry(member.clone()).or_insert_with(|| {
                let caller = HeartbeatSender {
                    member: member.clone(),
                    dial: dial.clone(),
                    leader: self.leader.clone(),
                    latest: self.latest.subscribe(),
                    answers: self.answers.clone(),
                };
                AbortOnDropHandle::new(tokio::spawn(caller.run()))
            });
        }
    }

    /// Sends heartbeats until the future is dropped.
    pub(crate) async fn run(&self) {
        let mut alarm = Alarm::default();
        loop {
            let every = self.plan.borrow().as_ref().map(|plan| plan.every);
            let Some(every) = every else {
                self.changed.notified().await;
                continue;
            };
            let due = self.sent_at.get() + every;
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                () = alarm.sleep(clock::now().until(due)) => self.send(None),
            }
        }
    }

    fn send(&self, question: Option<(u64, Sight)>) {
        self.sent_at.set(clock::now());
        let plan = self.plan.borrow();
        let heartbeat = plan
            .as_ref()
            .and_then(|plan| self.leader.heartbeat(plan, question));
        self.latest.send_replace(heartbeat);
    }

    /// Whether all heartbeat recipients confirm that they see the etcd keys with the fingerprint `sight`. Has no
    /// timeout.
    pub(crate) async fn ask(&self, sight: Sight) -> bool {
        let Some(members) = self.plan.borrow().as_ref().map(|plan| plan.others.clone()) else {
            return false;
        };
        let question = self.questions.get().wrapping_add(1);
        self.questions.set(question);
        self.send(Some((question, sight)));
        self.changed.notify_one();
        let mut answers = self.answers.subscribe();
        let decided = answers.wait_for(|open| verdict(open, &members, question).is_some());
        let open = decided.await;
        open.is_ok_and(|open| verdict(&open, &members, question) == Some(true))
    }
}

/// Keeps the connection to one member.
struct HeartbeatSender {
    member: MemberName,
    dial: Arc<Dial>,
    leader: Arc<dyn Leader>,
    latest: watch::Receiver<Option<Heartbeat>>,
    answers: Answers,
}

impl HeartbeatSender {
    async fn run(mut self) {
        let (mut pause, mut told) = (DIAL_PAUSE_MIN, false);
        while self.latest.wait_for(Option::is_some).await.is_ok() {
            let began = clock::now();
            let failure = self.call().await.err();
            if clock::now().since(began) > DIAL_PAUSE_MAX {
                (pause, told) = (DIAL_PAUSE_MIN, false);
            }
            match failure {
                Some(NoLine::Refused(why)) => self.refused(Some(why)),
                // Log only at the longest backoff, which a normal restart of a member does not reach.
                Some(NoLine::Failed(why)) if pause == DIAL_PAUSE_MAX && !told => {
                    let member = &self.member;
                    tracing::info!(
                        "cannot send heartbeats to {member}, so this leader queries etcd more often: {why}"
                    );
                    told = true;
                }
                Some(NoLine::Failed(_)) | None => {}
            }
            sleep(pause).await;
            pause = (pause * 2).min(DIAL_PAUSE_MAX);
        }
    }

    /// Stores why the member refuses heartbeats (`None`: it does not), and logs each change.
    fn refused(&self, why: Option<String>) {
        let member = &self.member;
        let before = self.leader.refused(member, why.clone());
        match &why {
            Some(why) if before.as_ref() != Some(why) => tracing::warn!(
                "{member} refuses the leader's requests: {why}. So failsafe_mode cannot keep this primary \
                 running during an etcd outage. Check restapi.authentication, restapi.allowlist and the certificates \
                 on that member, and the section ctl on this member"
            ),
            None if before.is_some() => {
                tracing::info!("{member} accepts the leader's requests again")
            }
            Some(_) | None => {}
        }
    }

    async fn call(&mut self) -> Result<(), NoLine> {
        let url = self.leader.api_url(&self.member);
        let url = url.ok_or_else(|| NoLine::Failed("the member has no api_url in etcd".into()))?;
        let line = Line::new((self.dial)(url).await?);
        self.refused(None);
        self.note(None);
        self.talk(line).await;
        self.answers.send_modify(|open| {
            open.remove(&self.member);
        });
        Ok(())
    }

    /// Exchanges heartbeats until the connection fails.
    async fn talk(&mut self, mut line: Line) -> Option<()> {
        let mut unanswered = 0;
        // Do not send the last heartbeat, which may be older than this connection.
        self.latest.mark_unchanged();
        while unanswered <= UNANSWERED_MAX {
            tokio::select! {
                changed = self.latest.changed() => {
                    changed.ok()?;
                    let heartbeat = self.latest.borrow_and_update().clone();
                    if let Some(heartbeat) = heartbeat {
                        unanswered += u32::from(heartbeat.question.is_some());
                        line.send(&heartbeat).await?;
                    }
                }
                answer = line.receive() => {
                    self.note(Some(answer?));
                    unanswered = 0;
                }
            }
        }
        None
    }

    fn note(&self, answer: Option<Answer>) {
        self.answers.send_modify(|open| {
            open.insert(self.member.clone(), answer);
        });
    }
}
