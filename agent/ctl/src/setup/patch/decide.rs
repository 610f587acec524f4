//! Decides the next step of patch day on one host. It uses no clock and no I/O.

use std::time::Duration;

/// How long a leader leaves a free turn to the standbys. Hosts that start together then need only one switchover.
pub const LEADER_DELAY: Duration = Duration::from_secs(15);

/// What is done to the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Restart its member of etcd.
    Etcd,
    /// Restart the agent, and with it PostgreSQL.
    Agent,
    /// Restart HAProxy, and the PgBouncer in front of it.
    Haproxy,
    /// Restart PgBouncer alone.
    Pgbouncer,
    /// Restart `garden-follow`.
    Follower,
    /// Reboot.
    Reboot,
}

impl Work {
    /// Whether PostgreSQL is down meanwhile.
    pub fn stops_postgres(self) -> bool {
        matches!(self, Self::Agent | Self::Reboot)
    }

    fn stops_etcd(self) -> bool {
        matches!(self, Self::Etcd | Self::Reboot)
    }
}

/// Which host has the turn.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Holder {
    /// No host has it.
    #[default]
    None,
    /// Another host has it, as this text says.
    Other(String),
    /// This host has it.
    Me,
    /// This host took it before its last boot.
    MeBeforeBoot,
}

/// What the cluster would lack without this host.
#[derive(Clone, Debug, Default)]
pub struct Margin {
    /// This member is the leader.
    pub leads: bool,
    /// Why no standby can take over; `None` if one can.
    pub no_successor: Option<String>,
    /// The cluster has no other member.
    pub is_alone: bool,
    /// In strict mode, commits would have no standby to wait for.
    pub commits_need_host: bool,
    /// etcd would have no majority.
    pub etcd_needs_host: bool,
}

/// The input of [`next`].
#[derive(Clone, Debug, Default)]
pub struct Situation {
    /// Which host has the turn.
    pub holder: Holder,
    /// What is left to do, in order.
    pub work: Vec<Work>,
    /// What is wrong with a member, with etcd, with a proxy or with this host.
    pub unrest: Option<String>,
    /// What the cluster would lack without this host.
    pub margin: Margin,
    /// For how long the turn has been free in a healthy cluster.
    pub free_for: Duration,
    /// The last step has moved the readers away from this standby.
    pub is_drained: bool,
    /// The operator has accepted that writes stop.
    pub accepts_outage: bool,
}

/// The result of [`next`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing is outdated, and this host does not have the turn.
    Done,
    /// Check again later, for this reason.
    Wait(String),
    /// Writes would stop for this reason, however long the host waits.
    Refuse(&'static str),
    /// Try to get the turn. The situation is then checked again.
    Take,
    /// Switch over to a standby.
    HandOver,
    /// Move the readers away from this standby.
    Drain,
    /// Restart or reboot.
    Do(Work),
    /// End the turn.
    Release,
}

