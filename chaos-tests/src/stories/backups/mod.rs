//! Random stories about backups. `draw` gives the acts of a seed, `acts` plays them under a writer, and `rows` knows
//! what a restore to each time must contain.

mod acts;
mod damage;
mod draw;
mod rows;
mod stage;

pub use stage::repository_on_disk;

use super::search::{apart, in_parallel};
use crate::Binaries;
use anyhow::{Context, Result, ensure};
use draw::Story;
use stage::Stage;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The options of `chaos backups`.
#[derive(Debug, clap::Args)]
pub struct Search {
    /// The number of stories.
    #[arg(long, default_value_t = 10)]
    stories: u64,
    /// The seed of the first story; the others have the following ones. The default is a new seed.
    #[arg(long)]
    seed: Option<u32>,
    /// The number of clusters that run at once.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    jobs: u32,
    /// Keep the logs of failed stories below this directory.
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
    /// Print the stories and do nothing else.
    #[arg(long)]
    list: bool,
}

impl Search {
    /// Prints the result of each story, and their numbers. Returns whether all have passed.
    ///
    /// # Errors
    /// When the process is not root.
    pub fn run(&self) -> Result<bool> {
        let first = u64::from(self.seed.unwrap_or_else(|| fastrand::u32(..1_000_000_000)));
        let seeds = Vec::from_iter(first..first + self.stories);
        if self.list {
            for seed in seeds {
                println!("{seed}: {}", Story::of_seed(seed));
            }
            return Ok(true);
        }
        let words = in_parallel(&seeds, self.jobs, |seed| self.report(*seed))?;
        Ok(!words.contains(&"FAILED"))
    }

    fn report(&self, seed: u64) -> &'static str {
        let began = Instant::now();
        let (word, text) = match self.play(seed) {
            Ok(summary) => ("passed", summary),
            Err(error) => ("FAILED", format!("{error:#}")),
        };
        let (story, seconds) = (Story::of_seed(seed), began.elapsed().as_secs());
        println!("{word} {seed} in {seconds} s: {story}\n    {}", text.trim());
        word
    }

    fn play(&self, seed: u64) -> Result<String> {
        let mut command = apart()?;
        if let Some(dir) = &self.logs {
            command.arg("--logs").arg(dir.join(seed.to_string()));
        }
        let output = command.arg("play-backups").arg(seed.to_string()).output();
        let output = output.context("run unshare")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{errors}");
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

/// Plays the story of a seed, and returns what was compared.
///
/// # Errors
/// A wrong row, a false or missing range, a pause in writes, or a step that has failed without a cause in the story.
pub async fn play(seed: u64, binaries: Binaries, logs: Option<&Path>) -> Result<String> {
    let story = Story::of_seed(seed);
    let cluster = stage::prepare(&story, binaries)?;
    let played = async {
        let mut stage = Stage::start(&cluster, seed).await.context("the start")?;
        for act in &story.acts {
            stage.play(*act).await.with_context(|| act.to_string())?;
        }
        stage.judge().await
    };
    let result = played.await;
    if let Some(dir) = logs.filter(|_| result.is_err()) {
        stage::keep_logs(&cluster, dir).await?;
    }
    crate::disks::remove(&crate::backups::repository(&cluster));
    result
}
