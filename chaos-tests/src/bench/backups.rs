//! What the agent adds to the time of pgBackRest and PostgreSQL, which get the same options and the same repository.

use super::Figures;
use crate::backups::{archive_all, backed_up_with};
use crate::procedures::shell;
use crate::template::SCOPE;
use crate::{Builder, Cluster, Member, process};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::time::{Duration, Instant};

const MEGABYTES: [u64; 2] = [200, 2000];

/// The size of one unit of pgbench's scale.
const MEGABYTES_PER_SCALE: u64 = 15;

const SUM: &str = "SELECT 'sum=' || sum(abalance) FROM pgbench_accounts WHERE aid <= 1000";

struct Bench<'a> {
    cluster: &'a Cluster,
    member: &'a Member,
    /// The directory of PostgreSQL's programs.
    bin: String,
    /// pgBackRest with the agent's file.
    pgbackrest: String,
}

pub(super) async fn measure(
    builder: Builder,
    rounds: usize,
    shrink: u64,
    figures: &mut Figures,
) -> Result<()> {
    for megabytes in MEGABYTES.map(|size| size / shrink) {
        let builder = builder.clone().members(1).etcds(1);
        let cluster = backed_up_with(builder, &json!({"keep": 100})).await?;
        let member = cluster.member(0)?;
        let file = member
            .data_dir()
            .with_extension("garden")
            .join("pgbackrest.conf");
        let bench = Bench {
            cluster: &cluster,
            member,
            bin: cluster.binaries().postgres.display().to_string(),
            pgbackrest: format!("pgbackrest --config={} --stanza={SCOPE}", file.display()),
        };
        let scale = (megabytes / MEGABYTES_PER_SCALE).max(1);
        bench.client("pgbench", &format!("-iq -I dtGvp -s {scale}"))?;
        for round in 0..rounds {
            bench
                .round(round, scale, &format!("{megabytes} MB"), figures)
                .await?;
        }
        cluster.ctl_ok(&["backup", "verify"]).await?;
        let verified = member.document("/backup").await?["last_verification"]["seconds"].as_f64();
        let what = format!("verification of the repository of {megabytes} MB, s");
        figures.note(&what, verified.context("a verification")?);
    }
    Ok(())
}

/// How long a recovery says that it has verified the pages, which the other side does not do.
fn check_seconds(printed: &str) -> Option<f64> {
    let rest = printed.split_once("checksums of all pages took ")?.1;
    rest.split(' ').next()?.parse().ok()
}

fn compare(figures: &mut Figures, what: &str, [ours, alone]: [f64; 2]) {
    figures.note(&format!("{what}, s"), ours);
    figures.note(&format!("{what} without the agent, s"), alone);
    figures.note(&format!("{what}, ratio"), ours / alone);
}

