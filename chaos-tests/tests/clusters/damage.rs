//! Damaged pages are noticed, do not spread, and are repaired from a sound copy.

use anyhow::{Context, Result, ensure};
use chaos_tests::procedures::{shell, whole};
use chaos_tests::steps::{BOOTSTRAP_LIMIT, REST, SETTLE_LIMIT};
use chaos_tests::workload::{self, Writer};
use chaos_tests::{
    Builder, Cluster, Member, backups, checker, cluster_test, process, session, wait,
};
use serde_json::{Value, json};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::time::{Duration, Instant};

/// The time for the counters to be read, a scan, and a checkpoint.
const FOUND: Duration = Duration::from_secs(120);

const ROWS: &str = "20000";

/// Three members with quorum commits, a writer, and the tables `apples` and `pears`.
struct Orchard {
    cluster: Cluster,
    writer: Writer,
    /// The first leader, and its standbys.
    members: [usize; 3],
}

fn builder() -> Result<Builder> {
    let builder = Builder::from_environment()?.quick().members(3).etcds(1);
    Ok(builder.configure(|settings| {
        settings.synchronous_mode = json!("quorum");
        // Reading `ballast` evicts all other pages.
        settings.local = json!({"postgresql": {"parameters": {"shared_buffers": "2MB"}}});
        settings.dynamic = json!({
            "garden": {"auto_reinit": true},
            "postgresql": {"parameters": {"autovacuum": "off"}},
        });
    }))
}

impl Orchard {
    async fn start() -> Result<Self> {
        Self::plant(builder()?.start().await?).await
    }

    async fn plant(cluster: Cluster) -> Result<Self> {
        let settled = cluster.steady(REST, BOOTSTRAP_LIMIT).await?;
        let leader = cluster.member(settled.leader)?;
        for table in ["apples", "pears"] {
            let fill = format!(
                "CREATE TABLE {table} AS SELECT id, md5(id::text) FROM generate_series(1, {ROWS}) id; \
                 ALTER TABLE {table} ADD PRIMARY KEY (id)"
            );
            leader.sql(&fill).await?;
            leader.sql(&format!("VACUUM FREEZE {table}")).await?;
        }
        leader.sql("CREATE TABLE ballast AS SELECT id FROM generate_series(1, 200000) id; CREATE INDEX ON ballast (id)").await?;
        workload::create_table(leader.postgres_port).await?;
        let members = [settled.leader, settled.replicas[0], settled.replicas[1]];
        let writer = Writer::on_all_members(1, &cluster);
        let orchard = Self {
            cluster,
            writer,
            members,
        };
        orchard.flush().await?;
        Ok(orchard)
    }

    fn member(&self, place: usize) -> Result<&Member> {
        self.cluster.member(self.members[place])
    }

    /// Writes all pages on all members, while the first leader leads.
    async fn flush(&self) -> Result<()> {
        let leader = self.member(0)?;
        leader.sql("CHECKPOINT").await?;
        let end = leader.sql("SELECT pg_current_wal_flush_lsn()").await?;
        for standby in [self.member(1)?, self.member(2)?] {
            let replayed = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
            standby.sql_until(&replayed, "t").await?;
            standby.sql("CHECKPOINT").await?;
        }
        Ok(())
    }

    /// Waits until `gardenctl` prints all these texts, and returns the output in one line.
    async fn prints(&self, args: &[&str], texts: &[&str]) -> Result<String> {
        wait::until(&texts.join(", "), FOUND, || async {
            let (_, said) = self.cluster.ctl(args).await.map_err(|e| e.to_string())?;
            let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
            match texts.iter().all(|text| said.contains(text)) {
                true => Ok(said),
                false => Err(said),
            }
        })
        .await
    }

    /// Waits until the member's key shows damage, or none. Unlike `doctor`, this does not make the agent look.
    async fn publishes(&self, member: &Member, damaged: bool) -> Result<()> {
        let what = format!("{} to publish damaged={damaged}", member.name);
        wait::until(&what, FOUND, || async {
            let key = self.cluster.key(&format!("members/{}", member.name)).await;
            let key = key.ok().flatten().ok_or("no key")?;
            let record: Value = serde_json::from_str(&key).unwrap_or_default();
            let fits =
                (record["garden_damaged"] == true) == damaged && record["state"] == "running";
            fits.then_some(()).ok_or(key)
        })
        .await
    }

    async fn shorten_wait(&self) -> Result<()> {
        self.cluster
            .patch(json!({"garden": {"auto_reinit_after": 3}}))
            .await
    }

