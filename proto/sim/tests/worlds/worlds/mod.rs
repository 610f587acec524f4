//! Short scripts that run against real servers and against the simulated ones. Each script lists the responses of the
//! real servers; the simulator must give each of these responses with some seed, and never any other.

pub mod facts;
pub mod real;
pub mod real_etcd;
pub mod simulated;

use std::collections::BTreeSet;

/// The server to query, or the operation to try.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ask {
    Primary,
    Standby,
    /// A commit on the primary.
    Commit,
    /// Whether the standby is consistent, and whether it accepts connections.
    Sessions,
    /// Whether the primary has flushed over 1 MB more than the standby has confirmed.
    Lag,
    /// A write to etcd, a write with a lease, and a transaction that only compares.
    Put,
    PutOnLease,
    Compare,
    Read,
    /// A keepalive, and a new lease.
    Beat,
    Grant,
    /// Reads the key that is attached to the lease.
    Key,
    /// The state that an etcd leader uses after it was replaced while frozen: in a transaction that only compares, and
    /// in one that also deletes a nonexistent key.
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
    /// The standby's `wal_receiver_timeout` may expire from now on. Until then, a slow sample cannot miss the stream.
    LosePatience,
    /// Promotes the standby.
    Promote,
    /// The standby's `restore_command` does not return, until [`Do::EndRestore`].
    HangRestore,
    EndRestore,
    /// `archive_command` of the primary does not return, until [`Do::EndArchiver`].
    HangArchiver,
    EndArchiver,
    /// Creates a history file for this timeline number.
    TakeNumber(u32),
    /// Adds the standby to `synchronous_standby_names` of the primary, and reloads.
    Name,
    /// An included file of the primary has an unknown setting in it, until [`Do::MendFile`], which reloads.
    BreakFile,
    MendFile,
    /// `pg_hba.conf` of the standby rejects all connections, until [`Do::AllowLogins`].
    RefuseLogins,
    AllowLogins,
    Load(Load),
    /// etcd has no space left.
    Fill,
    /// The leader of etcd is killed.
    LoseLeader,
    /// Freezes etcd's leader, so that requests go to the other servers until it is resumed.
    FreezeLeader,
    ThawLeader,
    Revoke,
}

/// What happens in a large and busy database. A real server is blocked at the place where it would work for minutes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// A transaction with 100 subtransactions stays open, and both servers make a checkpoint.
    Batch,
    EndBatch,
    /// A transaction writes megabytes, and stays open.
    Bulk,
    /// The primary begins a checkpoint that lasts until [`Load::EndCheckpoint`].
    Checkpoint,
    EndCheckpoint,
    /// A backend of the primary is killed. The recovery lasts until [`Load::EndRecovery`].
    KillBackend,
    EndRecovery,
    /// The standby's replay falls behind until [`Load::EndBacklog`].
    Backlog,
    EndBacklog,
    /// The standby is configured with a slot that exists only after [`Load::CreateSlot`].
    UseSlot,
    CreateSlot,
    /// The standby loses its `primary_conninfo`.
    Disconnect,
    /// The primary's current segment is completed and archived.
    Archive,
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
    /// Queries once. Any response that the script lists is accepted.
    Once(Ask),
    /// Repeats the query until it gets this response.
    Until(Ask, &'static str),
    /// Waits for this response, which must then stay the same.
    Still(Ask, &'static str),
}

pub struct Script {
    pub name: &'static str,
    pub steps: &'static [Step],
    /// Other responses that are allowed between the steps.
    pub between: &'static [(Ask, &'static str)],
}

/// A query and its response.
pub type Seen = (Ask, String);

impl Script {
    pub fn is_for_etcd(&self) -> bool {
        let mut steps = self.steps.iter();
        steps.any(|step| matches!(step, Step::Act(what) if what.is_for_etcd()))
    }

    /// Every response that a real server gives.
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
    /// Returns `None` if the query coincided with a state change or the machine was too busy. The caller repeats it.
    fn ask(&mut self, who: Ask) -> Option<String>;
    /// Waits briefly. Returns `false` if the current step has timed out.
    fn pause(&mut self) -> bool;
    fn next_step(&mut self);
}

/// How often a response must repeat to count as stable.
const STILL: u32 = 8;

/// Runs a script, and returns all responses.
///
/// # Errors
/// When an expected response does not arrive. The error contains the actual response.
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

/// The state that a real or simulated server reports when it accepts queries.
pub struct Standing {
    pub recovers: bool,
    pub timeline: u32,
    pub names: String,
    pub received: u64,
    pub replayed: u64,
    pub streams: bool,
    /// A WAL receiver has been waiting for its first response for more than a moment.
    pub connects: bool,
}

impl Standing {
    /// Describes the state in words. `end` is where the primary's WAL ended after the last commit.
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
