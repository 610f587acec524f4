//! What scripts can rely on: commands, options, exit codes, routes, JSON fields with their types, metrics, and the names
//! of `doctor`'s checks. Each file in `released/` has one line for each of these, recorded from the programs of a release.
//!
//! To record a release, run this test with `GARDEN_RECORD=.../garden-agent-COMMIT`, the directory of its programs.

use anyhow::{Context, Result, ensure};
use chaos_tests::process::{self, Launch};
use chaos_tests::template::SCOPE;
use chaos_tests::{Binaries, Builder, Cluster, Member, cluster_test, steps, wait};
use garden_report::overview::evidence::Evidence;
use garden_report::rest::MemberReport;
use proto::time::WallTime;
use proto::wal::{Lsn, Timeline};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

type Facts = BTreeSet<String>;

/// Commands whose exit code is recorded, and the fields of their output if that is JSON.
const RUNS: [&str; 16] = [
    "list -f json",
    "list -e -f json",
    "list -f yaml",
    "list -f tsv",
    "list -f nonsense",
    "history -f json",
    "topology",
    "show-config",
    "dsn",
    "version",
    "explain",
    "timeline",
    "doctor",
    "nonsense",
    "restart garden nobody --force",
    "switchover --candidate nobody --force",
];

#[test]
fn nothing_that_a_released_version_offers_has_vanished_or_changed_its_type() {
    cluster_test("interfaces", async {
        let recorded = std::env::var_os("GARDEN_RECORD").map(PathBuf::from);
        let mut binaries = Binaries::find()?;
        if let Some(dir) = &recorded {
            (binaries.agent, binaries.ctl) = (dir.join("garden-agent"), dir.join("gardenctl"));
        }
        let cluster = with_history(Builder::new(binaries)).await?;
        if let Some(dir) = &recorded {
            return record(&cluster, dir).await;
        }
        let promised = &promised()? - &journal_evidence();
        wait::until("all that was promised", steps::SETTLE_LIMIT, || async {
            let found = facts(&cluster).await.map_err(|err| format!("{err:#}"))?;
            let lost: Vec<&String> = promised.difference(&found).collect();
            lost.is_empty().then_some(()).ok_or(format!("{lost:?}"))
        })
        .await?;
        Ok(())
    });
}

#[test]
fn the_report_has_a_field_of_the_right_type_for_all_that_a_release_sends() -> Result<()> {
    let (schema, promised) = (MemberReport::schema(), promised()?);
    let fields = promised
        .iter()
        .filter_map(|fact| fact.split_once(" /garden $.")?.1.split_once(": "));
    let outer: Vec<_> = fields
        .filter(|(name, _)| !name.contains(['.', '[']))
        .collect();
    ensure!(!outer.is_empty(), "no field is recorded");
    for (name, kind) in outer {
        let types = schema["properties"][name]["type"].to_string();
        ensure!(
            types.replace("integer", "number").contains(kind),
            "{name} was {kind}, and is {types}"
        );
    }
    Ok(())
}

/// Two members after a switchover from node1 to node2.
async fn with_history(builder: Builder) -> Result<Cluster> {
    // After one stall of the test machine, doctor would recommend more patience for as long as the agent runs.
    let patient = json!({"garden": {"patience": "30s"}});
    let builder = builder
        .quick()
        .configure(|settings| settings.dynamic = patient)
        .without_backups();
    let cluster = builder.members(2).etcds(1).prepare()?;
    super::absent::start_in_order(&cluster).await?;
    let words = ["switchover", SCOPE, "--candidate", "node2", "--force"];
    cluster.ctl_ok(&words).await?;
    cluster.led_by(1).await?;
    cluster.steady(steps::REST, steps::SETTLE_LIMIT).await?;
    Ok(cluster)
}

/// The journal has an entry for each change of rule, so timing decides which evidence a cluster shows. The names and
/// types of these fields are therefore taken from an entry that has all of them.
fn journal_evidence() -> Facts {
    let evidence = json!(Evidence {
        agent_started: true,
        timeline: Some(Timeline(1)),
        primary: true,
        streaming: true,
        stalled_since: Some(WallTime(1)),
        shutdown: Some((Timeline(1), Lsn(1))),
        discards: true,
        leader: Some("node1".into()),
        leader_seen: Some(WallTime(1)),
        synchronous: true,
        promotes_to: Some(Timeline(2)),
        request: Some(Default::default()),
    });
    let mut facts = Facts::new();
    for (name, value) in evidence.as_object().into_iter().flatten() {
        for role in ["leader", "standby"] {
            let path = format!("field {role} /garden/journal $.evidence.{name}");
            fields(&path, value, &mut facts);
        }
    }
    facts
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clusters/upgrade/released")
}

fn promised() -> Result<Facts> {
    let mut promised = Facts::new();
    for file in std::fs::read_dir(folder())? {
        let text = std::fs::read_to_string(file?.path())?;
        promised.extend(text.lines().map(str::to_owned));
    }
    // Second names of `doctor`'s checks. The changelog has the upgrade step.
    let given_up = [": OK pending", ": OK servers", ": OK synchronous mode"];
    promised.retain(|fact| !given_up.iter().any(|row| fact.ends_with(row)));
    ensure!(!promised.is_empty(), "no release was recorded");
    Ok(promised)
}

