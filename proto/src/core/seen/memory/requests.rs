//! What operators have asked this member for.

use crate::ids::JobId;
use crate::time::MonoTime;
use serde::{Deserialize, Serialize};

/// Requests to restart or reinitialize this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Requests {
    /// The pending restart request.
    #[serde(rename = "restart_asked")]
    restart: Option<Asked>,
    /// The id of the last completed restart request.
    #[serde(rename = "restart_wish_done")]
    restart_done: Option<u64>,
    /// The pending reinitialize request.
    #[serde(rename = "reinit_asked")]
    copy: Option<Asked>,
    /// The id of the last completed reinitialize request.
    #[serde(rename = "reinit_wish_done")]
    copy_done: Option<u64>,
}

impl Requests {
    /// The pending restart request.
    pub fn restart(&self) -> Option<Asked> {
        self.restart
    }

    /// The pending reinitialize request.
    pub fn copy(&self) -> Option<Asked> {
        self.copy
    }

    /// Whether this is the last completed restart request.
    pub fn is_restart_done(&self, id: u64) -> bool {
        self.restart_done == Some(id)
    }

    /// Whether this is the last completed reinitialize request.
    pub fn is_copy_done(&self, id: u64) -> bool {
        self.copy_done == Some(id)
    }

    /// Notes the ids of the current requests. Those that are completed or gone are no longer pending.
    pub fn observe(&mut self, restart: Option<u64>, copy: Option<u64>, now: MonoTime) {
        let pending = |before: Option<Asked>, id: Option<u64>, done: Option<u64>| {
            let id = id.filter(|id| done != Some(*id))?;
            let new = Asked {
                id,
                since: now,
                start: None,
            };
            Some(before.filter(|asked| asked.id == id).unwrap_or(new))
        };
        self.restart = pending(self.restart, restart, self.restart_done);
        self.copy = pending(self.copy, copy, self.copy_done);
    }

    /// A job starts the standby. It counts as the requested restart if it began after the request. Returns whether a
    /// request still needs another start.
    pub fn standby_starts(&mut self, job: JobId, started: MonoTime) -> bool {
        let Some(asked) = &mut self.restart else {
            return false;
        };
        if started >= asked.since {
            asked.start = Some(job);
        }
        asked.start != Some(job)
    }

    /// The job for this restart request has ended. A newer request stays pending.
    pub fn restart_ended(&mut self, id: u64) {
        self.restart_done = Some(id);
    }

    /// The job for this reinitialize request has ended. A newer request stays pending.
    pub fn copy_ended(&mut self, id: u64) {
        self.copy_done = Some(id);
    }

    /// The pending restart request gets its response without a job of its own.
    pub fn restart_answered(&mut self, id: u64) {
        (self.restart, self.restart_done) = (None, Some(id));
    }

    /// The pending reinitialize request gets its response without a job of its own.
    pub fn copy_answered(&mut self, id: u64) {
        (self.copy, self.copy_done) = (None, Some(id));
    }
}

/// Something that an operator asked this member for, and that is not done yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Asked {
    /// The id of the request.
    pub(in crate::core) id: u64,
    /// When the request was first seen.
    pub(in crate::core) since: MonoTime,
    /// The start job that counts as the restart, if PostgreSQL was down.
    pub(in crate::core) start: Option<JobId>,
}