impl Bench<'_> {
    fn client(&self, program: &str, args: &str) -> Result<String> {
        let (socket, port) = (self.member.dir.display(), self.member.postgres_port);
        let login = format!("-h {socket} -p {port} -U postgres");
        shell(
            self.member,
            &format!("{}/{program} {login} {args} postgres", self.bin),
        )
    }

    /// Leaves no work of the previous step to the next one.
    async fn calm(&self) -> Result<()> {
        self.client("psql", "-c CHECKPOINT")?;
        self.member.sql("SELECT pg_switch_wal()").await?;
        let waiting =
            "SELECT 'left=' || count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'";
        crate::wait::until("the archiver", crate::steps::BOOTSTRAP_LIMIT, || async {
            let left = self.member.sql(waiting).await.map_err(|e| e.to_string())?;
            (left == "left=0").then_some(()).ok_or(left)
        })
        .await?;
        shell(self.member, "rm -rf copy copy.*; sync -f .").map(drop)
    }

    /// The rounds alternate in which of the two goes first.
    async fn round(
        &self,
        round: usize,
        scale: u64,
        size: &str,
        figures: &mut Figures,
    ) -> Result<()> {
        let (order, mut seconds) = ([round % 2, 1 - round % 2], [0.0; 2]);
        for which in order {
            self.calm().await?;
            let began = Instant::now();
            match which {
                0 => self.cluster.ctl_ok(&["backup", "now", "--full"]).await?,
                _ => self.back_up_alone()?,
            };
            seconds[which] = began.elapsed().as_secs_f64();
        }
        compare(figures, &format!("backup of {size}"), seconds);
        let agent = self.member.agent().and_then(process::peak_mib);
        let what = format!("backup of {size}, peak memory of the agent, MiB");
        figures.note(&what, agent.context("the agent's memory")?);
        // Recovery replays a change of every twentieth row.
        let rows = scale * 5000;
        let update =
            format!("UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid <= {rows}");
        self.client("psql", &format!("-c '{update}'"))?;
        archive_all(self.member).await?;
        let (sum, mut peak) = (self.member.sql(SUM).await?, 0.0);
        for which in order {
            self.calm().await?;
            let began = Instant::now();
            let printed = match which {
                0 => self.recover(&mut peak)?,
                _ => self.recover_alone()?,
            };
            seconds[which] = began.elapsed().as_secs_f64();
            if which == 0 {
                let checked = check_seconds(&printed).context("the time of the check")?;
                figures.note(&format!("check of the pages of {size}, s"), checked);
                seconds[which] -= checked;
            }
            ensure!(
                printed.lines().any(|line| line == sum),
                "no {sum} in {printed}"
            );
        }
        compare(figures, &format!("restore of {size}"), seconds);
        figures.note(
            &format!("restore of {size}, peak memory of the agent, MiB"),
            peak,
        );
        Ok(())
    }

    fn back_up_alone(&self) -> Result<String> {
        let (member, data) = (self.member, self.member.data_dir());
        let server = format!(
            "--pg1-path={} --pg1-socket-path={} --pg1-port={} --pg1-user=postgres",
            data.display(),
            member.dir.display(),
            member.postgres_port
        );
        shell(
            member,
            &format!("{} {server} --type=full backup", self.pgbackrest),
        )
    }

    fn recover(&self, peak: &mut f64) -> Result<String> {
        let (agent, config) = (&self.cluster.binaries().agent, &self.member.config);
        let command = format!(
            "echo $$ >copy.pid; TMPDIR=$PWD exec {} recover {} --into copy --query \"{SUM}\"",
            agent.display(),
            config.display()
        );
        std::thread::scope(|scope| {
            let running = scope.spawn(|| shell(self.member, &command));
            while !running.is_finished() {
                let pid = std::fs::read_to_string(self.member.dir.join("copy.pid"));
                let pid = pid.ok().and_then(|text| text.trim().parse().ok());
                *peak = pid.and_then(process::peak_mib).unwrap_or(*peak);
                std::thread::sleep(Duration::from_millis(10));
            }
            running.join().ok().context("the command's thread")?
        })
    }

    fn recover_alone(&self) -> Result<String> {
        let (bin, pgbackrest) = (&self.bin, &self.pgbackrest);
        let settings = "-p 50432 -c listen_addresses= -c unix_socket_directories=$PWD -c archive_mode=off \
            -c synchronous_standby_names= -c hot_standby=off -c shared_buffers=256MB -c autovacuum=off";
        let script = format!(
            "set -e; mkdir -m 700 copy; {pgbackrest} --pg1-path=$PWD/copy restore
            {bin}/pg_ctl start -s -w -t 170 -D copy -l copy.log -o \"{settings}\"
            until grep -q ^ready copy/postmaster.pid; do test -e copy/postmaster.pid; sleep 0.05; done
            {bin}/psql -At -h $PWD -p 50432 -U postgres -c \"{SUM}\" postgres
            {bin}/pg_ctl stop -s -t 170 -D copy"
        );
        shell(self.member, &script)
    }
}
