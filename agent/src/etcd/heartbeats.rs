//! The leader's end of the [heartbeats](proto::core::judge::vouching): one connection to each other member of its record.
//!
//! Nothing depends on them. A member that gets none asks the leader, and a leader that gets no answer asks etcd.

use super::keeper::Shared;
use super::line::{Line, Stream};
use super::view::View;
use crate::alarm::Alarm;
use crate::clock;
use proto::core::judge::vouching::{Answer, Heard, Heartbeat, Sight, verdict};
use proto::ids::MemberName;
use proto::lease::record::{Renewal, Terms};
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

/// Why there is no connection to a member, for people.
#[derive(Debug)]
pub enum NoLine {
    /// It does not let us in, or the certificates do not fit. Our question without etcd would fail, too.
    Refused(String),
    /// Anything else. It may be down.
    Failed(String),
}

/// The first pause between two attempts to reach a member, and the longest.
const DIAL_PAUSE_MIN: Duration = Duration::from_millis(100);
const DIAL_PAUSE_MAX: Duration = Duration::from_secs(10);

/// A question takes the place of a heartbeat. This keeps the heartbeat from going out just before it.
const QUESTION_FIRST: Duration = Duration::from_millis(3);

/// A connection is given up when so many questions in a row have had no answer.
const UNANSWERED_MAX: u32 = 3;

/// What to tell whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    leader: MemberName,
    others: Vec<MemberName>,
    every: Duration,
    length: Duration,
    deadline: MonoTime,
    /// etcd has answered the last check or renewal, so what we see is worth comparing.
    has_etcd: bool,
}

impl Plan {
    /// `None` if the terms want no heartbeats.
    pub(super) fn of(terms: &Terms, renewal: &Renewal, has_etcd: bool) -> Option<Self> {
        (!terms.heartbeat.is_zero()).then(|| Self {
            leader: renewal.owner().clone(),
            others: renewal.others().cloned().collect(),
            every: terms.heartbeat,
            length: terms.length,
            deadline: renewal.deadline(),
            has_etcd,
        })
    }
}

type Answers = watch::Sender<Heard>;

/// Lives on the keeper's thread.
pub(super) struct Heartbeats {
    shared: Arc<Shared>,
    view: Arc<View>,
    plan: RefCell<Option<Plan>>,
    /// The next heartbeat is due at another time now.
    changed: Notify,
    sent_at: Cell<MonoTime>,
    questions: Cell<u64>,
    latest: watch::Sender<Option<Heartbeat>>,
    answers: Answers,
    lines: RefCell<BTreeMap<MemberName, AbortOnDropHandle<()>>>,
    /// How the lines were opened.
    dial: RefCell<Option<Arc<Dial>>>,
}

impl Heartbeats {
    pub(super) fn new(shared: Arc<Shared>, view: Arc<View>) -> Self {
        Self {
            shared,
            view,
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

    /// Sets what to send from now on. Without a plan the connections fall silent, and the members end them. If we did, they
    /// would doubt a leader that is just handing over.
    pub(super) fn plan(&self, plan: Option<Plan>) {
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
        let Some(dial) = self.shared.dial() else {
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
                let caller = Caller {
                    member: member.clone(),
                    dial: dial.clone(),
                    shared: self.shared.clone(),
                    view: self.view.clone(),
                    latest: self.latest.subscribe(),
                    answers: self.answers.clone(),
                };
                AbortOnDropHandle::new(tokio::spawn(caller.run()))
            });
        }
    }

    /// Sends heartbeats until the future is dropped.
    pub(super) async fn run(&self) {
        let mut alarm = Alarm::default();
        loop {
            let every = self.plan.borrow().as_ref().map(|plan| plan.every);
            let Some(every) = every else {
                self.changed.notified().await;
                continue;
            };
            let due = self.sent_at.get() + every + QUESTION_FIRST;
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                () = alarm.sleep(clock::now().until(due)) => self.send(self.view.sight(), None),
            }
        }
    }

    /// An agent that hangs, or has no lease, says nothing.
    fn send(&self, sight: Option<Sight>, question: Option<u64>) {
        let now = clock::now();
        self.sent_at.set(now);
        let plan = self.plan.borrow();
        let leads = |plan: &&Plan| now < plan.deadline && self.shared.progressing(plan.length);
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let heartbeat = plan.as_ref().filter(leads).map(|plan| Heartbeat {
            leader: plan.leader.clone(),
            lease_ms: millis(now.until(plan.deadline)),
            next_ms: millis(plan.every + QUESTION_FIRST),
            sight: sight.filter(|_| plan.has_etcd),
            question,
        });
        if let Some(heartbeat) = &heartbeat {
            self.view.heartbeat(heartbeat.sight.is_some());
        }
        self.latest.send_replace(heartbeat);
    }

    /// Whether every member of the plan says that it sees this, too. Waits for as long as one is silent.
    pub(super) async fn ask(&self, sight: Sight) -> bool {
        let Some(members) = self.plan.borrow().as_ref().map(|plan| plan.others.clone()) else {
            return false;
        };
        let question = self.questions.get().wrapping_add(1);
        self.questions.set(question);
        self.send(Some(sight), Some(question));
        self.changed.notify_one();
        let mut answers = self.answers.subscribe();
        let decided = answers.wait_for(|open| verdict(open, &members, question).is_some());
        let open = decided.await;
        open.is_ok_and(|open| verdict(&open, &members, question) == Some(true))
    }
}

/// Keeps the connection to one member.
struct Caller {
    member: MemberName,
    dial: Arc<Dial>,
    shared: Arc<Shared>,
    view: Arc<View>,
    latest: watch::Receiver<Option<Heartbeat>>,
    answers: Answers,
}

impl Caller {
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
                // A member that restarts is back before the pauses have grown so long.
                Some(NoLine::Failed(why)) if pause == DIAL_PAUSE_MAX && !told => {
                    let member = &self.member;
                    tracing::info!(
                        "{member} takes no heartbeats, so this leader asks etcd more often: {why}"
                    );
                    told = true;
                }
                Some(NoLine::Failed(_)) | None => {}
            }
            sleep(pause).await;
            pause = (pause * 2).min(DIAL_PAUSE_MAX);
        }
    }

    /// Notes why the member refuses us, or that it does not, and logs each change.
    fn refused(&self, why: Option<String>) {
        let (member, mut refusals) = (&self.member, self.shared.refusals());
        let before = refusals.remove(member);
        match &why {
            Some(why) if before.as_ref() != Some(why) => tracing::warn!(
                "{member} refuses the leader's requests: {why}. So failsafe_mode cannot keep this primary \
                 running while etcd is away. Check restapi.authentication, restapi.allowlist and the certificates \
                 there, and the section ctl here"
            ),
            None if before.is_some() => {
                tracing::info!("{member} accepts the leader's requests again")
            }
            Some(_) | None => {}
        }
        refusals.extend(why.map(|why| (member.clone(), why)));
    }

    async fn call(&mut self) -> Result<(), NoLine> {
        let url = self.view.api_url(&self.member);
        let url = url.ok_or_else(|| NoLine::Failed("etcd has no address of it".into()))?;
        let line = Line::new((self.dial)(url).await?);
        self.refused(None);
        self.note(None);
        self.talk(line).await;
        self.answers.send_modify(|open| {
            open.remove(&self.member);
        });
        Ok(())
    }

    /// Until the connection is of no use any more.
    async fn talk(&mut self, mut line: Line) -> Option<()> {
        let mut unanswered = 0;
        // The last heartbeat may be older than the connection.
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
