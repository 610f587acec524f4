//! A table fills the disks of all members, on which etcd has its data, too.

mod long {
    use crate::disks::{COUNT, FILL, ROWS, until};
    use anyhow::{Context, Result, ensure};
    use chaos_tests::operate::NOTICED;
    use chaos_tests::steps::BOOTSTRAP_LIMIT;
    use chaos_tests::{Builder, Cluster, Member, cluster_test, disks, wait};
    use serde_json::json;
    use std::path::PathBuf;
    use std::time::Duration;

    const GROW: &str = "INSERT INTO big SELECT repeat('x', 1000) FROM generate_series(1, 10000)";
    const RELEASE: [&str; 2] = ["release-reserve", "--force"];

    fn reserve(member: &Member) -> PathBuf {
        member.data_dir().with_extension("garden").join("reserve")
    }

    /// Starts each server of etcd that does not run, as systemd does.
    fn revive_etcd(cluster: &Cluster) -> Result<()> {
        for (etcd, member) in cluster.etcds().iter().zip(cluster.members()) {
            let dir = member.disk().context("a disk")?.join("etcd");
            if !etcd.running() {
                etcd.start_with(&["--data-dir", &dir.to_string_lossy()])?;
            }
        }
        Ok(())
    }

    async fn started() -> Result<Cluster> {
        let builder = Builder::from_environment()?.quick().members(3).etcds(3);
        let builder = builder.disks(true).without_backups().configure(|settings| {
            settings.synchronous_mode = json!("quorum");
            settings.dynamic = json!({"garden": {"patience": "10s"}});
        });
        let cluster = builder.prepare()?;
        revive_etcd(&cluster)?;
        for member in cluster.members() {
            member.edit(&json!({"garden": {"disk_reserve_mb": 512}}))?;
            member.start()?;
        }
        cluster.settle(BOOTSTRAP_LIMIT).await?;
        let all = || cluster.members().iter().all(|one| reserve(one).exists());
        until("each member has a reserve", all).await?;
        Ok(cluster)
    }

    /// Writes to any member until none has accepted that for a while, as an application does.
    async fn fill_all(cluster: &Cluster) {
        let mut failures = 0;
        while failures < 20 {
            failures += 1;
            for member in cluster.members() {
                if member.sql(GROW).await.is_ok() {
                    failures = 0;
                }
            }
            if failures > 0 {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }

    #[test]
    fn a_table_that_has_filled_all_disks_can_be_dropped() {
        disks::enter().expect("a mount namespace");
        cluster_test("reserve", async {
            let cluster = started().await?;
            let leader = cluster.member(cluster.settle(NOTICED).await?.leader)?;
            leader
                .sql(&format!("{FILL}; CREATE TABLE big (t text)"))
                .await?;
            let said = cluster.ctl_ok(&RELEASE).await?;
            ensure!(said.matches("keeps its reserve").count() == 3, "{said}");
            let mut fillers = Vec::new();
            for member in cluster.members() {
                let disk = member.disk().context("a disk")?;
                fillers.push(disks::fill(&disk, 150 << 20)?);
            }
            fill_all(&cluster).await;
            let (_, said) = cluster.ctl(&["doctor"]).await?;
            ensure!(said.contains("gardenctl release-reserve"), "{said}");
            println!("{said}");
            // On these hosts, etcd cannot start again.
            for etcd in cluster.etcds() {
                etcd.stop()?;
            }

            let said = cluster.ctl_ok(&RELEASE).await?;
            ensure!(said.matches("has released").count() == 3, "{said}");
            println!("{said}");
            cluster.ctl_ok(&RELEASE).await?;
            revive_etcd(&cluster)?;
            let leader = cluster.member(cluster.settle(BOOTSTRAP_LIMIT).await?.leader)?;
            leader.sql("DROP TABLE big").await?;
            let none = cluster.members().iter().all(|one| !reserve(one).exists());
            ensure!(
                none,
                "a reserve was taken from a disk that is short of space"
            );

            fillers.iter().try_for_each(std::fs::remove_file)?;
            for member in cluster.members() {
                member.sql_until(COUNT, ROWS).await?;
                wait::until("the reserve returns", NOTICED, || async {
                    let found = std::fs::metadata(reserve(member));
                    found.map(drop).map_err(|err| err.to_string())
                })
                .await?;
            }
            Ok(())
        });
    }
}
