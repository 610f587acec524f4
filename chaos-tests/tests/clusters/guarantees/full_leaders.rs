//! In strict mode, commits that wait for the only standby occupy all connections of the leader. They are released only
//! when that standby has rejoined.

use crate::disks::{shell, until};
use crate::networked::{Fixture, scene};
use anyhow::{Result, ensure};
use chaos_tests::template::{SCOPE, SUPERUSER, SUPERUSER_PASSWORD};
use chaos_tests::{ports, steps};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, NoTls};

fn strict() -> Value {
    json!({
        "synchronous_mode": "quorum",
        "synchronous_mode_strict": true,
        "postgresql": { "parameters": { "max_connections": 25 } },
    })
}

/// Opens a session that commits a row, and then ends. Returns whether the server was full.
async fn is_refused(config: &Config) -> bool {
    match config.connect(NoTls).await {
        Ok((client, connection)) => {
            tokio::spawn(connection);
            tokio::spawn(async move { client.batch_execute("INSERT INTO piled VALUES (1)").await });
            false
        }
        Err(err) => err.code() == Some(&SqlState::TOO_MANY_CONNECTIONS),
    }
}

impl Fixture {
    async fn create_application(&self) -> Result<()> {
        let sql = format!(
            "CREATE ROLE app LOGIN PASSWORD '{SUPERUSER_PASSWORD}'; \
             CREATE TABLE piled (n int); GRANT ALL ON piled TO app"
        );
        self.member(0)?.sql(&sql).await.map(drop)
    }

    /// Fills the leader with commits of `user`, keeps it full, and then starts the other member.
    async fn rejoins_a_full_leader(self, leader: usize, user: &str) -> Result<()> {
        let port = self.member(leader)?.postgres_port;
        let mut config = Config::new();
        config.host(ports::host(port).to_string()).port(port);
        config
            .user(user)
            .password(SUPERUSER_PASSWORD)
            .dbname("postgres");
        let fill = async { while !is_refused(&config).await {} };
        tokio::time::timeout(chaos_tests::operate::NOTICED, fill).await?;
        let mut clients = JoinSet::new();
        clients.spawn(async move {
            loop {
                is_refused(&config).await;
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        });
        self.member(1 - leader)?.start()?;
        self.writes_on(&[leader]).await?;
        clients.shutdown().await;
        // Only pg_rewind needs a connection, and only superusers can take the last ones.
        let log = self.member(1 - leader)?.log_since(0);
        let terminated = log.contains("Terminated waiting sessions");
        ensure!(terminated == (leader == 1 && user == SUPERUSER), "{log}");
        self.recovers_without_loss().await
    }
}

fn an_old_leader_rejoins(user: &str) {
    scene(2, strict(), async |scene| {
        scene.create_application().await?;
        steps::diverge(&scene.cluster, 0).await?;
        scene.member(0)?.lose()?;
        scene.member(1)?.check_until("/primary", 200).await?;
        scene.rejoins_a_full_leader(1, user).await
    });
}

fn a_copy_of_the_primary_joins(user: &str) {
    scene(2, strict(), async |scene| {
        scene.create_application().await?;
        let standby = scene.member(1)?;
        standby.stop_agent()?;
        // No commit can end now, so the copy is as consistent as a snapshot.
        scene.member(0)?.sql("CHECKPOINT").await?;
        let copy = "rm -r data; cp -a ../node1/data data; rm -f data/postmaster.pid data/garden.*";
        shell(standby, copy)?;
        scene.rejoins_a_full_leader(0, user).await
    });
}

#[test]
fn an_old_leader_is_rewound_although_clients_have_all_ordinary_connections() {
    an_old_leader_rejoins("app");
}

#[test]
fn a_copy_joins_although_clients_have_all_ordinary_connections() {
    a_copy_of_the_primary_joins("app");
}

#[test]
fn a_copy_joins_although_superusers_have_all_connections() {
    a_copy_of_the_primary_joins(SUPERUSER);
}

#[test]
fn reinit_is_not_refused_for_a_file_behind_a_link_of_the_leader() {
    scene(2, json!({}), async |scene| {
        let (leader, standby) = (scene.member(0)?, scene.member(1)?);
        let old = standby.data_dir().join("base/old");
        for unreadable in [
            "mkdir -p volume/lost+found; chmod 0 volume/lost+found; ln -s ../volume data/linked",
            "mkdir logs; echo x >logs/1.gz; chmod 0 logs/1.gz; ln -s ../logs data/linked",
            "echo x >secret; chmod 0 secret; ln -s ../secret data/linked",
        ] {
            shell(leader, &format!("rm -f data/linked; {unreadable}"))?;
            shell(standby, "touch data/base/old")?;
            let words = ["reinit", SCOPE, "node2", "--force", "--wait"];
            scene.cluster.ctl_ok(&words).await?;
            until("the old data is replaced", || !old.exists()).await?;
            standby.streams_from(leader.postgres_port).await?;
        }
        shell(leader, "chmod 700 volume/lost+found")
    });
}

mod quick {
    use super::*;

    #[test]
    fn an_old_leader_is_rewound_although_superusers_have_all_connections() {
        an_old_leader_rejoins(SUPERUSER);
    }
}