/// Keeps what three samples have in common, because some fields are there only at times.
async fn record(cluster: &Cluster, programs: &Path) -> Result<()> {
    let mut common = facts(cluster).await?;
    for _ in 0..2 {
        cluster.steady(steps::REST, steps::SETTLE_LIMIT).await?;
        common = &common & &facts(cluster).await?;
    }
    let name = programs
        .file_name()
        .context("a directory")?
        .to_string_lossy();
    let commit = name.trim_start_matches("garden-agent-");
    let lines: Vec<String> = common.into_iter().collect();
    std::fs::create_dir_all(folder())?;
    let file = folder().join(format!("{commit}.txt"));
    Ok(std::fs::write(file, lines.join("\n") + "\n")?)
}

async fn facts(cluster: &Cluster) -> Result<Facts> {
    let mut facts = Facts::new();
    let Binaries { agent, ctl, .. } = cluster.binaries();
    help(agent, &["garden-agent"], &mut facts)?;
    help(ctl, &["gardenctl"], &mut facts)?;
    for words in [
        "--version",
        "--nonsense",
        "--validate-config /none",
        "replay /none",
    ] {
        let (code, _) = execute(agent, words.split(' '))?;
        facts.insert(format!("exit garden-agent {words}: {code}"));
    }
    for words in RUNS {
        run(cluster, words, &mut facts).await?;
    }
    for (role, index) in [("standby", 0), ("leader", 1)] {
        rest(cluster.member(index)?, role, &mut facts).await?;
    }
    Ok(facts)
}

/// The exit code and the output. The harness collects all children that have ended, so only it can wait for one.
pub(super) fn execute<'w>(
    program: &Path,
    words: impl Iterator<Item = &'w str>,
) -> Result<(i32, String)> {
    let dir = std::env::temp_dir();
    let log = dir.join(format!("garden-interfaces-{}.out", std::process::id()));
    let launch = Launch {
        program,
        args: words.map(Into::into).collect(),
        env: BTreeMap::new(),
        cwd: &dir,
        log: &log,
        user: None,
        network: None,
    };
    let (status, output) = process::run(&launch, steps::SETTLE_LIMIT)?;
    std::fs::remove_file(&log)?;
    Ok((status.code().context("an exit code")?, output))
}

/// The options of a command, and its subcommands with theirs. `words` begins with the name of the program.
fn help(program: &Path, words: &[&str], facts: &mut Facts) -> Result<()> {
    let (_, text) = execute(program, words.iter().skip(1).copied().chain(["--help"]))?;
    let name = words.join(" ");
    let mut in_commands = false;
    for line in text.lines() {
        if !line.starts_with(' ') {
            in_commands = line.to_lowercase().ends_with("commands:");
        }
        let indented = line.len() - line.trim_start().len();
        let first = line.split_whitespace().next().unwrap_or_default();
        if in_commands && indented == 2 && first != "help" && words.len() < 3 {
            facts.insert(format!("command {name} {first}"));
            help(program, &[words, &[first]].concat(), facts)?;
        } else if (1..=6).contains(&indented) {
            let options = line.split_whitespace().take_while(|w| w.starts_with('-'));
            for option in options.filter(|option| option.len() > 1) {
                let option = option.split([',', '[', '=']).next().unwrap_or(option);
                facts.insert(format!("option {name} {option}"));
            }
        }
    }
    Ok(())
}

async fn run(cluster: &Cluster, words: &str, facts: &mut Facts) -> Result<()> {
    let (status, output) = cluster.ctl(&words.split(' ').collect::<Vec<_>>()).await?;
    let code = status.code().context("an exit code")?;
    facts.insert(format!("exit gardenctl {words}: {code}"));
    json_lines(&format!("gardenctl {words}"), &output, facts);
    if words != "doctor" {
        return Ok(());
    }
    let (_, all) = cluster.ctl(&["doctor", "--all"]).await?;
    for (how, output) in [("doctor", &output), ("doctor --all", &all)] {
        for line in output.lines() {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            if let ["", "OK", check, ..] = cells.as_slice() {
                facts.insert(format!("row {how}: OK {check}"));
            } else if line.starts_with("No problems found") {
                facts.insert(format!("line {how}: No problems found"));
            }
        }
    }
    Ok(())
}

async fn rest(member: &Member, role: &str, facts: &mut Facts) -> Result<()> {
    let description = member.document("/openapi.json").await?;
    let paths = description["paths"].as_object().context("paths")?;
    for (path, methods) in paths {
        for method in methods.as_object().context("methods")?.keys() {
            facts.insert(format!("route {method} {path}"));
        }
        if methods.get("get").is_none() || path == "/openapi.json" {
            continue;
        }
        let answer = member.ask("GET", path, None).await?;
        facts.insert(format!("status {role} {path}: {}", answer.status));
        // All health checks return the document of /patroni.
        if methods.get("options").is_none() || path == "/patroni" {
            json_lines(&format!("{role} {path}"), &answer.body, facts);
        }
        let metrics = answer
            .body
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE "));
        facts.extend(metrics.map(|name_and_type| format!("metric {name_and_type}")));
    }
    Ok(())
}

fn json_lines(source: &str, text: &str, facts: &mut Facts) {
    for value in text
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
    {
        fields(&format!("field {source} $"), &value, facts);
    }
}

/// The type of each value, by its path. Null says nothing about the type.
fn fields(path: &str, value: &Value, facts: &mut Facts) {
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            for item in items {
                fields(&format!("{path}[]"), item, facts);
            }
            "array"
        }
        Value::Object(map) => {
            for (key, value) in map {
                // These keys are PostgreSQL's parameters, which depend on its version.
                let key = if path.ends_with("$.profile.settings") {
                    "*"
                } else {
                    key
                };
                fields(&format!("{path}.{key}"), value, facts);
            }
            "object"
        }
    };
    facts.insert(format!("{path}: {kind}"));
}
