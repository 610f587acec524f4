//! Machines that freeze for a while, as during a snapshot or a move to another host.

use anyhow::Result;
use chaos_tests::patroni_parity::situation::{Seen, Situation};
use chaos_tests::patroni_parity::stage::Stage;
use chaos_tests::{Fault, Settled, process, session, steps};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

pub const SITUATIONS: &[Situation] = &[
    Situation {
        name: "etcd stands still for 9 s",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(hiccup(stage, before, seen, Hiccup::Etcd)),
    },
    Situation {
        name: "the leader's machine stands still for 12 s",
        differs: "the lease is shorter than ttl, so that a lost leader is replaced sooner",
        always: false,
        course: |stage, before, seen| Box::pin(hiccup(stage, before, seen, Hiccup::Leader)),
    },
    Situation {
        name: "garden.patience: 16s, and the leader's machine stands still for 12 s",
        differs: "",
        always: false,
        course: |stage, before, seen| Box::pin(hiccup(stage, before, seen, Hiccup::PatientLeader)),
    },
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Hiccup {
    Etcd,
    Leader,
    PatientLeader,
}

/// Three cycles, in which the agents apply a change or notice what has happened.
const CYCLES: Duration = Duration::from_secs(6);

async fn hiccup(stage: &Stage, before: &Settled, seen: &mut Seen, kind: Hiccup) -> Result<()> {
    let garden = (kind == Hiccup::PatientLeader).then(|| json!({"patience": "16s"}));
    let defaults = json!({"ttl": 30, "retry_timeout": 10, "failsafe_mode": null, "garden": garden});
    stage.cluster.patch(defaults).await?;
    sleep(CYCLES).await;
    if kind != Hiccup::PatientLeader {
        // An earlier situation may have left a lease that outlasts the stall by itself.
        steps::usual_lease(&stage.cluster).await?;
    }
    let leader = stage.member(before.leader)?;
    let client = session::client(leader.postgres_port).await?;
    if kind == Hiccup::Etcd {
        Fault::FreezeEtcd.inject(&stage.cluster)?;
        sleep(Duration::from_secs(9)).await;
        Fault::ThawEtcd.inject(&stage.cluster)?;
    } else {
        let mut all: Vec<i32> = [leader.agent(), leader.guardian()]
            .into_iter()
            .flatten()
            .collect();
        all.extend(process::below(&leader.dir));
        signal(&all, Signal::SIGSTOP);
        sleep(Duration::from_secs(12)).await;
        signal(&all, Signal::SIGCONT);
    }
    sleep(CYCLES).await;
    let same = stage.rest().await?.leader == before.leader;
    let lives = client.simple_query("SELECT 1").await.is_ok();
    seen.tell("the leader", if same { "the same" } else { "another" });
    seen.tell("an open session", if lives { "lives on" } else { "is cut" });
    seen.demand(
        (same && lives) || kind == Hiccup::Leader,
        "a hiccup within the configured times ends the primary",
    );
    Ok(())
}

fn signal(processes: &[i32], signal: Signal) {
    for pid in processes {
        // The process may have exited meanwhile.
        let _ = kill(Pid::from_raw(*pid), signal);
    }
}
