//! The response to `GET /garden/notify`, and the choice of the member that speaks.

use super::Ledger;
use proto::ids::MemberName;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A key of `garden.notify` that names a receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Receiver {
    /// Gets the messages as JSON.
    Webhook,
    /// Gets the messages as text.
    Command,
    /// Is requested while clients are served.
    Heartbeat,
}

impl Receiver {
    /// The full name of its setting.
    pub fn key(self) -> &'static str {
        match self {
            Self::Webhook => "garden.notify.webhook",
            Self::Command => "garden.notify.command",
            Self::Heartbeat => "garden.notify.heartbeat",
        }
    }
}

/// A member's last request to a receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The receiver.
    pub receiver: Receiver,
    /// How long ago it has ended. An age does not depend on the members' clocks.
    pub age_ms: u64,
    /// Why it has failed, without any part of the address.
    pub error: Option<String>,
}

/// Whether a member can speak, and what it knows to have been told.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Voice {
    /// The receivers in its configuration. There are none if `garden.doctor_interval` is 0.
    pub receivers: BTreeSet<Receiver>,
    /// Its metrics are scraped, or `garden.notify.check` is off.
    pub is_watched: bool,
    /// It runs the checks when it is chosen, and none of its steps hangs.
    pub is_ready: bool,
    /// No receiver has accepted its last message, and that was not long ago.
    pub yields: bool,
    /// It cannot reach etcd.
    pub is_blind: bool,
    /// Why its last run of the checks has failed.
    pub failure: Option<String>,
    /// Its last request to each receiver.
    pub attempts: Vec<Attempt>,
    /// What was told.
    pub ledger: Ledger,
}

impl Voice {
    /// Reads a response. An older agent responds with another document, which gives `None`.
    pub fn parse(document: &serde_json::Value) -> Option<Self> {
        Self::deserialize(document.get("voice")?).ok()
    }

    /// Whether it has a receiver for messages.
    pub fn has_audience(&self) -> bool {
        self.receivers.iter().any(|one| *one != Receiver::Heartbeat)
    }
}

/// The member that runs the checks and speaks, among those that can be reached. It does not depend on who leads, so it
/// needs no etcd, and a switchover does not change it.
pub fn speaker(voices: &BTreeMap<MemberName, Voice>) -> Option<&MemberName> {
    let ready = voices.iter().filter(|(_, voice)| voice.is_ready);
    let best = ready.min_by_key(|(_, voice)| {
        (
            !voice.has_audience(),
            voice.failure.is_some(),
            voice.yields,
            voice.is_blind,
        )
    });
    best.map(|(name, _)| name)
}

/// The member that sends the heartbeat: the speaker if it can, so that no second member must run the checks.
pub fn pulse(voices: &BTreeMap<MemberName, Voice>) -> Option<&MemberName> {
    let able = voices
        .iter()
        .filter(|(_, voice)| voice.is_ready && voice.receivers.contains(&Receiver::Heartbeat));
    let speaker = speaker(voices);
    let best = able.min_by_key(|(name, voice)| (voice.failure.is_some(), Some(*name) != speaker));
    best.map(|(name, _)| name)
}

/// The latest request to each receiver, with the member that has made it.
pub fn latest_attempts<'v>(
    voices: impl IntoIterator<Item = (&'v MemberName, &'v Voice)>,
) -> Vec<(&'v MemberName, &'v Attempt)> {
    let mut all = Vec::new();
    for (name, voice) in voices {
        all.extend(voice.attempts.iter().map(|attempt| (name, attempt)));
    }
    all.sort_by_key(|(_, attempt)| (attempt.receiver, attempt.age_ms));
    all.dedup_by_key(|(_, attempt)| attempt.receiver);
    all
}
