//! The stories in which Patroni once did better than garden-agent. Our pause should be at most half of Patroni's.

use super::play::Outcome;

/// A story of one act, with a name.
pub struct Case {
    pub name: &'static str,
    pub story: &'static str,
    /// No program can take writes during the event, so the pause counts from its end.
    counts_from_end: bool,
}

pub static CASES: [Case; 6] = [
    Case {
        name: "no-dns",
        story: "3 quorum apart host-names archive no-dns: nothing for 30s",
        counts_from_end: false,
    },
    Case {
        name: "crash-while-the-archive-hangs",
        // Patroni recovers in place. It cannot do so while a hanging `archive_command` keeps the old archiver alive.
        story: "3 quorum apart archive restore-hangs: postmaster-crashes",
        counts_from_end: false,
    },
    Case {
        name: "reboot-while-the-archive-times-out",
        story: "3 quorum apart archive archive-times-out: leader-reboots",
        counts_from_end: false,
    },
    Case {
        name: "copy-joins-a-full-leader",
        story: "2 strict apart clients-pile-up: standby-copied for 25s",
        counts_from_end: true,
    },
    Case {
        name: "reinit-beside-a-linked-log",
        story: "3 quorum apart linked-log: reinitialize",
        counts_from_end: false,
    },
    Case {
        name: "delayed-voter-and-power-cut",
        story: "3 quorum apart: delayed only-standbys-return",
        counts_from_end: true,
    },
];

impl Case {
    /// The outcome, with only the time without writes that counts in this case.
    pub fn counted(&self, outcome: &Outcome) -> Outcome {
        let mut outcome = outcome.clone();
        if self.counts_from_end {
            outcome.outage = outcome.outage_afterwards;
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Story, promises};
    use super::*;

    #[test]
    fn each_case_is_one_act_after_which_writes_are_due() {
        for case in &CASES {
            let story: Story = case.story.parse().expect(case.name);
            assert_eq!(story.acts.len(), 1, "{story}");
            assert!(promises::writes_are_due(&story, &story.acts[0]), "{story}");
        }
    }
}
