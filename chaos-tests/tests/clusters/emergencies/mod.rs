//! Ten emergencies on real clusters: what `gardenctl list`, `explain`, `doctor` and the log say in each. The how-to page
//! `emergencies.md` and `quotes.txt` quote their output, and these tests look for the quotes in what the programs say.
//!
//! Without `GARDEN_LONG`, only the quick ones are tried. `EMERGENCY='one|other'` selects them by parts of their names.

mod courses;
mod page;

use anyhow::{Context, Result, ensure};
use chaos_tests::steps::BOOTSTRAP_LIMIT;
use chaos_tests::{Builder, Cluster, cluster_test, disks, wait};
use page::{Section, said};
use serde_json::Value;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::time::{Duration, Instant};

/// Time limit for all tools to print what the page quotes. The slowest cause is a lease that has to expire.
const TOLD_LIMIT: Duration = Duration::from_secs(120);

/// The steps that cause an emergency.
type Course = for<'c> fn(&'c Cluster) -> Pin<Box<dyn Future<Output = Result<()>> + 'c>>;

/// An emergency.
struct Emergency {
    /// The heading on the page.
    name: &'static str,
    /// Whether the emergency is tested in each run.
    always: bool,
    /// The member whose log is quoted, counted from zero.
    log_of: usize,
    /// How its cluster differs from the usual one.
    prepare: fn(Builder) -> Builder,
    /// What happens while node1 leads.
    course: Course,
}

#[test]
fn the_tools_say_what_the_page_quotes_in_each_emergency() {
    let sections = page::sections();
    let names: Vec<&str> = courses::ALL.iter().map(|one| one.name).collect();
    let shown: Vec<&str> = sections.keys().map(String::as_str).collect();
    let mut sorted = names.clone();
    sorted.sort_unstable();
    assert_eq!(sorted, shown, "the page has these sections");
    let chosen = |one: &&Emergency| match std::env::var("EMERGENCY") {
        Ok(parts) => parts.split('|').any(|part| one.name.contains(part)),
        Err(_) => one.always || std::env::var_os("GARDEN_LONG").is_some(),
    };
    if let Err(error) = disks::enter() {
        println!("without disks of their own: {error:#}");
    }
    let mut failed = Vec::new();
    for one in courses::ALL.iter().filter(chosen) {
        let section = sections.get(one.name).expect("a section");
        cluster_test(one.name, async {
            if let Err(error) = happen(one, section).await {
                failed.push(format!("{}: {error:#}", one.name));
            }
            Ok(())
        });
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

async fn happen(one: &Emergency, section: &Section) -> Result<()> {
    let builder = Builder::from_environment()?.quick().etcds(1).members(2);
    let builder = builder.configure(|settings| settings.synchronous_mode = Value::Bool(false));
    let cluster = (one.prepare)(builder).prepare()?;
    cluster.start_etcd().await?;
    // The page quotes member names, so node1 starts first and always leads.
    let (first, others) = cluster.members().split_first().context("no members")?;
    first.start()?;
    wait::until("node1 to lead", BOOTSTRAP_LIMIT, || async {
        match first.check("/primary").await {
            Some(200) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await?;
    others.iter().try_for_each(|member| member.start())?;
    cluster.settle(BOOTSTRAP_LIMIT).await?;
    cluster.ctl_ok(&["list"]).await?;
    let log_of = cluster.member(one.log_of)?;
    let mark = log_of.log_bytes();
    (one.course)(&cluster).await?;
    let began = Instant::now();
    let mut told = BTreeMap::new();
    let missing = loop {
        for tool in ["list", "explain", "doctor"] {
            told.insert(tool, cluster.ctl(&[tool]).await?.1);
        }
        told.insert("log", log_of.log_since(mark));
        let missing = missing(section, &told);
        if missing.is_empty() || began.elapsed() > TOLD_LIMIT {
            break missing;
        }
    };
    println!("===== {}, after {:?}", one.name, began.elapsed());
    for tool in ["list", "explain", "doctor"] {
        println!(
            "$ gardenctl {tool}\n{}",
            told.get(tool).map_or("", String::as_str)
        );
    }
    println!(
        "log of {}:\n{}",
        log_of.name,
        page::last_lines(&told["log"])
    );
    ensure!(missing.is_empty(), "never said:\n{}", missing.join("\n"));
    Ok(())
}

/// The quotes of the page that are not in the output.
fn missing(section: &Section, told: &BTreeMap<&str, String>) -> Vec<String> {
    let quotes = section.quotes.iter();
    let missing = quotes.filter(|(tool, quote)| !said(&told[tool.as_str()], quote));
    missing
        .map(|(tool, quote)| format!("{tool}: {quote}"))
        .collect()
}
