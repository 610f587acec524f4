//! Starts two clusters of two nodes with the same `patroni.yml`, one with the released Patroni and one with
//! garden-agent. Both are switched over, reconfigured, restarted, reinitialized and stopped. The test compares the
//! leader, settings, access rules, roles, slots, the dynamic configuration, the output of the control tool, and every
//! call of a script.
//!
//! An ordinary run only starts and stops both clusters, with the first of our own files.
//! With `GARDEN_LONG` it uses the files in `chaos-tests/files`, and with `GARDEN_FILES` all files in that folder.
//! `GARDEN_FILE` selects those whose names contain a text. Before a file is used, its addresses, ports, paths and
//! certificates are replaced by those of this test (`same_file/adapt.rs`). The clusters run in a network of their own,
//! which needs root.

mod adapt;
mod compare;
mod course;
mod etcd;
mod look;
mod machine;

use anyhow::{Context, Result, ensure};
use chaos_tests::netns::Network;
use chaos_tests::ports::Ports;
use chaos_tests::{Binaries, binaries};
use std::path::{Path, PathBuf};

/// The first port. The clusters have a network of their own, so every port is free.
const PORTS: u16 = 26_000;

#[test]
fn a_file_means_the_same_to_both_programs() {
    let patroni = binaries::patroni().expect("the released Patroni");
    let mut open = Vec::new();
    for file in files().expect("the files") {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        // Each file gets a new thread, because a thread can enter a new network namespace.
        let outcome = std::thread::scope(|scope| scope.spawn(|| tried(&file, &patroni)).join());
        match outcome.expect("the thread of a file") {
            Ok(0) => {}
            Ok(count) => open.push(format!("{name}: {count} differences that nothing explains")),
            Err(error) => open.push(format!("{name}: {error:#}")),
        }
    }
    assert!(open.is_empty(), "{}", open.join("\n"));
}

/// Whether all files are tried, each with all steps.
fn in_full() -> bool {
    ["GARDEN_LONG", "GARDEN_FILES", "GARDEN_FILE"]
        .iter()
        .any(|name| std::env::var_os(name).is_some())
}

/// Moves this thread into a new network with four nodes.
fn own_network() -> Result<Network> {
    Network::enter()?;
    Network::build(&Ports::block(PORTS), 4, 2)
}

fn files() -> Result<Vec<PathBuf>> {
    let own = Path::new(env!("CARGO_MANIFEST_DIR")).join("files");
    let mut all = in_folder(&own)?;
    if !in_full() {
        all.truncate(1);
    }
    if let Some(folder) = std::env::var_os("GARDEN_FILES") {
        all.extend(in_folder(Path::new(&folder))?);
    }
    if let Ok(part) = std::env::var("GARDEN_FILE") {
        all.retain(|path| path.to_string_lossy().contains(&part));
    }
    ensure!(!all.is_empty(), "no file is chosen");
    Ok(all)
}

fn in_folder(folder: &Path) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(folder).with_context(|| folder.display().to_string())?;
    let paths = entries.flatten().map(|entry| entry.path());
    let mut found: Vec<PathBuf> = paths
        .filter(|path| path.extension().is_some_and(|e| e == "yml"))
        .collect();
    found.sort();
    Ok(found)
}

/// Tries one file, and returns the number of differences without an explanation.
fn tried(file: &Path, patroni: &Path) -> Result<usize> {
    let text = std::fs::read_to_string(file).context("read the file")?;
    let network = own_network()?;
    let ports = Ports::block(PORTS);
    let dir = machine::new_directory()?;
    let ours = Binaries::find()?.staged_into(&dir)?;
    let programs = [
        (patroni, patroni.with_file_name("patronictl")),
        (ours.agent.as_path(), ours.ctl.clone()),
    ];
    let outcome = std::thread::scope(|scope| {
        let running: Vec<_> = (0..2)
            .zip(programs)
            .map(|(which, (agent, ctl))| {
                let (dir, text, ports) = (dir.join(["theirs", "ours"][which]), &text, &ports);
                let namespaces = network.namespaces();
                let postgres = &ours.postgres;
                scope.spawn(move || {
                    let programs = machine::Programs {
                        agent,
                        ctl,
                        postgres,
                    };
                    course::run(text, &programs, &dir, ports, which, &namespaces)
                })
            })
            .collect();
        running
            .into_iter()
            .map(|thread| thread.join().expect("a course"))
            .collect::<Vec<_>>()
    });
    let left = chaos_tests::process::sweep(&dir);
    ensure!(left.is_empty(), "processes {left:?} did not end");
    let seen = outcome.into_iter().collect::<Result<Vec<_>>>();
    if std::env::var_os("GARDEN_CHAOS_KEEP").is_none() {
        std::fs::remove_dir_all(&dir).context("remove the directory")?;
    }
    let seen = seen?;
    let open = compare::print(file, &seen[0], &seen[1]);
    // Two clusters that fail to start would also compare equal. That is acceptable only for a third-party file.
    let own = file.starts_with(env!("CARGO_MANIFEST_DIR"));
    ensure!(
        !own || seen.iter().all(|seen| seen.streamed),
        "a cluster never had a standby that streams"
    );
    Ok(open)
}