    /// Runs the commands that `explain` prints for this member, in their order.
    async fn follow_advice(&self, member: &Member, expected: &[&str]) -> Result<()> {
        let said = self
            .prints(&["explain", &member.name], &["it has damaged pages"])
            .await?;
        let (_, advice) = said
            .split_once("it has damaged pages")
            .context("the advice")?;
        let mut commands = advice.split('`').skip(1).step_by(2);
        for name in expected {
            let command = commands
                .next()
                .with_context(|| format!("no {name} in {said}"))?;
            let args = Vec::from_iter(command.split(' ').skip(1).chain(["--force"]));
            ensure!(args[0] == *name, "{said}");
            self.cluster.ctl_ok(&args).await?;
            self.cluster.steady(REST, SETTLE_LIMIT).await?;
        }
        self.publishes(member, false).await
    }

    /// Checks that every member has all rows and all acknowledged commits, and that the finding has ended.
    async fn stays_whole(self) -> Result<()> {
        let settled = self.cluster.steady(REST, SETTLE_LIMIT).await?;
        for member in self.cluster.members() {
            for table in ["apples", "pears"] {
                ensure!(read(member, table).await? == ROWS);
            }
        }
        self.prints(&["doctor", "--all"], &["no member has met a damaged page"])
            .await?;
        self.writer.wait_ack_after(Instant::now(), FOUND).await?;
        let ledger = self.writer.stop().await;
        let verdict = checker::check(&self.cluster, settled.leader, &[ledger]).await?;
        ensure!(verdict.lost.is_empty(), "{verdict}");
        Ok(())
    }
}

const BY_INDEX: &str =
    "SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_indexonlyscan = off";

/// A sequential scan would use only a few buffers.
async fn evict(member: &Member) -> Result<()> {
    let query = "SELECT count(*) FROM ballast WHERE id > 0;".repeat(3);
    member.sql(&format!("{BY_INDEX}; {query}")).await.map(drop)
}

/// Reads the table and its index from the disk.
async fn read(member: &Member, table: &str) -> Result<String> {
    evict(member).await?;
    member
        .sql(&format!(
            "{BY_INDEX}; SELECT count(md5) FROM {table} WHERE id > 0"
        ))
        .await
}

/// Inverts some bytes in the middle of a page. The same call restores them.
async fn flip(member: &Member, relation: &str, block: u64) -> Result<()> {
    let path = member
        .sql(&format!("SELECT pg_relation_filepath('{relation}')"))
        .await?;
    let file = std::fs::File::options()
        .read(true)
        .write(true)
        .open(member.data_dir().join(path))?;
    let (mut bytes, at) = ([0; 16], block * 8192 + 4000);
    file.read_exact_at(&mut bytes, at)?;
    Ok(file.write_all_at(&bytes.map(|byte| !byte), at)?)
}

/// Damages a table or its index, and lets a query fail on it.
async fn damage(member: &Member, relation: &str) -> Result<()> {
    flip(member, relation, 5).await?;
    let error = read(member, relation.trim_end_matches("_pkey")).await.err();
    let error = format!("{:#}", error.context("the query has not failed")?);
    ensure!(error.contains("invalid page"), "{error}");
    Ok(())
}

#[test]
fn a_damaged_standby_is_reported_is_not_promoted_and_repairs_itself() {
    cluster_test("damaged standby", async {
        let orchard = Orchard::start().await?;
        let (cluster, standby) = (&orchard.cluster, orchard.member(1)?);
        damage(standby, "apples").await?;
        orchard.publishes(standby, true).await?;
        let named = format!(
            "{}: it has damaged pages: database postgres, table public.apples, block 5",
            standby.name
        );
        orchard.prints(&["doctor"], &[&named]).await?;
        for member in cluster.members() {
            for route in [
                "/garden",
                "/garden/ui",
                "/garden/records",
                "/garden/journal",
                "/metrics",
                "/cluster",
            ] {
                let body = member.ask("GET", route, None).await?.body;
                ensure!(!body.contains("apples"), "{route} names the table");
            }
        }
        let (status, said) = cluster
            .ctl(&["switchover", "--force", "--candidate", &standby.name])
            .await?;
        ensure!(
            !status.success() && said.contains("--accept-damage"),
            "{said}"
        );
        let request = json!({"leader": orchard.member(0)?.name, "candidate": standby.name});
        let response = standby.ask("POST", "/switchover", Some(&request)).await?;
        ensure!(response.status == 412, "{}", response.body);

        // A crash resets PostgreSQL's counters, so only the agent's file knows the page.
        standby.lose()?;
        standby.start()?;
        cluster.steady(REST, SETTLE_LIMIT).await?;
        orchard.prints(&["doctor"], &[&named]).await?;

        orchard.shorten_wait().await?;
        orchard.publishes(standby, false).await?;
        standby
            .logs("reinitializing automatically, because this standby has damaged pages")
            .await?;
        orchard.stays_whole().await
    });
}

