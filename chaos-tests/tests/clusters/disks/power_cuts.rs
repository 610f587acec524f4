//! What the agent has declared complete survives a power cut.

mod long {
    use crate::disks::{COUNT, ROWS, builder, shell, start_leader, until};
    use anyhow::{Result, ensure};
    use chaos_tests::template::SCOPE;
    use chaos_tests::{Cluster, Member, cluster_test};
    use serde_json::{Value, json};

    /// A method that runs a shell script in the member's directory.
    fn method(member: &Member, script: &str) -> Value {
        let command = format!("sh -ec 'cd {}; {script}'", member.dir.display());
        json!({"command": command, "no_params": true})
    }

    /// A cluster whose node1 is stopped, and has a copy of its data in `cold`.
    async fn with_cold_copy(members: u16) -> Result<Cluster> {
        let cluster = builder(members)?.disks(true).prepare()?;
        let leader = start_leader(&cluster).await?;
        leader.stop_agent()?;
        shell(leader, "cp -a disk/data cold; rm cold/garden.*")?;
        Ok(cluster)
    }

    const OWN_FILES: [&str; 2] = ["server.key", "log/old.log"];

    fn write_own_files(cluster: &Cluster) -> Result<()> {
        cluster.members().iter().try_for_each(|member| {
            let (name, files) = (&member.name, OWN_FILES.join(" "));
            let script =
                format!("cd disk/data; mkdir -p log; echo {name} | tee {files}; sync -f .");
            shell(member, &script).map(drop)
        })
    }

    fn has_its_own_files(member: &Member) -> Result<()> {
        for file in OWN_FILES {
            let owner = std::fs::read_to_string(member.data_dir().join(file))?;
            ensure!(owner.trim() == member.name, "{file} is that of {owner}");
        }
        Ok(())
    }

    #[test]
    fn the_files_of_a_replica_method_are_on_disk() {
        cluster_test("cut_after_replica_method", async {
            let cluster = with_cold_copy(2).await?;
            let (leader, standby) = (cluster.member(0)?, cluster.member(1)?);
            leader.start()?;
            cluster.led_by(0).await?;
            let table = leader.sql("SELECT pg_relation_filepath('orders')").await?;
            // In a long copy, the kernel has written all but the last files.
            let script = format!(
                "cp -a ../node1/cold disk/data; rm disk/data/{table}; sync -f disk; cp ../node1/cold/{table} disk/data/{table}"
            );
            let copy = method(standby, &script);
            standby
                .edit(&json!({"postgresql": {"create_replica_methods": ["copy"], "copy": copy}}))?;
            standby.start()?;
            standby.logs("postmaster started").await?;
            standby.cut_power()?;
            standby.start()?;
            cluster.led_by(0).await?;
            let rows = standby.sql(COUNT).await?;
            ensure!(rows == ROWS, "the standby has {rows} of {ROWS} rows");
            Ok(())
        });
    }

    #[test]
    fn a_members_own_files_outlast_a_cut_in_a_rewind_and_in_a_clone() {
        cluster_test("cut_in_replacement", async {
            let cluster = builder(2)?.disks(true).prepare()?;
            let (old, new) = (cluster.member(0)?, cluster.member(1)?);
            let bin = cluster.binaries().postgres.display();
            for program in ["pg_rewind", "pg_basebackup"] {
                // Each stalls once, after its last write.
                let script = format!(
                    "#!/bin/sh\n{bin}/{program} \"$@\" || exit\nmkdir $0.stalls && exec sleep 600\nexit 0"
                );
                std::fs::write(old.dir.join("script"), script)?;
                shell(old, &format!("install script {program}"))?;
                old.edit(&json!({"postgresql": {"bin_name": {program: old.dir.join(program)}}}))?;
            }
            old.edit(&json!({"postgresql": {"remove_data_directory_on_rewind_failure": true}}))?;
            start_leader(&cluster).await?;
            new.start()?;
            cluster.led_by(0).await?;
            write_own_files(&cluster)?;
            chaos_tests::steps::diverge(&cluster, 0).await?;
            old.lose()?;
            until("a new leader", || {
                !new.data_dir().join("standby.signal").exists()
            })
            .await?;
            for stalls in ["pg_rewind.stalls", "pg_basebackup.stalls"] {
                old.start()?;
                until(stalls, || old.dir.join(stalls).exists()).await?;
                old.cut_power()?;
            }
            old.start()?;
            cluster.led_by(1).await?;
            has_its_own_files(old)
        });
    }

