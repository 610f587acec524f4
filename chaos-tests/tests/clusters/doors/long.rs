//! The agent does not lock itself out of a cluster that it creates.

use super::{leads_without_trust, without_rules};
use anyhow::ensure;
use chaos_tests::cluster_test;
use serde_json::json;

#[test]
fn a_superuser_without_a_password_uses_the_socket() {
    cluster_test("no_password", async {
        let cluster = without_rules(|cluster, node| {
            let psql = cluster.binaries().postgres.join("psql");
            let script = format!("{} -wX -c SELECT -d", psql.display());
            node["bootstrap"]["post_bootstrap"] = json!(script);
            node["postgresql"]["authentication"]["superuser"] = json!({});
        });
        leads_without_trust(&cluster.await?).await
    });
}

#[test]
fn a_superuser_of_another_name_uses_its_password_on_the_socket() {
    cluster_test("another_name", async {
        let cluster = without_rules(|_, node| {
            node["postgresql"]["use_unix_socket"] = json!(true);
            node["postgresql"]["authentication"]["superuser"]["username"] = json!("boss");
        });
        leads_without_trust(&cluster.await?).await
    });
}

#[test]
fn a_password_that_is_stored_as_md5_is_accepted() {
    cluster_test("md5", async {
        let cluster = without_rules(|_, node| {
            node["postgresql"]["parameters"]["password_encryption"] = json!("md5");
        });
        let cluster = cluster.await?;
        leads_without_trust(&cluster).await?;
        cluster.member(0)?.sql("SELECT 1").await.map(drop)
    });
}

#[test]
fn a_superuser_who_could_not_log_in_is_refused_before_initdb() {
    cluster_test("no_way_in", async {
        let cluster = without_rules(|_, node| {
            node["postgresql"]["authentication"]["superuser"] = json!({"username": "boss"});
        });
        let cluster = cluster.await?;
        let node = cluster.member(0)?;
        node.start()?;
        node.logs("set postgresql.authentication.superuser.password")
            .await?;
        ensure!(!node.data_dir().join("PG_VERSION").exists());
        Ok(())
    });
}
