//! Compares the outcomes of two programs. Safety counts first, then the need for an operator, then time.
//! A restart of the primary is needless if it has not shortened the outage.

use super::play::Outcome;
use super::story::{Commits, Story};

/// Two runs of one program differ by about this much time without writes, in seconds, and by a tenth of a long outage.
const OUTAGE_TOLERANCE: f64 = 3.0;

/// So many asynchronous commits may be on their way when a fault begins.
const ROWS_IN_FLIGHT: usize = 2;

/// How garden-agent did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It did better in one act, and worse in none.
    Better,
    /// No act differs.
    Equal,
    /// It did worse in the act with this index, whatever happened in the others.
    Worse(usize),
}

/// For each kind of harm, the most serious first: whether `one` has suffered more of it than `other`.
fn harms(commits: Commits, one: &Outcome, other: &Outcome) -> [bool; 5] {
    let in_flight = if commits == Commits::Async {
        ROWS_IN_FLIGHT
    } else {
        0
    };
    [
        one.lost > other.lost + in_flight || (one.two_writers && !other.two_writers),
        one.needs_operator.is_some() && other.needs_operator.is_none(),
        one.refused.is_some() && other.refused.is_none(),
        one.outage > other.outage * 1.1 + OUTAGE_TOLERANCE,
        one.restarted && !other.restarted,
    ]
}

/// Compares the acts that both programs have reached. Each is decided by the most serious difference.
pub fn compare(story: &Story, ours: &[Outcome], patronis: &[Outcome]) -> Verdict {
    let mut verdict = Verdict::Equal;
    for (index, (ours, patronis)) in ours.iter().zip(patronis).enumerate() {
        let worse = harms(story.commits, ours, patronis);
        let better = harms(story.commits, patronis, ours);
        match worse
            .into_iter()
            .zip(better)
            .find(|(worse, better)| worse | better)
        {
            Some((true, _)) => return Verdict::Worse(index),
            Some(_) => verdict = Verdict::Better,
            None => {}
        }
    }
    verdict
}

/// How many acts Patroni must run to show whether we are worse. In the later ones, no program could do better.
pub fn acts_in_doubt(story: &Story, ours: &[Outcome]) -> usize {
    let is_harmed = |outcome| harms(story.commits, outcome, &Outcome::default()).contains(&true);
    ours.iter().rposition(is_harmed).map_or(0, |last| last + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_rows_outweigh_a_wait_and_no_act_makes_up_for_another() {
        let story = "2 on apart: restart, restart".parse().expect("a story");
        let of = |lost, outage| Outcome {
            lost,
            outage,
            ..Outcome::default()
        };
        let rows = [
            ([of(0, 2.0), of(0, 0.0)], Verdict::Better),
            ([of(0, 90.0), of(0, 0.0)], Verdict::Better),
            ([of(1, 31.0), of(0, 2.0)], Verdict::Equal),
            ([of(2, 1.0), of(0, 0.0)], Verdict::Worse(0)),
            ([of(0, 1.0), of(0, 4.0)], Verdict::Worse(1)),
        ];
        for (ours, expected) in rows {
            assert_eq!(
                compare(&story, &ours, &[of(1, 30.0), of(0, 0.0)]),
                expected,
                "{ours:?}"
            );
        }
        let restarted = |outage| Outcome {
            restarted: true,
            ..of(0, outage)
        };
        let verdict = |outage| compare(&story, &[restarted(outage)], &[of(0, 20.0)]);
        assert_eq!(
            [verdict(6.0), verdict(19.0)],
            [Verdict::Better, Verdict::Worse(0)]
        );
        assert_eq!(acts_in_doubt(&story, &[of(1, 0.0), of(0, 2.0)]), 1);
    }
}