/// Something is stopped only in this host's turn, and right after a check has found everything healthy. The turn ends
/// only after another such check.
pub fn next(now: &Situation) -> Step {
    let first = match (&now.holder, now.work.first(), &now.unrest) {
        (Holder::None | Holder::Other(_), None, _) => return Step::Done,
        (Holder::Other(why), ..) | (_, _, Some(why)) => return Step::Wait(why.clone()),
        (Holder::MeBeforeBoot, ..) | (Holder::Me, None, _) => return Step::Release,
        (Holder::None | Holder::Me, Some(first), None) => *first,
    };
    let margin = &now.margin;
    let stops_postgres = now.work.iter().any(|work| work.stops_postgres());
    let stops_etcd = now.work.iter().any(|work| work.stops_etcd());
    if !now.accepts_outage {
        if stops_postgres && margin.is_alone {
            return Step::Refuse("the cluster has no other member");
        }
        if stops_etcd && margin.etcd_needs_host {
            return Step::Refuse("etcd has no majority without this host");
        }
        if stops_postgres && margin.commits_need_host {
            return Step::Refuse("in strict mode, no standby would be left to confirm commits");
        }
        if let Some(why) = &margin.no_successor
            && stops_postgres
            && margin.leads
        {
            return Step::Wait(why.clone());
        }
    }
    let hands_over = margin.leads && margin.no_successor.is_none();
    match now.holder {
        Holder::None if hands_over && stops_postgres && now.free_for < LEADER_DELAY => {
            Step::Wait(String::from("this member leads, so standbys go first"))
        }
        Holder::None => Step::Take,
        _ if first.stops_postgres() && hands_over => Step::HandOver,
        _ if first.stops_postgres() && !margin.leads && !now.is_drained => Step::Drain,
        _ => Step::Do(first),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Work::{Agent, Etcd, Haproxy, Reboot};

    /// A standby of three healthy hosts, changed by these words.
    fn situation(work: &[Work], words: &str) -> Situation {
        let mut now = Situation {
            work: work.to_vec(),
            ..Situation::default()
        };
        for word in words.split_whitespace() {
            match word {
                "mine" => now.holder = Holder::Me,
                "booted" => now.holder = Holder::MeBeforeBoot,
                "taken" => now.holder = Holder::Other("taken".into()),
                "sick" => now.unrest = Some("sick".into()),
                "leads" => now.margin.leads = true,
                "heirless" => now.margin.no_successor = Some("heirless".into()),
                "alone" => now.margin.is_alone = true,
                "strict" => now.margin.commits_need_host = true,
                "majority" => now.margin.etcd_needs_host = true,
                "waited" => now.free_for = LEADER_DELAY,
                "drained" => now.is_drained = true,
                "accepts" => now.accepts_outage = true,
                other => panic!("{other}"),
            }
        }
        now
    }

    #[test]
    fn a_host_goes_only_in_its_turn_and_when_the_others_can_continue() {
        let table: &[(&[Work], &str, &str)] = &[
            (&[], "", "Done"),
            (&[], "taken sick", "Done"),
            (&[Agent], "", "Take"),
            (&[Agent], "taken", "Wait(\"taken"),
            (&[Agent], "sick", "Wait(\"sick"),
            (&[Reboot], "taken accepts", "Wait(\"taken"),
            (&[Reboot], "mine drained sick accepts", "Wait(\"sick"),
            (&[Etcd, Agent], "mine", "Do(Etcd)"),
            (&[Agent], "mine", "Drain"),
            (&[Reboot], "mine", "Drain"),
            (&[Agent], "mine drained", "Do(Agent)"),
            // The leader goes last, and hands over only if PostgreSQL stops.
            (&[Etcd, Agent], "leads", "Wait(\"this member leads"),
            (&[Etcd, Agent], "leads waited", "Take"),
            (&[Etcd, Haproxy], "leads", "Take"),
            (&[Haproxy], "mine leads", "Do(Haproxy)"),
            (&[Reboot], "mine leads", "HandOver"),
            (&[Agent], "mine leads drained accepts", "HandOver"),
            (&[Agent], "mine leads heirless", "Wait(\"heirless"),
            (&[Agent], "mine leads heirless accepts", "Do(Agent)"),
            (&[Agent], "mine heirless drained", "Do(Agent)"),
            // An outage is refused before the first restart.
            (&[Etcd, Agent], "leads alone heirless", "Refuse(\"the cl"),
            (&[Agent], "leads alone heirless accepts", "Take"),
            (&[Etcd], "majority", "Refuse(\"etcd"),
            (&[Reboot], "mine majority", "Refuse(\"etcd"),
            (&[Agent], "majority", "Take"),
            (&[Etcd, Agent], "strict", "Refuse(\"in strict"),
            (&[Haproxy], "strict alone majority", "Take"),
            (&[Reboot], "strict majority accepts", "Take"),
            // The turn ends only in a healthy cluster, and one reboot is enough.
            (&[], "mine sick", "Wait(\"sick"),
            (&[], "mine", "Release"),
            (&[Reboot], "booted sick", "Wait(\"sick"),
            (&[Reboot], "booted majority", "Release"),
        ];
        for (work, words, expected) in table {
            let step = format!("{:?}", next(&situation(work, words)));
            assert!(step.starts_with(expected), "{work:?}, {words}: {step}");
        }
    }
}
