//! Compares many stories at once. Each run is a process of its own, because it needs its own namespaces.

use super::cases::{CASES, Case};
use super::play::Outcome;
use super::promises;
use super::story::Story;
use super::verdict::{self, Verdict};
use anyhow::{Context, Result, ensure};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The time between the starts of the first stories, whose clusters would otherwise all be created at once.
const STAGGER: Duration = Duration::from_secs(6);

/// The options of `chaos compare`.
#[derive(Debug, clap::Args)]
pub struct Search {
    /// The number of stories.
    #[arg(long, default_value_t = 10)]
    stories: u64,
    /// The seed of the first story; the others have the following ones. The default is a new seed.
    #[arg(long)]
    seed: Option<u32>,
    /// Run this story instead, such as '3 quorum apart: standby-full leader-loses-power, switchover'. Can be repeated.
    #[arg(long, conflicts_with_all = ["stories", "seed"])]
    story: Vec<Story>,
    /// Run the named cases in which Patroni once did better, and print both programs' pauses.
    #[arg(long, conflicts_with_all = ["stories", "seed", "story", "only_worse"])]
    cases: bool,
    /// The number of clusters that run at once.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..))]
    jobs: u32,
    /// Only look for worse stories: run Patroni only as far as garden-agent has left room to do better.
    #[arg(long)]
    only_worse: bool,
    /// Neither repeat nor shorten a story that was worse. It counts as worse at once.
    #[arg(long)]
    once: bool,
    /// Keep the agents' logs below this directory.
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
}

/// One run of a story on both programs.
struct Comparison {
    story: Story,
    ours: Vec<Outcome>,
    patronis: Vec<Outcome>,
    verdict: Verdict,
}

fn is_broken(story: &Story, ours: &[Outcome]) -> bool {
    let mut acts = story.acts.iter().zip(ours);
    acts.any(|(act, ours)| promises::broken(story, act, ours).is_some())
}

impl Comparison {
    fn is_worse(&self) -> bool {
        matches!(self.verdict, Verdict::Worse(_)) || self.is_broken()
    }

    fn is_broken(&self) -> bool {
        is_broken(&self.story, &self.ours)
    }

    fn lines(&self) -> String {
        let mut text = self.story.to_string();
        for (index, (act, ours)) in self.story.acts.iter().zip(&self.ours).enumerate() {
            text += &format!("\n    {act}\n        garden-agent: {ours}");
            if let Some(patronis) = self.patronis.get(index) {
                text += &format!("\n        Patroni:      {patronis}");
            }
            if let Some(guarantee) = promises::broken(&self.story, act, ours) {
                text += &format!("\n        broken:       {guarantee}");
            }
        }
        text
    }
}

/// Runs `jobs` stories at once. `report` returns the word for a result; their numbers are printed at the end.
pub(super) fn in_parallel<T: Sync>(
    stories: &[T],
    jobs: u32,
    report: impl Fn(&T) -> &'static str + Sync,
) -> Result<Vec<&'static str>> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "stories need root, for their networks and disks"
    );
    let next = AtomicUsize::new(0);
    let (results, received) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        for _ in (0..jobs).take(stories.len()) {
            scope.spawn(|| {
                while let Some(story) = stories.get(next.fetch_add(1, Ordering::Relaxed)) {
                    // The receiver outlives the threads.
                    let _ = results.send(report(story));
                }
            });
            std::thread::sleep(STAGGER);
        }
    });
    let mut words: Vec<&str> = received.try_iter().collect();
    words.sort_unstable();
    for same in words.chunk_by(|one, other| one == other) {
        println!("{:>4} {}", same.len(), same.first().unwrap_or(&""));
    }
    Ok(words)
}

/// The command that runs this program in namespaces of its own.
pub(super) fn apart() -> Result<Command> {
    // The files are in memory, so that one story's fsync does not stall the etcd of another.
    let in_memory = r#"mount -t tmpfs -o mode=1777 tmpfs /dev/shm && TMPDIR=/dev/shm "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--pid", "--ipc", "--mount-proc", "--fork", "--kill-child"]);
    command
        .args(["sh", "-c", in_memory, "sh"])
        .arg(std::env::current_exe()?);
    Ok(command)
}

impl Search {
    /// Prints the result of each story, and their numbers. Returns whether all could run, and none was worse or broke a
    /// guarantee.
    ///
    /// # Errors
    /// When Patroni is not installed, or the process is not root.
    pub fn run(&self) -> Result<bool> {
        crate::Binaries::find()?.all_patroni()?;
        let report = |(name, story): &(String, Story)| self.report(name, story);
        let words = in_parallel(&self.chosen()?, self.jobs, report)?;
        Ok(!["BROKEN", "WORSE", "FAILED"]
            .iter()
            .any(|word| words.contains(word)))
    }

