//! S3 fails in the middle of each kind of recovery, which must end with all rows or with an error. These tests need
//! `GARDEN_SEAWEEDFS`.

use anyhow::{Context, Result, bail, ensure};
use chaos_tests::backups::{self, archive_all, await_backups};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::s3::{Failure, S3};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, SETTLE_LIMIT};
use chaos_tests::{Builder, Cluster, Member, Writer, cluster_test, store, wait};
use serde_json::json;
use std::sync::Arc;
use std::time::{Duration, Instant};

const ROWS: &str = "SELECT count(*) FROM orders";
const ALL_ROWS: &str = "400";

/// How long a recovery requests one file. The first request of a silence takes a quarter of that.
const PATIENCE: (&str, &str) = ("GARDEN_FETCH_WAL_SECONDS", "20");

/// How long a passing failure lasts after its first request.
const PASSING: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Recover,
    Trial,
    Copy,
    Restore,
    Bootstrap,
}

/// A cluster with one backup in S3, and after it four segments with 100 rows each.
struct Scene {
    s3: Arc<S3>,
    cluster: Cluster,
    /// The second of those segments.
    segment: String,
}

/// The number of rows that a recovery has given, or its error message.
type Outcome = Result<String, String>;

fn start_agent(member: &Member) -> Result<()> {
    member.start_with([(PATIENCE.0.to_owned(), PATIENCE.1.to_owned())].into())
}

async fn start(members: u16) -> Result<(Arc<S3>, Cluster)> {
    let builder = Builder::from_environment()?.quick().etcds(1);
    let builder = builder.configure(|settings| settings.synchronous_mode = json!("quorum"));
    let cluster = builder.members(members).prepare()?;
    let s3 = S3::start(&cluster).await?;
    cluster.start_etcd().await?;
    for member in cluster.members() {
        member.edit(&json!({"garden": {"backup": s3.settings()}}))?;
        member.edit(&json!({"garden": {"backup": {"verify": "off"}}}))?;
        start_agent(member)?;
    }
    whole(&cluster).await?;
    await_backups(&cluster, 1).await?;
    Ok((Arc::new(s3), cluster))
}

impl Scene {
    async fn start() -> Result<Self> {
        let (s3, cluster) = start(1).await?;
        let (leader, mut segments) = (whole(&cluster).await?, Vec::new());
        // A later backup would not need the segment.
        let no_more = json!({"garden": {"backup": {"full": "off", "incremental": "off"}}});
        leader.reconfigure(&no_more).await?;
        leader.sql("CREATE TABLE orders (at timestamptz)").await?;
        for _ in 0..4 {
            let insert = "INSERT INTO orders SELECT now() FROM generate_series(1, 100)";
            leader.sql(insert).await?;
            segments.push(archive_all(leader).await?);
        }
        let segment = segments.swap_remove(1);
        Ok(Self {
            s3,
            cluster,
            segment,
        })
    }

    async fn ctl(&self, args: &[&str]) -> Result<Outcome> {
        let (status, printed) = self.cluster.ctl(args).await?;
        Ok(status.success().then(|| printed.clone()).ok_or(printed))
    }

    async fn recover(&self, kind: Kind) -> Result<Outcome> {
        let member = self.cluster.member(0)?;
        let args: &[&str] = match kind {
            Kind::Recover => return Ok(self.to_directory(member)),
            Kind::Bootstrap => return self.bootstrap(member).await,
            Kind::Trial => &["backup", "verify"],
            Kind::Copy => &["restore", "--copy", "--to", "latest"],
            Kind::Restore => &["restore", "--to", "latest", "--force"],
        };
        let printed = match self.ctl(args).await? {
            Ok(printed) => printed,
            failed => {
                ensure!(
                    member.sql(ROWS).await? == ALL_ROWS,
                    "the cluster has changed"
                );
                return Ok(failed);
            }
        };
        let rows = match kind {
            Kind::Trial => rows_of_trial(member).await?,
            Kind::Copy => {
                let psql = printed.lines().find_map(|line| line.split_once("user: "));
                let (psql, bin) = (
                    psql.context("no psql")?.1,
                    &self.cluster.binaries().postgres,
                );
                let rows = shell(member, &format!("{}/{psql} -Atc '{ROWS}'", bin.display()))?;
                let remove = ["restore", "--copy", "--remove"];
                self.cluster.ctl_ok(&remove).await?;
                rows.trim().to_owned()
            }
            _ => {
                let finish = ["restore", "--finish", "--force"];
                self.cluster.ctl_ok(&finish).await?;
                whole(&self.cluster).await?.sql(ROWS).await?
            }
        };
        Ok(Ok(rows))
    }

    fn to_directory(&self, member: &Member) -> Outcome {
        let (agent, config) = (&self.cluster.binaries().agent, member.config.display());
        let command = format!(
            "rm -rf copy; {}={} TMPDIR=$PWD {} recover {config} --into copy --query '{ROWS}'",
            PATIENCE.0,
            PATIENCE.1,
            agent.display()
        );
        let printed = shell(member, &command).map_err(|error| error.to_string())?;
        let rows = printed.lines().find(|line| line.parse::<u32>().is_ok());
        Ok(rows.unwrap_or(&printed).to_owned())
    }

