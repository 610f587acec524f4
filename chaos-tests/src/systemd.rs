//! A replacement for `systemctl`, so that the script of the migration page can start and stop the members' agents.

use crate::cluster::Cluster;
use crate::member::Software;
use crate::mixed::end_agent;
use crate::process::{self, Launch};
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Time limit for one run of the script. It makes a switchover, stops and starts an agent, and waits for all
/// members twice.
const SCRIPT_LIMIT: Duration = Duration::from_secs(240);
/// How often we look for a request of the script.
const LOOK: Duration = Duration::from_millis(50);

/// Writes its arguments into a file and waits for the file with the response.
const SYSTEMCTL: &str = "#!/bin/sh
request=$(dirname \"$0\")/requests/$$
echo \"$*\" > \"$request.new\" && mv \"$request.new\" \"$request\"
while [ ! -e \"$request.done\" ]; do sleep 0.05; done
exit \"$(cat \"$request.done\")\"
";

/// The directory of the replacement for `systemctl`.
pub struct Systemd {
    dir: PathBuf,
}

impl Systemd {
    /// Creates the program.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn new(cluster: &Cluster) -> Result<Self> {
        let dir = cluster.dir().join("systemd");
        std::fs::create_dir_all(dir.join("requests"))?;
        let program = dir.join("systemctl");
        std::fs::write(&program, SYSTEMCTL)?;
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755))?;
        Ok(Self { dir })
    }

    /// Carries out a request of the script for this member.
    async fn serve(&self, cluster: &Cluster, member: usize) -> Result<()> {
        for entry in std::fs::read_dir(self.dir.join("requests"))?.flatten() {
            let path = entry.path();
            if path.extension().is_some() || path.with_extension("done").exists() {
                continue;
            }
            let words = std::fs::read_to_string(&path)?;
            let done = self.carry_out(cluster, member, words.trim()).await;
            let status = if done.is_ok() { "0" } else { "1" };
            if let Err(error) = done {
                println!("systemctl {}: {error:#}", words.trim());
            }
            // Write another file first and rename it, so that the script never reads an unfinished response.
            let answer = path.with_extension("answer");
            std::fs::write(&answer, status)?;
            std::fs::rename(&answer, path.with_extension("done"))?;
        }
        Ok(())
    }

    async fn carry_out(&self, cluster: &Cluster, member: usize, words: &str) -> Result<()> {
        let member = cluster.member(member)?;
        let software = |unit: &str| match unit {
            "patroni" => Ok(Software::Patroni),
            "garden-agent" => Ok(Software::Own),
            other => bail!("no unit {other}"),
        };
        match words.split(' ').collect::<Vec<_>>().as_slice() {
            ["stop", unit] => {
                ensure!(member.software() == software(unit)?, "{unit} does not run");
                end_agent(member).await
            }
            ["start", unit] => {
                member.exchange(software(unit)?)?;
                member.start()
            }
            ["enable" | "disable", unit] => software(unit).map(|_| ()),
            _ => bail!("not understood"),
        }
    }

    /// Runs the script for a member, and carries out its requests to systemd.
    ///
    /// # Errors
    /// When it ends with a non-zero status.
    pub async fn migrate(&self, cluster: &Cluster, node: usize, words: &[&str]) -> Result<String> {
        let member = cluster.member(node)?;
        let (program, home) = (script()?, cluster.dir().join("ctl"));
        // The output is appended, so each run needs its own file.
        static RUNS: AtomicU32 = AtomicU32::new(0);
        let number = RUNS.fetch_add(1, Ordering::Relaxed);
        let log = home.join(format!("migrate-{}-{number}.out", member.name));
        let mut args: Vec<std::ffi::OsString> =
            vec!["--config".into(), member.config.clone().into()];
        args.extend(["--ctl".into(), cluster.binaries().ctl.clone().into()]);
        args.extend(words.iter().map(Into::into));
        let path = format!("{}:{}", self.dir.display(), crate::process::search_path());
        let task = tokio::task::spawn_blocking(move || {
            let home_text = home.display().to_string();
            let env = BTreeMap::from([("PATH".to_owned(), path), ("HOME".to_owned(), home_text)]);
            let launch = Launch {
                program: &program,
                args,
                env,
                cwd: &home,
                log: &log,
                user: None,
                network: None,
            };
            process::run(&launch, SCRIPT_LIMIT)
        });
        while !task.is_finished() {
            self.serve(cluster, node).await?;
            tokio::time::sleep(LOOK).await;
        }
        let (status, output) = task.await.context("run the script")??;
        ensure!(
            status.success(),
            "migrate-node ended with {status}:\n{output}"
        );
        Ok(output)
    }
}

/// `deploy/migrate-node` of this checkout.
fn script() -> Result<PathBuf> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent();
    Ok(workspace
        .context("a workspace")?
        .join("deploy/migrate-node"))
}