    /// The stories, each with its name, its seed or its number.
    fn chosen(&self) -> Result<Vec<(String, Story)>> {
        if self.cases {
            let named = |case: &Case| Ok((case.name.to_owned(), case.story.parse()?));
            return CASES.iter().map(named).collect();
        }
        let mut stories: Vec<(u64, Story)> = (1..).zip(self.story.clone()).collect();
        if stories.is_empty() {
            let first = u64::from(self.seed.unwrap_or_else(|| fastrand::u32(..1_000_000_000)));
            stories.extend((first..first + self.stories).map(|seed| (seed, Story::of_seed(seed))));
        }
        let named = |(number, story): (u64, Story)| (number.to_string(), story);
        Ok(stories.into_iter().map(named).collect())
    }

    /// Prints the result of a story, and returns the word for it.
    fn report(&self, name: &str, story: &Story) -> &'static str {
        let judged = match CASES.iter().find(|case| case.name == name) {
            Some(case) => self.judge_case(case, story),
            None => self.judge(story),
        };
        let (word, text) =
            judged.unwrap_or_else(|error| ("FAILED", format!("{story}\n    {error:#}")));
        println!("{word} {name}: {text}");
        word
    }

    /// A missed target is no failure, because the times depend on the machine's load.
    fn judge_case(&self, case: &Case, story: &Story) -> Result<(&'static str, String)> {
        let both = self.both(story, false)?;
        let outcomes = both.ours.first().zip(both.patronis.first());
        let (ours, patronis) = outcomes.context("the case has no act")?;
        let (ours, patronis) = (case.counted(ours), case.counted(patronis));
        let (pause, theirs) = (ours.outage, patronis.outage);
        let pauses = format!("pause: {pause:.1} s with garden-agent, {theirs:.1} s with Patroni");
        let verdict = verdict::compare(story, &[ours], &[patronis]);
        let word = match pause <= theirs / 2.0 {
            _ if both.is_broken() => "BROKEN",
            _ if matches!(verdict, Verdict::Worse(_)) => "WORSE",
            true => "on target",
            false => "over half",
        };
        Ok((word, format!("{}\n        {pauses}", both.lines())))
    }

    fn judge(&self, story: &Story) -> Result<(&'static str, String)> {
        let first = self.both(story, self.only_worse)?;
        let word = match first.verdict {
            _ if first.is_broken() => "BROKEN",
            Verdict::Worse(_) if self.once => "WORSE",
            Verdict::Worse(index) => match self.repeat(story, index)? {
                Some(short) => {
                    return Ok((
                        if short.is_broken() { "BROKEN" } else { "WORSE" },
                        format!("{}\n  again: {}", first.lines(), short.lines()),
                    ));
                }
                None => "worse only once",
            },
            _ if self.only_worse => "not worse",
            Verdict::Better => "better",
            Verdict::Equal => "equal",
        };
        Ok((word, first.lines()))
    }

    /// Repeats a story that was worse in this act, with as few steps as are needed for that.
    fn repeat(&self, story: &Story, index: usize) -> Result<Option<Comparison>> {
        let acts = story.acts.get(..=index).context("no such act")?;
        let (act, earlier) = acts.split_last().context("no such act")?;
        let mut shortest = self.both(&story.with(std::slice::from_ref(act)), true)?;
        if !shortest.is_worse() && earlier.is_empty() {
            return Ok(None);
        }
        if !shortest.is_worse() {
            return Ok(Some(self.both(&story.with(acts), true)?).filter(Comparison::is_worse));
        }
        for condition in &act.conditions {
            let mut shorter = shortest.story.clone();
            for act in &mut shorter.acts {
                act.conditions.retain(|other| other != condition);
            }
            let comparison = self.both(&shorter, true)?;
            if comparison.is_worse() {
                shortest = comparison;
            }
        }
        Ok(Some(shortest))
    }

    fn both(&self, story: &Story, only_worse: bool) -> Result<Comparison> {
        let ours = self.play(story, "garden-agent")?;
        let mut needed = story.clone();
        needed.acts.truncate(match only_worse {
            // No result of Patroni excuses a broken guarantee.
            true if is_broken(story, &ours) => 0,
            true => verdict::acts_in_doubt(story, &ours),
            false => ours.len(),
        });
        let patronis = match needed.acts.is_empty() {
            true => Vec::new(),
            false => self.play(&needed, "patroni")?,
        };
        Ok(Comparison {
            verdict: verdict::compare(story, &ours, &patronis),
            story: story.clone(),
            ours,
            patronis,
        })
    }

    fn play(&self, story: &Story, program: &str) -> Result<Vec<Outcome>> {
        let mut command = apart()?;
        command.args((program == "patroni").then_some("--patroni"));
        if let Some(dir) = &self.logs {
            let name = story.to_string().replace(": ", "/").replace(' ', "_");
            command.arg("--logs").arg(dir.join(name).join(program));
        }
        let output = command.arg("play").arg(story.to_string()).output();
        let output = output.context("run unshare")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{program}: {}", errors.trim());
        serde_json::from_slice(&output.stdout).context("read the outcome of a story")
    }
}