    /// Loses everything but the repository, and creates the cluster from it.
    async fn bootstrap(&self, member: &Member) -> Result<Outcome> {
        member.lose()?;
        shell(member, "rm -rf data data.*")?;
        member.edit(&json!({"bootstrap": {"method": "backup"}}))?;
        store::wipe(&self.cluster).await?;
        let logged = member.log_bytes();
        start_agent(member)?;
        wait::until("the bootstrap's end", BOOTSTRAP_LIMIT, || async {
            match (member.agent(), member.check("/primary").await) {
                (None, _) => Ok(Err(member.log_since(logged))),
                (_, Some(200)) => member.sql(ROWS).await.map(Ok).map_err(|e| e.to_string()),
                _ => Err("it goes on".to_owned()),
            }
        })
        .await
    }

    async fn survives(&self, kind: Kind, failure: Failure) -> Result<()> {
        self.s3.fail(&self.segment, failure)?;
        let s3 = Arc::clone(&self.s3);
        let passing = tokio::spawn(async move {
            s3.has_failed().await?;
            tokio::time::sleep(PASSING).await;
            s3.heal()
        });
        let outcome = self.recover(kind).await?;
        ensure!(
            outcome.as_deref() == Ok(ALL_ROWS),
            "{kind:?} with a passing {failure:?}: {outcome:?}"
        );
        passing.await?
    }

    async fn fails(&self, kind: Kind, why: &str) -> Result<()> {
        match self.recover(kind).await? {
            Err(said) if said.contains(why) => Ok(()),
            outcome => bail!("{kind:?} should fail with {why:?}: {outcome:?}"),
        }
    }

    async fn withstands_everything(&self, kind: Kind) -> Result<()> {
        // pgBackRest repeats a 503 for longer than the tests' patience, and reports nothing meanwhile.
        for (failure, why) in [
            (Failure::Forbidden, "403 (Forbidden)"),
            (Failure::Unavailable, "the archive does not respond"),
            (Failure::Silence, "the archive does not respond"),
        ] {
            self.s3.fail(&self.segment, failure)?;
            self.fails(kind, why).await?;
            self.s3.heal()?;
            self.survives(kind, failure).await?;
        }
        let version = self.cluster.member(0)?.data_dir().join("PG_VERSION");
        let dir = format!(
            "/garden/archive/{}/{}-1/{}",
            chaos_tests::template::SCOPE,
            std::fs::read_to_string(version)?.trim(),
            self.segment.get(..16).context("a segment")?
        );
        let hidden = self.s3.hide(&dir, &self.segment)?;
        self.fails(kind, "gap").await?;
        self.s3.put_back(&hidden)
    }
}

/// The number of rows up to the last commit that the trial has replayed.
async fn rows_of_trial(member: &Member) -> Result<String> {
    let state: garden_backup::State = serde_json::from_value(member.document("/backup").await?)?;
    let reached = state.last_trial.and_then(|trial| trial.reached);
    let reached = reached
        .context("the trial has replayed no commit")?
        .to_iso();
    let sql = format!("{ROWS} WHERE at <= timestamptz '{reached}' + interval '1 ms'");
    member.sql(&sql).await
}

fn matrix(kinds: &[Kind]) {
    cluster_test("failing_s3", async {
        let scene = Scene::start().await?;
        for kind in kinds {
            scene.withstands_everything(*kind).await?;
        }
        Ok(())
    });
}

#[test]
fn a_recovery_into_a_directory_and_a_new_cluster_have_all_rows_or_fail() {
    matrix(&[Kind::Recover, Kind::Bootstrap]);
}

#[test]
fn a_trial_and_a_copy_have_all_rows_or_fail() {
    matrix(&[Kind::Trial, Kind::Copy]);
}

#[test]
fn a_restore_has_all_rows_or_fails() {
    matrix(&[Kind::Restore]);
}

#[test]
fn a_lost_leader_is_replaced_while_s3_answers_503() {
    cluster_test("s3_failover", async {
        let (s3, cluster) = start(3).await?;
        let (leader, writer) = (
            whole(&cluster).await?,
            Writer::through_haproxy(&cluster).await?,
        );
        s3.fail("/", Failure::Unavailable)?;
        leader.lose()?;
        writer.wait_ack_after(Instant::now(), SETTLE_LIMIT).await?;
        for member in cluster.members() {
            let is_stuck = member
                .log_since(0)
                .contains("promotion has made no progress");
            ensure!(!is_stuck, "{} has given up its promotion", member.name);
        }
        // The backups go on along the new timeline.
        s3.heal()?;
        let new = cluster.member(cluster.settle(backups::LIMIT).await?.leader)?;
        archive_all(new).await?;
        cluster.ctl_ok(&["backup", "verify"]).await.map(drop)
    });
}
