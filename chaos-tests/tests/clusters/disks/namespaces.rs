//! A server in another mount namespace, as in a container, has the same path as the member's data directory.

mod long {
    use crate::disks::{COUNT, ROWS, builder, shell, start_leader};
    use anyhow::{Context, Result, ensure};
    use chaos_tests::operate::NOTICED;
    use chaos_tests::{Cluster, Fault, cluster_test, process};
    use nix::sched::{CloneFlags, unshare};
    use std::process::Command;

    /// Starts a server on node1's directory `name`, which only that server sees at the path `data_dir`. Returns its pid.
    fn start_in_namespace(cluster: &Cluster, name: &str, port: u16) -> Result<i32> {
        let member = cluster.member(0)?;
        let dir = member.dir.join(name);
        let start = || {
            // This affects only the calling thread and its children.
            unshare(CloneFlags::CLONE_NEWNS)?;
            let mut mount = Command::new("mount");
            mount.arg("--bind").arg(&dir).arg(member.data_dir());
            process::tool(mount, "")?;
            cluster.pg_ctl(member, &["start", "-w", "-o", &format!("-p {port}")])
        };
        std::thread::scope(|scope| scope.spawn(start).join().expect("no panic"))?;
        let file = std::fs::read_to_string(dir.join("postmaster.pid"))?;
        Ok(file.lines().next().context("a pid")?.parse()?)
    }

    /// A stopped member, with a copy of its data in `other`.
    async fn stopped() -> Result<Cluster> {
        let cluster = builder(1)?.prepare()?;
        let member = start_leader(&cluster).await?;
        member.stop_agent()?;
        shell(member, "cp -a data other")?;
        Ok(cluster)
    }

    /// Starts and stops the agent beside the other server, after running `script`.
    async fn survives_the_agent(script: &str) -> Result<()> {
        let cluster = stopped().await?;
        let member = cluster.member(0)?;
        let other = start_in_namespace(&cluster, "other", member.postgres_port + 1)?;
        shell(member, script)?;
        member.start()?;
        let settled = cluster.settle(NOTICED).await;
        member.stop_agent()?;
        ensure!(process::alive(other), "the other server was stopped");
        settled.map(drop)
    }

    #[test]
    fn a_server_on_another_directory_is_not_adopted() {
        cluster_test("other_namespace", survives_the_agent(""));
    }

    #[test]
    fn a_copied_pid_file_does_not_make_another_server_ours() {
        cluster_test(
            "copied_pid_file",
            survives_the_agent("cp other/postmaster.pid data"),
        );
    }

    #[test]
    fn a_server_on_another_directory_is_not_killed_as_an_orphan() {
        cluster_test("orphans_of_other_namespace", async {
            let cluster = stopped().await?;
            let member = cluster.member(0)?;
            member.start()?;
            cluster.led_by(0).await?;
            let other = start_in_namespace(&cluster, "other", member.postgres_port + 1)?;
            Fault::KillPostmaster(0).inject(&cluster)?;
            member.sql_until(COUNT, ROWS).await?;
            ensure!(process::alive(other), "the other server was killed");
            Ok(())
        });
    }

    /// systemd gives each start of a sandboxed unit a new mount namespace.
    #[test]
    fn a_server_on_the_same_directory_is_adopted_from_another_namespace() {
        cluster_test("same_directory", async {
            let cluster = stopped().await?;
            let member = cluster.member(0)?;
            let postmaster = start_in_namespace(&cluster, "data", member.postgres_port)?;
            member.start()?;
            member
                .logs(&format!("guarding postmaster {postmaster}"))
                .await?;
            cluster.led_by(0).await?;
            member.stop_agent()?;
            ensure!(!process::alive(postmaster), "the server still runs");
            Ok(())
        });
    }
}
