//! What the end of a machine leaves behind.

mod quick {
    use crate::disks::{COUNT, ROWS, builder, shell, start_leader, until};
    use anyhow::{Context, ensure};
    use chaos_tests::template::SCOPE;
    use chaos_tests::{cluster_test, process};
    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;

    #[test]
    fn a_pid_file_whose_contents_were_lost_does_not_block_the_start() {
        cluster_test("empty_pid_file", async {
            let cluster = builder(1)?.prepare()?;
            let member = start_leader(&cluster).await?;
            // Some file systems store the size of a file before its contents.
            for bytes in [0, 90, 4096] {
                member.stop_agent()?;
                shell(
                    member,
                    &format!("head -c {bytes} /dev/zero >data/postmaster.pid"),
                )?;
                member.start()?;
                member.sql_until(COUNT, ROWS).await?;
            }
            Ok(())
        });
    }

    #[test]
    fn a_terminated_guardian_exits_with_its_server_and_not_before() {
        cluster_test("guardian_at_power_off", async {
            let cluster = builder(1)?.prepare()?;
            let member = start_leader(&cluster).await?;
            cluster.ctl_ok(&["pause", SCOPE, "--wait"]).await?;
            member.logs("disarmed").await?;
            let guardian = member.guardian().context("a guardian")?;
            chaos_tests::Fault::KillAgent(0).inject(&cluster)?;
            kill(Pid::from_raw(guardian), Signal::SIGTERM)?;
            member.logs("received SIGTERM: exiting as soon as").await?;
            member.sql(COUNT).await?;
            ensure!(process::alive(guardian), "PostgreSQL has no guardian");
            cluster.pg_ctl(member, &["stop"])?;
            until("the guardian's exit", || !process::alive(guardian)).await
        });
    }
}
