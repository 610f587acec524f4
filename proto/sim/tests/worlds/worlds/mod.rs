//! Short scripts that run against real servers and against the simulated ones. What the real ones answer is written
//! down with the script; the simulator must give each of these answers, with some seed, and no other with any.

pub mod facts;
pub mod real;
pub mod real_etcd;
pub mod simulated;

use std::collections::BTreeSet;

/// Who is asked, or what is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ask {
    Primary,
    Standby,
    /// A commit on the primary.
    Commit,
    /// A write to etcd, one on the lease, and a transaction that only compares.
    Put,
    PutOnLease,
    Compare,
    Read,
    /// A keepalive, and a new lease.
    Beat,
    Grant,
    /// The key that hangs on the lease.
    Key,
    /// What a leader of etcd that was replaced while it stood still goes by, in a transaction that only compares, and
    /// in one that also deletes a key that nobody has written.
    DeposedLook,
    DeposedCommit,
}

/// What is done to the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Do {
    /// A few commits on the primary.
    Write,
    /// The standby replays no further commit, whatever happens to it, until [`Do::Replay`].
    HoldReplay,
    Replay,
    Crash(Ask),
    Stop(Ask),
    Start(Ask),
    Freeze(Ask),
    Thaw(Ask),
    /// The standby's `wal_receiver_timeout` may run out from now on. Before, a slow look cannot miss the stream.
    LosePatience,
    /// The standby.
    Promote,
    /// Its `restore_command` does not return, until [`Do::EndRestore`].
    HangRestore,
    EndRestore,
    /// `archive_command` of the primary does not return, until [`Do::EndArchiver`].
    HangArchiver,
    EndArchiver,
    /// A history file of this number is there.
    TakeNumber(u32),
    /// `synchronous_standby_names` of the primary name the standby, and are reloaded.
    Name,
    /// An included file of the primary has an unknown setting in it, until [`Do::MendFile`], which reloads.
    BreakFile,
    MendFile,
    /// `pg_hba.conf` of the standby rejects everybody, until [`Do::AllowLogins`].
    RefuseLogins,
    AllowLogins,
    /// etcd has no space left.
    Fill,
    /// The leader of etcd is killed.
    LoseLeader,
    /// The leader of etcd stands still, and the others are asked; then it goes on.
    FreezeLeader,
    ThawLeader,
    Revoke,
}

impl Do {
    pub fn is_for_etcd(self) -> bool {
        matches!(
            self,
            Self::Fill | Self::LoseLeader | Self::FreezeLeader | Self::ThawLeader | Self::Revoke
        )
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Act(Do),
    /// Asked once: any answer that is written down will do.
    Once(Ask),
    /// Asked again until this is the answer.
    Until(Ask, &'static str),
    /// This becomes the answer and stays it.
    Still(Ask, &'static str),
}

pub struct Script {
    pub name: &'static str,
    pub steps: &'static [Step],
    /// What else may be answered on the way.
    pub between: &'static [(Ask, &'static str)],
}

/// An answer, and who gave it.
pub type Seen = (Ask, String);

impl Script {
    pub fn is_for_etcd(&self) -> bool {
        let mut steps = self.steps.iter();
        steps.any(|step| matches!(step, Step::Act(what) if what.is_for_etcd()))
    }

    /// Every answer that a real server gives.
    pub fn answers(&self) -> BTreeSet<Seen> {
        let wanted = self.steps.iter().filter_map(|step| match step {
            Step::Act(_) | Step::Once(_) => None,
            Step::Until(who, what) | Step::Still(who, what) => Some((*who, *what)),
        });
        let all = wanted.chain(self.between.iter().copied());
        all.map(|(who, what)| (who, what.to_owned())).collect()
    }
}

/// Servers, real or simulated.
pub trait World {
    fn act(&mut self, what: Do);
    /// `None` where asking has met a change, or a machine that is too busy: it is asked again.
    fn ask(&mut self, who: Ask) -> Option<String>;
    /// Lets a moment pass; `false` when it has taken too long since the last step.
    fn pause(&mut self) -> bool;
    fn next_step(&mut self);
}

/// How often an answer must be the same to stay so.
const STILL: u32 = 8;

/// Everything that was answered.
///
/// # Errors
/// What did not come, and what was answered instead.
pub fn play(script: &Script, world: &mut dyn World) -> Result<BTreeSet<Seen>, String> {
    let mut seen = BTreeSet::new();
    for step in script.steps {
        world.next_step();
        let (who, wanted, times) = match step {
            Step::Act(what) => {
                world.act(*what);
                continue;
            }
            Step::Once(who) => {
                let answer = loop {
                    match world.ask(*who) {
                        Some(answer) => break answer,
                        None if world.pause() => {}
                        None => return Err(format!("{who:?}: no answer")),
                    }
                };
                seen.insert((*who, answer));
                continue;
            }
            Step::Until(who, wanted) => (*who, *wanted, 1),
            Step::Still(who, wanted) => (*who, *wanted, STILL),
        };
        let mut same = 0;
        while same < times {
            let answer = world.ask(who);
            let fits = answer.as_deref() == Some(wanted);
            if same > 0 && !fits && answer.is_some() {
                return Err(format!("{who:?}: {wanted:?} became {answer:?}"));
            }
            same += u32::from(fits);
            let last = format!("{answer:?}");
            seen.extend(answer.map(|answer| (who, answer)));
            if same < times && !world.pause() {
                return Err(format!("{who:?}: no {wanted:?}, but {last}"));
            }
        }
    }
    Ok(seen)
}

/// What a server that takes queries says of itself, in either world.
pub struct Standing {
    pub recovers: bool,
    pub timeline: u32,
    pub names: String,
    pub received: u64,
    pub replayed: u64,
    pub streams: bool,
    /// A WAL receiver has been waiting for its first answer for more than a moment.
    pub connects: bool,
}

impl Standing {
    /// `end` is where the primary's WAL ended after the last commit.
    pub fn text(&self, end: u64) -> String {
        if !self.recovers {
            let names = match self.names.as_str() {
                "" => String::new(),
                names => format!(", waits for {names}"),
            };
            return format!("primary, timeline {}{names}", self.timeline);
        }
        let much = |at: u64| match at {
            0 => "nothing",
            at if at < end => "part",
            _ => "all",
        };
        let stream = match (self.streams, self.connects) {
            (true, _) => ", streams",
            (false, true) => ", connects for long",
            (false, false) => "",
        };
        let (received, replayed) = (much(self.received), much(self.replayed));
        format!("standby, received {received}, replayed {replayed}{stream}")
    }
}