#[test]
fn a_damaged_leader_is_repaired_by_the_printed_advice() {
    cluster_test("damaged leader", async {
        let orchard = Orchard::start().await?;
        let leader = orchard.member(0)?;
        damage(leader, "apples").await?;
        orchard.publishes(leader, true).await?;
        let (status, said) = orchard
            .cluster
            .ctl(&["reinit", "garden", &orchard.member(1)?.name, "--force"])
            .await?;
        ensure!(
            !status.success() && said.contains("the only good copy"),
            "{said}"
        );
        let upgrade = ["upgrade", "--to", "19", "--dry-run"];
        orchard
            .prints(&upgrade, &["leader has damaged pages"])
            .await?;
        ensure!(leader.check("/primary").await == Some(200));
        orchard
            .follow_advice(leader, &["switchover", "reinit"])
            .await?;
        orchard.stays_whole().await
    });
}

#[test]
fn no_good_page_is_lost_if_two_members_are_damaged_in_different_tables() {
    cluster_test("two damaged members", async {
        let orchard = Orchard::start().await?;
        let (leader, standby) = (orchard.member(0)?, orchard.member(1)?);
        damage(leader, "apples").await?;
        damage(standby, "pears").await?;
        orchard.publishes(leader, true).await?;
        orchard.publishes(standby, true).await?;

        // For a while, every copy is damaged somewhere.
        let third = orchard.member(2)?;
        damage(third, "pears_pkey").await?;
        orchard
            .prints(
                &["doctor"],
                &[
                    "index public.pears_pkey of table public.pears",
                    "so rebuild none",
                ],
            )
            .await?;
        orchard.shorten_wait().await?;
        orchard
            .prints(
                &["explain", &standby.name],
                &["no automatic reinit: the leader has damaged pages"],
            )
            .await?;
        tokio::time::sleep(Duration::from_secs(8)).await;
        ensure!(read(standby, "apples").await? == ROWS && read(leader, "pears").await? == ROWS);
        leader.sql("REINDEX INDEX pears_pkey").await?;
        orchard.publishes(third, false).await?;
        for member in orchard.cluster.members() {
            ensure!(!member.log_since(0).contains("emptying the data directory"));
        }

        // After the switchover, both repair themselves in turn.
        orchard.follow_advice(leader, &["switchover"]).await?;
        orchard.publishes(standby, false).await?;
        orchard.stays_whole().await
    });
}

#[test]
fn a_backup_that_has_read_a_torn_page_is_repeated() {
    cluster_test("torn backup", async {
        let builder = Builder::from_environment()?.quick().members(1).etcds(1);
        let cluster = backups::backed_up(builder).await?;
        let leader = whole(&cluster).await?;
        // The page is whole again when pgBackRest ends.
        let (dir, path) = (leader.dir.display(), process::search_path());
        let wrapper = format!(
            "#!/bin/sh\nPATH={path} pgbackrest \"$@\"; status=$?\n\
             case \"$*\" in *--type=*) [ ! -e {dir}/whole ] || {{ cat {dir}/whole 1<>{dir}/table; rm {dir}/whole; }}; esac\n\
             exit $status"
        );
        let program = leader.dir.join("pgbackrest");
        std::fs::write(&program, wrapper)?;
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755))?;
        leader.stop_agent()?;
        leader.start_with([("PATH".to_owned(), format!("{dir}:{path}"))].into())?;
        for (table, options) in [("apples", &["--full"][..]), ("pears", &[])] {
            let fill = format!(
                "CREATE TABLE {table} WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 5000)"
            );
            whole(&cluster).await?.sql(&fill).await?;
            leader.sql("CHECKPOINT").await?;
            let file = format!("SELECT pg_relation_filepath('{table}')");
            let file = leader.sql(&file).await?;
            shell(leader, &format!("ln -sf data/{file} table; cp table whole"))?;
            flip(leader, table, 5).await?;
            let logged = leader.log_bytes();
            cluster
                .ctl_ok(&[&["backup", "now"], options].concat())
                .await?;
            ensure!(leader.log_since(logged).contains("is repeated"));
        }
        Ok(())
    });
}