    #[test]
    fn a_members_own_files_outlast_a_cut_in_reinit() {
        cluster_test("cut_in_reinit", async {
            let cluster = builder(2)?.disks(true).prepare()?;
            let standby = cluster.member(1)?;
            let bin = cluster.binaries().postgres.display();
            // The first copy is the member's initial one. The second stalls in an empty directory.
            let script = format!(
                "#!/bin/sh\nmkdir $0.used || ! mkdir $0.stalls || exec sleep 600\nexec {bin}/pg_basebackup \"$@\""
            );
            std::fs::write(standby.dir.join("script"), script)?;
            shell(standby, "install script pg_basebackup")?;
            let names = json!({"pg_basebackup": standby.dir.join("pg_basebackup")});
            standby.edit(&json!({"postgresql": {"bin_name": names}}))?;
            start_leader(&cluster).await?;
            standby.start()?;
            cluster.led_by(0).await?;
            write_own_files(&cluster)?;
            let reinit = ["reinit", SCOPE, &standby.name, "--force"];
            cluster.ctl_ok(&reinit).await?;
            let stalls = standby.dir.join("pg_basebackup.stalls");
            until("the second copy", || stalls.exists()).await?;
            ensure!(!standby.data_dir().join("PG_VERSION").exists());
            standby.cut_power()?;
            standby.start()?;
            cluster.led_by(0).await?;
            has_its_own_files(standby)
        });
    }

    #[test]
    fn a_members_own_files_outlast_reinit_on_a_disk_without_room_for_a_directory() {
        cluster_test("reinit_without_room", async {
            let cluster = builder(2)?.disks(true).prepare()?;
            let (leader, standby) = (start_leader(&cluster).await?, cluster.member(1)?);
            standby.start()?;
            cluster.led_by(0).await?;
            shell(standby, "cd disk/data; echo mine >server.key")?;
            let fill = "cd disk/data/base; for size in 64M 1M 4K; do
                while fallocate -l $size $(mktemp filler.XXXXXX); do :; done; done; ! mkdir ../../probe";
            shell(standby, fill)?;
            let reinit = ["reinit", SCOPE, &standby.name, "--force", "--wait"];
            cluster.ctl_ok(&reinit).await?;
            standby.streams_from(leader.postgres_port).await?;
            ensure!(std::fs::read(standby.data_dir().join("server.key"))? == b"mine\n");
            Ok(())
        });
    }

    #[test]
    fn the_files_of_a_bootstrap_method_are_on_disk() {
        cluster_test("cut_after_bootstrap_method", async {
            let cluster = with_cold_copy(1).await?;
            let member = cluster.member(0)?;
            crate::disks::delete_keys(&cluster).await?;
            shell(member, "rm -r disk/data")?;
            let copy = method(member, "cp -a cold disk/data");
            member.edit(&json!({"bootstrap": {"method": "copy", "copy": copy}}))?;
            member.start()?;
            cluster.led_by(0).await?;
            member.cut_power()?;
            member.start()?;
            member.sql_until(COUNT, ROWS).await
        });
    }

    #[test]
    fn the_access_rules_of_a_bootstrap_are_on_disk() {
        cluster_test("cut_after_access_rules", async {
            const RULE: &str = "host shop shop 127.0.0.9/32 scram-sha-256";
            let cluster = builder(1)?.disks(true).prepare()?;
            let member = cluster.member(0)?;
            let mut config: Value = serde_norway::from_slice(&std::fs::read(&member.config)?)?;
            config["postgresql"]["pg_hba"] = Value::Null;
            config["bootstrap"]["pg_hba"] = json!([RULE]);
            std::fs::write(&member.config, serde_norway::to_string(&config)?)?;
            start_leader(&cluster).await?;
            member.cut_power()?;
            let rules = std::fs::read_to_string(member.data_dir().join("pg_hba.conf"))?;
            ensure!(rules.contains(RULE), "the rule is lost");
            Ok(())
        });
    }

    #[test]
    fn a_power_cut_loses_an_unsynced_file_but_not_the_journal() {
        cluster_test("cut_after_decisions", async {
            let cluster = builder(1)?.disks(true).prepare()?;
            let member = start_leader(&cluster).await?;
            let read = |name| std::fs::read_to_string(member.dir.join(name)).unwrap_or_default();
            let journal = || read("disk/data.garden/journal.jsonl");
            let before = journal();
            ensure!(!before.is_empty(), "there is no journal");
            // The journal is synced before its next entry is written.
            cluster.patch(json!({"pause": true})).await?;
            until("a later decision", || journal().len() > before.len()).await?;
            shell(member, "echo text >disk/unsynced")?;
            member.cut_power()?;
            ensure!(read("disk/unsynced").is_empty(), "the cut has lost nothing");
            ensure!(journal().starts_with(&before), "decisions are lost");
            Ok(())
        });
    }
}
