//! Formats the report of which commits a change of leader has lost.

use super::{Basis, Receipt, State};
use proto::time::WallTime;

impl State {
    /// `nothing lost`, `unknown` or `lost`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NothingLost => "nothing lost",
            Self::Unknown => "unknown",
            Self::Lost => "lost",
        }
    }
}

impl Receipt {
    /// Whether commits were lost and how that is known, as plain text. Times are in UTC.
    pub fn sentence(&self) -> String {
        let prepared = match self.prepared() {
            0 => return self.about_commits(),
            1 => String::from("1 prepared transaction did not reach the new leader"),
            n => format!("{n} prepared transactions did not reach the new leader"),
        };
        let action = "Check the transaction manager.";
        match self.state_of_commits() {
            State::NothingLost => {
                format!("Whether commits were lost is unknown: {prepared}. {action}")
            }
            State::Unknown | State::Lost => {
                format!("{} {prepared}. {action}", self.about_commits())
            }
        }
    }

    fn about_commits(&self) -> String {
        let old = self.from.as_deref().unwrap_or("the old leader");
        let why = self.reason(old);
        match self.state() {
            State::NothingLost if self.basis == Basis::Synchronous => {
                let discarded = match self.discarded() {
                    0 => String::new(),
                    1 => String::from(" 1 commit that no standby had confirmed was discarded."),
                    n => format!(" {n} commits that no standby had confirmed were discarded."),
                };
                format!(
                    "Nothing was lost, except by clients that lowered synchronous_commit: {why}.{discarded}"
                )
            }
            State::NothingLost => format!("Nothing was lost: {why}."),
            State::Unknown if self.basis == Basis::NotBack => {
                format!("Whether commits were lost is unknown until {old} is back.")
            }
            State::Unknown => format!("Whether commits were lost is unknown: {why}."),
            State::Lost if self.is_exact() => format!("{}{}.", self.count(), self.period()),
            State::Lost => format!(
                "At least {}{}. There may be more: {why}.",
                self.count(),
                self.period()
            ),
        }
    }

    fn count(&self) -> String {
        match self.discarded() {
            1 => String::from("1 commit was lost"),
            n => format!("{n} commits were lost"),
        }
    }

    fn period(&self) -> String {
        match self
            .tails
            .first()
            .and_then(|t| t.first_commit.zip(t.last_commit))
        {
            Some((first, last)) if first == last => format!(", made at {} UTC", utc(first)),
            Some((first, last)) => format!(", made between {} and {} UTC", utc(first), utc(last)),
            None => String::new(),
        }
    }

    fn reason(&self, old: &str) -> String {
        let new = self.to.as_deref().unwrap_or("the new leader");
        match self.basis {
            Basis::CleanShutdown | Basis::Rejoined | Basis::Counted
                if self.state() == State::Lost =>
            {
                String::from("the members have discarded different WAL")
            }
            Basis::CleanShutdown => format!("{old} shut down cleanly, and {new} had all its WAL"),
            Basis::Rejoined => format!("{old} is back, and had no WAL that {new} lacked"),
            Basis::Counted => {
                format!("{old} is back, and its WAL after the fork contains no commit")
            }
            Basis::Synchronous => {
                format!("commits were synchronous, so {new} had all that were acknowledged")
            }
            Basis::NotBack => format!("{old} is not back yet"),
            Basis::Diverged => {
                format!("{old} has diverged from {new}, and its WAL was not examined")
            }
            Basis::Unreadable => format!("the WAL of {old} could not be read to its end"),
            Basis::NoRecord => format!(
                "{old} was rewound or rebuilt, and its record has expired or could not be made"
            ),
            Basis::NoJournal => format!(
                "the journal of {old} does not cover this change, as after a new disk or an upgrade, or if it has returned during a pause"
            ),
            Basis::OtherSoftware => {
                format!("{old} runs Patroni or an older agent, which keep no record")
            }
            Basis::OldLeaderUnknown => String::from("it is not known which members led before"),
        }
    }
}

fn utc(at: WallTime) -> String {
    match jiff::Timestamp::from_millisecond(at.0) {
        Ok(stamp) => stamp.strftime("%Y-%m-%d %H:%M:%S.%3f").to_string(),
        Err(_) => format!("{} ms", at.0),
    }
}