#[test]
fn backups_and_clones_find_damage_that_no_query_has_met() {
    cluster_test("unread damage", async {
        let orchard = Orchard::plant(backups::backed_up(builder()?).await?).await?;
        let (cluster, leader) = (&orchard.cluster, orchard.member(0)?);
        flip(leader, "apples", 5).await?;
        cluster.ctl(&["backup", "now", "--full"]).await?;
        orchard
            .prints(&["doctor"], &["table public.apples"])
            .await?;
        flip(leader, "apples", 5).await?;
        orchard.publishes(leader, false).await?;

        // PostgreSQL does not count a single page that a base backup meets. The next clone comes from the sound standby.
        let new = orchard.member(1)?;
        flip(leader, "pg_shdescription", 0).await?;
        new.stop_agent()?;
        std::fs::remove_dir_all(new.data_dir())?;
        new.start()?;
        orchard.publishes(leader, true).await?;
        orchard
            .prints(
                &["doctor"],
                &["the shared catalogs, table pg_shdescription"],
            )
            .await?;
        cluster.steady(REST, SETTLE_LIMIT).await?;
        flip(leader, "pg_shdescription", 0).await?;
        orchard.stays_whole().await
    });
}

/// Statements that extend, rewrite, truncate and drop relations.
const CHURN: [&str; 9] = [
    "CREATE TABLE IF NOT EXISTS churn (id int, pad text); CREATE INDEX IF NOT EXISTS churn_id ON churn (id)",
    "INSERT INTO churn SELECT id, repeat('x', 200) FROM generate_series(1, 10000) id",
    "UPDATE apples SET md5 = md5(md5) WHERE id % 7 = 0",
    "DELETE FROM churn WHERE id > 2000",
    "VACUUM churn, apples",
    "CREATE UNLOGGED TABLE loose AS SELECT * FROM churn; DROP TABLE loose",
    "VACUUM FULL churn",
    "TRUNCATE churn",
    "DROP TABLE churn",
];

async fn churn(leader: &Member) -> Result<()> {
    let client = session::client(leader.postgres_port).await?;
    for statement in CHURN.iter().cycle() {
        client.batch_execute(statement).await?;
    }
    Ok(())
}

/// Keeps all members scanning, also just after a clone, whose files still have the torn pages of the base backup.
async fn provoke(cluster: &Cluster) -> Result<()> {
    for member in cluster.members().iter().cycle() {
        ensure!(member.ask("POST", "/garden/scan", None).await?.status == 202);
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    Ok(())
}

/// `GARDEN_DAMAGE_SECONDS` sets the duration.
#[test]
fn no_false_alarm() {
    cluster_test("no false alarm", async {
        let seconds = std::env::var("GARDEN_DAMAGE_SECONDS").map_or(Ok(60), |text| text.parse())?;
        let keep = json!({"keep": 1});
        let orchard = Orchard::plant(backups::backed_up_with(builder()?, &keep).await?).await?;
        let cluster = &orchard.cluster;
        let end = Instant::now() + Duration::from_secs(seconds);
        let copies = async {
            for place in [1, 2]
                .into_iter()
                .cycle()
                .take_while(|_| Instant::now() < end)
            {
                let name = &orchard.member(place)?.name;
                cluster.ctl_ok(&["backup", "now", "--full"]).await?;
                // A leader that is scanning is otherwise no source.
                cluster
                    .ctl_ok(&[
                        "reinit",
                        "garden",
                        name,
                        "--force",
                        "--wait",
                        "--skip-source-check",
                    ])
                    .await?;
            }
            anyhow::Ok(())
        };
        tokio::select! {
            ended = copies => ended?,
            ended = churn(orchard.member(0)?) => ended?,
            ended = provoke(cluster) => ended?,
        }
        // This waits for the verdict on the last suspects.
        orchard
            .prints(&["doctor", "--all"], &["no member has met a damaged page"])
            .await?;
        for member in cluster.members() {
            let log = member.log_since(0);
            let alarm = log.lines().find(|line| line.contains("is damaged"));
            ensure!(alarm.is_none(), "{}: {alarm:?}", member.name);
            let scans = log.matches("the scan of all databases has read").count();
            ensure!(scans > 0, "{} has not scanned", member.name);
            println!("{}: {scans} scans", member.name);
        }
        orchard.stays_whole().await
    });
}
