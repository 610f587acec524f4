//! A mistyped option of a login.

use anyhow::ensure;
use chaos_tests::procedures::{shell, whole};
use chaos_tests::{Builder, cluster_test};
use serde_json::json;

#[test]
fn a_mistyped_sslmode_is_refused_but_takes_no_member_down() {
    cluster_test("mistyped_sslmode", async {
        let builder = Builder::from_environment()?.quick().members(1).etcds(1);
        let cluster = builder.start().await?;
        let member = whole(&cluster).await?;
        member.stop_agent()?;
        member.edit(
            &json!({"postgresql": {"authentication": {"superuser": {"sslmode": "verify_full"}}}}),
        )?;
        let (agent, mistake) = (
            cluster.binaries().agent.display(),
            r#"superuser.sslmode: "verify_full" is not one of"#,
        );
        let said = shell(
            member,
            &format!("! {agent} --validate-config patroni.yml 2>&1"),
        )?;
        ensure!(said.contains(mistake), "{said}");
        let logged = member.log_bytes();
        member.start()?;
        whole(&cluster).await?.sql("CREATE TABLE works ()").await?;
        ensure!(member.log_since(logged).contains(mistake));

        member.edit(
            &json!({"postgresql": {"authentication": {"replication": {"sslmode": "requier"}}}}),
        )?;
        member.signal_agent(nix::sys::signal::Signal::SIGHUP)?;
        member
            .logs("not reloaded: postgresql.authentication.replication.sslmode")
            .await?;

        member.stop_agent()?;
        let said = shell(
            member,
            &format!("mv data old; ! timeout 60 {agent} patroni.yml 2>&1"),
        )?;
        ensure!(
            said.contains(mistake) && !member.data_dir().exists(),
            "{said}"
        );
        Ok(())
    });
}
