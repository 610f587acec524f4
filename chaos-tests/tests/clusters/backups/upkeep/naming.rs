//! Backups work whatever the writer's clock, time zone, file system and timeouts are.

use super::Site;
use anyhow::{Result, ensure};
use chaos_tests::backups::await_backups;
use chaos_tests::procedures::whole;
use chaos_tests::{cluster_test, process};
use serde_json::json;
use std::process::Command;

/// Moves PostgreSQL's clock by `SHIFT` seconds, and refuses the link `latest` if `NO_LINKS` is set.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <unistd.h>
int gettimeofday(struct timeval *now, void *zone) {
    int result = syscall(SYS_gettimeofday, now, zone);
    if (getenv("SHIFT")) now->tv_sec += atol(getenv("SHIFT"));
    return result;
}
int symlink(const char *target, const char *path) {
    if (getenv("NO_LINKS") && strstr(path, "/repository/")) return errno = EOPNOTSUPP, -1;
    return syscall(SYS_symlinkat, target, AT_FDCWD, path);
}
"#;

/// Restarts the agent with this variable. pgBackRest dates a backup by PostgreSQL's clock.
async fn restart(site: &Site, name: &str, value: &str) -> Result<()> {
    let library = site.cluster.dir().join("faults.so");
    if !library.exists() {
        let mut compile = Command::new("cc");
        compile
            .args(["-shared", "-fPIC", "-xc", "-", "-o"])
            .arg(&library);
        process::tool(compile, LIBRARY)?;
    }
    let variables = [
        ("LD_PRELOAD".into(), library.display().to_string()),
        (name.into(), value.into()),
    ];
    site.leader()?.stop_agent()?;
    site.leader()?.start_with(variables.into())?;
    whole(&site.cluster).await.map(drop)
}

#[test]
fn backups_continue_after_one_from_the_future() {
    cluster_test("future_backup", async {
        let site = Site::new(200, json!({})).await?;
        restart(&site, "SHIFT", "31536000").await?;
        site.back_up("--full").await?;
        restart(&site, "SHIFT", "0").await?;
        site.fails("list --check", "in the future").await?;
        site.set(json!({"full": "weekly"})).await?;
        await_backups(&site.cluster, 3).await?;
        site.back_up("").await?;
        site.back_up("--full").await?;
        site.order().await?;
        site.range_is_true().await.map(drop)
    });
}

#[test]
fn members_may_be_in_different_time_zones() {
    cluster_test("time_zones", async {
        let site = Site::new(200, json!({})).await?;
        for zone in ["Asia/Tokyo", "UTC", "America/Los_Angeles"] {
            restart(&site, "TZ", zone).await?;
            site.back_up("--full").await?;
        }
        Ok(())
    });
}

#[test]
fn a_share_needs_no_symbolic_links() {
    cluster_test("no_links", async {
        let site = Site::new(200, json!({"keep": 1})).await?;
        restart(&site, "NO_LINKS", "1").await?;
        site.back_up("").await?;
        let last = site.back_up("--full").await?;
        site.until_labels(&[&last]).await?;
        site.range_is_true().await.map(drop)
    });
}

#[test]
fn no_timeout_of_a_session_ends_a_backup() {
    cluster_test("session_timeouts", async {
        let site = Site::new(200, json!({})).await?;
        let leader = site.leader()?;
        // The agent's own sessions have none of these. Version 17 has added the last.
        let known = "SELECT string_agg(format('ALTER ROLE postgres SET %s = 30;', name), '') FROM pg_settings \
            WHERE name IN ('statement_timeout', 'idle_session_timeout', 'transaction_timeout')";
        leader
            .sql("INSERT INTO orders SELECT generate_series(1, 500000)")
            .await?;
        leader.sql(&leader.sql(known).await?).await?;
        let (status, said) = site.cluster.ctl(&["backup", "now", "--full"]).await?;
        ensure!(status.success(), "{said}");
        Ok(())
    });
}
