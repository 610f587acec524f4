//! Derives the next step from the dynamic configurations of both sites. No I/O.

use super::record::Stage;
use crate::error::{CtlResult, says};
use std::fmt;

/// The role that a site's dynamic configuration gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Primary,
    Standby,
}

/// What this run of the command knows about the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Is(Role),
    /// Its etcd has stopped responding during this run.
    Lost,
    /// Its etcd has never responded. An operator may have promoted it since the last run.
    Unknown,
}

/// One step. Each can be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Prepare,
    Demote,
    Prove,
    Promote,
    Route,
    Follow,
    Cancel,
    Reopen,
}

const FORWARD: [Step; 6] = [
    Step::Prepare,
    Step::Demote,
    Step::Prove,
    Step::Promote,
    Step::Route,
    Step::Follow,
];
const BACK: [Step; 2] = [Step::Cancel, Step::Reopen];

impl Step {
    fn course(self) -> &'static [Self] {
        if BACK.contains(&self) {
            &BACK
        } else {
            &FORWARD
        }
    }

    /// This step, and those that follow if nothing fails.
    pub fn and_later(self) -> impl Iterator<Item = &'static Self> {
        self.course().iter().skip_while(move |step| **step != self)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Prepare => "Run a checkpoint, and wait until the other site has replayed it",
            Self::Demote => "Pause the poolers, and demote this site",
            Self::Prove => "Verify that the other site has all WAL, or else go back",
            Self::Promote => "Promote the other site",
            Self::Route => "Route the clients to the new primary, and resume the poolers",
            Self::Follow => "Wait until this site streams from the other site",
            Self::Cancel => "Go back: keep the primary in this site",
            Self::Reopen => "Wait for the primary in this site, and resume the poolers",
        };
        let all = self.course().len();
        write!(f, "[{}/{all}] {text}", all + 1 - self.and_later().count())
    }
}

/// The next step. With `back`, an undecided switchover is cancelled.
///
/// # Errors
/// When no step is safe.
pub fn next(stage: Option<Stage>, source: Role, target: Target, back: bool) -> CtlResult<Step> {
    use Role::{Primary, Standby};
    use Stage::{Begun, Cancelled, Committed};
    use Target::{Is, Lost, Unknown};
    Ok(match (stage, source, target) {
        (_, Primary, Is(Primary)) => {
            return says(
                "neither site is a standby cluster",
                "check that --to names the other site, and that no PATRONI_ variable overrides that file. If both sites accept writes, demote one now",
            );
        }
        (None, Primary, Is(Standby)) => Step::Prepare,
        (None, Standby, Is(Primary)) => Step::Follow,
        (None, _, Lost | Unknown) => {
            return says(
                "the other site's etcd does not respond",
                "check section etcd3 in the file of --to, and the network",
            );
        }
        (None | Some(Cancelled), Standby, Is(Standby)) => {
            return says(
                "both sites are standby clusters",
                "run `gardenctl promote-cluster` in the site that had the last primary",
            );
        }
        (Some(Begun), Primary, Is(Standby)) if !back => Step::Demote,
        (Some(Begun), Standby, Is(Standby)) if !back => Step::Prove,
        (Some(Begun), Primary, _) | (Some(Begun), Standby, Is(Standby) | Lost) => Step::Cancel,
        (Some(Committed(_)), Standby, Is(Standby)) => Step::Promote,
        (Some(_), Standby, Is(Primary)) => Step::Route,
        // After the commit, only an operator can have promoted the source.
        (Some(Cancelled | Committed(_)), Primary, _) => Step::Reopen,
        (Some(_), Standby, Lost | Unknown) => {
            return says(
                "the other site's etcd does not respond. That site may have been promoted, so this site stays read-only",
                "run the command again when it responds. If that site is down and stays down, run `gardenctl promote-cluster` here first",
            );
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::wal::Lsn;

    #[test]
    fn no_state_promotes_a_site_while_the_other_may_be_promoted() {
        let committed = Some(Stage::Committed(Lsn(1)));
        let standby = Target::Is(Role::Standby);
        for stage in [None, Some(Stage::Begun), committed, Some(Stage::Cancelled)] {
            for target in [
                Target::Is(Role::Primary),
                standby,
                Target::Lost,
                Target::Unknown,
            ] {
                for back in [false, true] {
                    let step = |source| next(stage, source, target, back).ok();
                    assert_ne!(step(Role::Primary), Some(Step::Promote));
                    let demoted = step(Role::Standby);
                    assert_eq!(
                        demoted == Some(Step::Promote),
                        (stage, target) == (committed, standby)
                    );
                    let gives_up = target == Target::Lost || (back && target == standby);
                    assert_eq!(
                        demoted == Some(Step::Cancel),
                        stage == Some(Stage::Begun) && gives_up
                    );
                }
            }
        }
    }
}
