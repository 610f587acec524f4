//! A random schedule of faults. The same seed gives the same schedule.

use super::episode::Episode;
use super::faults::{Hold, Row};
use super::inject::{DiskFault, Trouble};
use std::time::Duration;

/// How long the last fault of a group lasts at least. A repair does not restart a killed process that is still exiting.
const EXIT_TIME: Duration = Duration::from_secs(2);

/// The longest random fault.
const HOLD_MAX_MS: u64 = 20_000;
/// The longest pause between two faults that are combined.
const PAUSE_MAX_MS: u64 = 6_000;

/// One of so many episodes begins with a fault that needs a new clone.
const STRANDING_EVERY: usize = 5;

/// The random numbers, and the faults to choose from.
pub(super) struct Plan {
    dice: fastrand::Rng,
    rows: Vec<Row>,
    /// The `ttl` that the faults must outlast, if they must.
    outlast: Option<Duration>,
    /// The faults that isolate the leader and have not been used in this round yet.
    partitions: Vec<Row>,
    /// The faults that need a new clone. An episode has at most one, because two stranded members need an operator.
    stranding: Vec<Row>,
    episodes: usize,
}

impl Plan {
    /// Uses only the faults that can be combined with any other one. Faults that simulate an operator's mistakes are
    /// measured alone.
    pub(super) fn new(seed: u64, rows: &[Row], outlast: Option<Duration>) -> Self {
        Self {
            dice: fastrand::Rng::with_seed(seed),
            rows: rows.iter().filter(|row| row.combines()).copied().collect(),
            outlast,
            partitions: Vec::new(),
            stranding: rows
                .iter()
                .filter(|row| row.trouble.needs_reinit())
                .copied()
                .collect(),
            episodes: 0,
        }
    }

    /// Makes about every tenth fault a power cut. Otherwise an hour would have only one or two.
    pub(super) fn favour_power_cuts(&mut self) {
        let is_cut = |row: &&Row| row.trouble == Trouble::Disk(DiskFault::PowerCut);
        if let Some(cut) = self.rows.iter().find(is_cut).copied() {
            self.rows
                .extend(std::iter::repeat_n(cut, self.rows.len() / 10));
        }
    }

    /// Chooses the next faults to inject together: one, often two, sometimes three.
    pub(super) fn next(&mut self) -> Option<Episode> {
        let count = match self.dice.u8(..10) {
            0..=4 => 1,
            5..=8 => 2,
            _ => 3,
        };
        if let Some(ttl) = self.outlast {
            return self.long(count, ttl);
        }
        let mut rows = Vec::new();
        for number in 0..count {
            let row = *self.dice.choice(&self.rows)?;
            let pause = if number == 0 {
                0
            } else {
                self.dice.u64(0..PAUSE_MAX_MS)
            };
            rows.push((Duration::from_millis(pause), row));
        }
        if self.episodes.is_multiple_of(STRANDING_EVERY) && !self.stranding.is_empty() {
            rows.first_mut()?.1 = *self.stranding.first()?;
            self.stranding.rotate_left(1);
        }
        self.episodes += 1;
        let hold = Hold::For(Duration::from_millis(self.dice.u64(0..HOLD_MAX_MS)));
        Some(Episode {
            rows,
            hold,
            at_least: EXIT_TIME,
            random: true,
        })
    }

    /// Chooses faults that last 1.5 to 3 times `ttl` after the last one is injected. The delays between them are up to
    /// 1.5 times `ttl`, so that a fault may hit a cluster whose keys have expired because of the previous one.
    fn long(&mut self, count: usize, ttl: Duration) -> Option<Episode> {
        let lasting = self.rows.iter().filter(|row| row.trouble.lasts());
        let lasting: Vec<Row> = lasting.copied().collect();
        let mut rows = vec![(Duration::ZERO, *self.dice.choice(&lasting)?)];
        for _ in 1..count {
            let pause = ttl.mul_f64(1.5 * self.dice.f64());
            rows.push((pause, *self.dice.choice(&self.rows)?));
        }
        self.episodes += 1;
        if self.episodes % 2 == 1
            && let Some(partition) = self.partition()
        {
            rows.get_mut(self.dice.usize(..count))?.1 = partition;
        }
        Some(Episode {
            rows,
            hold: Hold::For(Duration::ZERO),
            at_least: ttl.mul_f64(1.5 + 1.5 * self.dice.f64()),
            random: true,
        })
    }

    /// The next fault that isolates the leader. These are used in rotation, because an hour has room for only about 50
    /// long faults, and a random choice would miss some.
    fn partition(&mut self) -> Option<Row> {
        if self.partitions.is_empty() {
            let all = self
                .rows
                .iter()
                .filter(|row| row.trouble.partitions_leader());
            self.partitions = all.copied().collect();
            self.dice.shuffle(&mut self.partitions);
        }
        self.partitions.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::faults;

    #[test]
    fn the_schedule_depends_only_on_the_seed() {
        let rows = faults::all(Duration::from_secs(8));
        let schedule = |seed| {
            let mut plan = Plan::new(seed, &rows, None);
            let names = std::iter::repeat_with(|| plan.next().map(|e| e.name()));
            names.take(50).collect::<Vec<_>>()
        };
        assert_eq!(schedule(1), schedule(1));
        assert_ne!(schedule(1), schedule(2));
    }

    #[test]
    fn long_faults_outlast_ttl_and_soon_include_every_partition_of_the_leader() {
        let (rows, ttl) = (faults::all(Duration::from_secs(5)), Duration::from_secs(20));
        let mut missing = rows.clone();
        missing.retain(|row| row.trouble.partitions_leader());
        assert_eq!(missing.len(), 14);
        let mut plan = Plan::new(7, &rows, Some(ttl));
        for _ in 0..2 * missing.len() {
            let episode = plan.next().expect("an episode");
            assert!((ttl * 3 / 2..=ttl * 3).contains(&episode.at_least));
            assert!(episode.rows.iter().any(|(_, row)| row.trouble.lasts()));
            missing.retain(|one| episode.rows.iter().all(|(_, row)| row.name != one.name));
        }
        assert!(missing.is_empty(), "{missing:?}");
    }

    #[test]
    fn random_schedules_include_every_fault_except_operator_mistakes() {
        let rows = faults::all(Duration::from_secs(8));
        let mut plan = Plan::new(7, &rows, None);
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..2000 {
            let episode = plan.next().expect("an episode");
            seen.extend(episode.rows.iter().map(|(_, row)| row.name));
        }
        let expected = rows
            .iter()
            .filter(|row| row.combines() || row.trouble.needs_reinit());
        assert_eq!(seen, expected.map(|row| row.name).collect());
    }
}
