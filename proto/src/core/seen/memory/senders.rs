//! What a primary knows about the connections that use a member's name.

use crate::ids::MemberName;
use crate::time::MonoTime;
use crate::wal::Lsn;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state of each name, spelled as in the member keys.
pub type Senders = BTreeMap<MemberName, NameUse>;

/// The use of one member's name by WAL senders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NameUse {
    /// The client address of the member's own connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Set while a sender may not be the member's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<SenderCheck>,
    /// Set while a sender has lately been found not to be the member's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub foreign: Option<ForeignSender>,
}

/// The comparison of some WAL senders with the member's reports. It starts again when a sender comes or goes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SenderCheck {
    /// When the check began.
    pub since: MonoTime,
    /// The primary's position at that time. A sender that confirms more has a live client.
    pub written: Lsn,
    /// The pid and the flush position of each sender, which the next report must cover.
    pub claims: Vec<(i32, Lsn)>,
    /// When `claims` were noted.
    pub claimed_at: MonoTime,
    /// The last report has covered all claims.
    pub agreed: bool,
    /// Since when every report has contradicted a claim, and the primary's position after the first of them.
    pub dispute: Option<(MonoTime, Lsn)>,
}

/// A connection that uses a member's name, and is not that member's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ForeignSender {
    /// When it was last seen, or could not be ruled out.
    pub seen_at: MonoTime,
    /// The client addresses of the senders in question.
    pub from: String,
    /// The senders that are proved not to be the member's.
    pub pids: Vec<i32>,
    /// The name must not confirm commits. False for a sender that may be left from a broken connection of the member.
    pub barred: bool,
    /// When the last termination was ordered.
    pub ended_at: Option<MonoTime>,
}
