//! Agents in containers that share the host's network, or a volume. The containers are imitated with namespaces.

mod long {
    use crate::disks::{COUNT, ROWS, builder, shell, start_leader, until};
    use anyhow::{Result, ensure};
    use chaos_tests::process::{Launch, Process};
    use chaos_tests::steps::SETTLE_LIMIT;
    use chaos_tests::template::SCOPE;
    use chaos_tests::{Cluster, Member, cluster_test, wait};
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;
    use serde_json::json;
    use std::collections::BTreeMap;
    use std::path::Path;

    const OWN_PROCESSES: &str = "--pid --ipc --fork --kill-child --mount-proc";
    const WAITS: &str = "is in use by PostgreSQL of another agent or container";

    /// Starts the member's agent with `volume` mounted at `path`, which is the parent of its data directory.
    fn start_container(
        cluster: &Cluster,
        member: &Member,
        namespaces: &str,
        mount: (&Path, &Path),
    ) -> Result<Process> {
        start_container_with("", cluster, member, namespaces, mount)
    }

    /// With the `prefix` "exec", the agent replaces the shell as the first process.
    fn start_container_with(
        prefix: &str,
        cluster: &Cluster,
        member: &Member,
        namespaces: &str,
        (volume, path): (&Path, &Path),
    ) -> Result<Process> {
        member.edit(&json!({ "postgresql": { "data_dir": path.join("data") } }))?;
        let config = cluster.dir().join(format!("{}.yml", member.name));
        std::fs::copy(&member.config, &config)?;
        let script = format!(
            "mount --bind {} {} && {prefix} setpriv --reuid postgres --regid postgres --clear-groups {} {}; exit",
            volume.display(),
            path.display(),
            cluster.binaries().agent.display(),
            config.display(),
        );
        let options = namespaces.split_whitespace();
        let args = options.chain(["--mount", "sh", "-c", &script]);
        Process::spawn(&Launch {
            program: Path::new("/usr/bin/unshare"),
            args: args.map(Into::into).collect(),
            env: BTreeMap::new(),
            cwd: &member.dir,
            log: &member.log(),
            user: None,
            network: None,
        })
    }

    /// node2 has node1's `data_dir` on another volume of the same file system.
    async fn both_run(namespaces: &str, script: &str) -> Result<()> {
        let cluster = builder(2)?.prepare()?;
        let (first, second) = (start_leader(&cluster).await?, cluster.member(1)?);
        shell(second, script)?;
        let mount = (second.dir.as_path(), first.dir.as_path());
        let _container = start_container(&cluster, second, namespaces, mount)?;
        second.streams_from(first.postgres_port).await?;
        // The first guardian's socket is free while the second one runs.
        first.stop_agent()?;
        first.start()?;
        first.sql_until(COUNT, ROWS).await?;
        second.sql_until(COUNT, ROWS).await
    }

    #[test]
    fn two_containers_with_the_same_path_run_side_by_side() {
        cluster_test("same_path", both_run(OWN_PROCESSES, ""));
    }

    #[test]
    fn so_do_two_that_see_each_others_processes() {
        cluster_test("same_path_and_processes", both_run("", ""));
    }

    #[test]
    fn so_do_two_whose_directories_exist() {
        cluster_test("existing_directories", both_run("", "mkdir -m 700 data"));
    }

    #[test]
    fn in_pause_a_container_stops_cleanly_and_the_advice_brings_its_primary_back() {
        cluster_test("paused_container", async {
            let cluster = builder(2)?.prepare()?;
            let (leader, standby) = (cluster.member(0)?, cluster.member(1)?);
            let mount = (leader.dir.as_path(), leader.dir.as_path());
            let start = || start_container_with("exec", &cluster, leader, OWN_PROCESSES, mount);
            cluster.start_etcd().await?;
            let mut container = start()?;
            leader.sql_until("SELECT pg_is_in_recovery()", "f").await?;
            standby.start()?;
            standby.streams_from(leader.postgres_port).await?;
            cluster.ctl_ok(&["pause", "--wait"]).await?;

            let children = format!("/proc/{0}/task/{0}/children", container.pid());
            let first = std::fs::read_to_string(children)?.trim().parse()?;
            kill(Pid::from_raw(first), Signal::SIGTERM)?;
            ensure!(container.wait(SETTLE_LIMIT).is_some(), "it still runs");
            let has_crashed = leader.data_dir().join("postmaster.pid").exists();
            ensure!(!has_crashed, "PostgreSQL was killed");

            let _container = start()?;
            wait::until("the advice", SETTLE_LIMIT, || async {
                let explained = cluster.ctl(&["explain"]).await;
                let (_, printed) = explained.map_err(|err| err.to_string())?;
                let advises = printed.contains("has led last");
                advises.then_some(()).ok_or(printed)
            })
            .await?;
            let restart = ["restart", SCOPE, &leader.name, "--force"];
            cluster.ctl_ok(&restart).await?;
            leader.sql("CREATE TABLE later ()").await?;
            standby.sql_until("SELECT count(*) FROM later", "0").await
        });
    }

    /// A second container gets node1's volume at `path`, and starts PostgreSQL only after node1 has stopped.
    async fn second_waits(cluster: &Cluster, path: &Path) -> Result<()> {
        let (first, second) = (cluster.member(0)?, cluster.member(1)?);
        let read = |name: &str| std::fs::read(first.data_dir().join(name));
        let files = || ["postgresql.conf", "postmaster.pid"].map(|name| read(name).ok());
        let before = files();
        second.edit(&json!({ "name": first.name }))?;
        let _container = start_container(cluster, second, OWN_PROCESSES, (&first.dir, path))?;
        second.logs(WAITS).await?;
        first.sql_until(COUNT, ROWS).await?;
        ensure!(files() == before, "the second agent has changed files");
        first.stop_agent()?;
        until("the start", || {
            second.log_since(0).contains("is running as")
        })
        .await?;
        second.sql_until(COUNT, ROWS).await
    }

    #[test]
    fn a_second_container_on_the_volume_waits() {
        cluster_test("one_volume", async {
            let cluster = builder(2)?.prepare()?;
            second_waits(&cluster, &start_leader(&cluster).await?.dir).await
        });
    }

    #[test]
    fn it_waits_if_it_has_the_volume_at_another_path() {
        cluster_test("one_volume_two_paths", async {
            let cluster = builder(2)?.prepare()?;
            start_leader(&cluster).await?;
            shell(cluster.member(1)?, "mkdir volume")?;
            second_waits(&cluster, &cluster.member(1)?.dir.join("volume")).await
        });
    }

    #[test]
    fn it_waits_for_a_server_that_the_first_agent_has_not_started() {
        cluster_test("one_volume_adopted", async {
            let cluster = builder(2)?.prepare()?;
            let first = start_leader(&cluster).await?;
            first.stop_agent()?;
            cluster.pg_ctl(first, &["start"])?;
            first.start()?;
            cluster.led_by(0).await?;
            second_waits(&cluster, &first.dir).await
        });
    }
}
