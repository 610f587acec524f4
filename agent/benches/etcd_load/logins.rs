//! After a restart, etcd has forgotten its tokens, and all agents log in at the same time.

use garden_agent::lease::EtcdEvent;
use garden_config::EtcdConfig;
use garden_config::secret::Secret;
use std::time::{Duration, Instant};
use support::etcd::Cluster;
use support::keeper::Agent;
use tokio::task::JoinSet;

/// Timeout for an agent's login.
const LIMIT: Duration = Duration::from_secs(120);

pub async fn measure(count: usize) {
    let mut cluster = Cluster::start(1).await;
    let mut admin = cluster.admin().await;
    admin
        .user_add("root", "secret", None)
        .await
        .expect("add a user");
    admin.user_grant_role("root", "root").await.expect("grant");
    admin.auth_enable().await.expect("enable authentication");
    let config = EtcdConfig {
        username: Some("root".into()),
        password: Some(Secret::new("secret")),
        ..cluster.config()
    };
    std::thread::spawn(|| {
        loop {
            std::hint::spin_loop();
        }
    });
    // The agents start after the restart: etcd would restore recent tokens from its log.
    cluster.servers[0].restart();
    let began = Instant::now();
    let mut agents = JoinSet::new();
    for _ in 0..count {
        agents.spawn(tokio::time::timeout(
            LIMIT,
            get_in(Agent::start(&config), began),
        ));
    }
    let done: Vec<_> = agents.join_all().await.into_iter().flatten().collect();
    let last = done.iter().map(|(took, _)| *took).max().unwrap_or_default();
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    println!(
        "{} of {count} agents have a watch and a session, the last one {last:.1?} after the restart; {cores} core(s)",
        done.len()
    );
}

/// Returns the agent, too, so that it goes on using etcd while the others log in.
async fn get_in(mut agent: Agent, began: Instant) -> (Duration, Agent) {
    loop {
        let event = agent.events.recv().await.expect("the driver lives");
        if matches!(event, EtcdEvent::Alive) && agent.etcd.keeper().session_id().0 != 0 {
            return (began.elapsed(), agent);
        }
    }
}
