//! Feeds mutated examples to every parser of external input.
//!
//! `GARDEN_LONG=1` runs up to 2,000 times as many with a new seed, for at most 45 s per target.
//! `FUZZ_RUNS=n` sets the number for each target,
//! `FUZZ_TARGET=text` runs only the targets with that text in their name, and `FUZZ_SEED=n` repeats a run.

mod agent_targets;
mod engine;
mod proto_targets;

use std::path::Path;

#[global_allocator]
static ALLOCATOR: engine::heap::Counting = engine::heap::Counting;

fn run(targets: &[engine::Target], corpus: &str) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join(corpus);
    let plan = engine::Plan::asked(env!("CARGO_TARGET_TMPDIR"));
    engine::run_all(targets, &corpus, &plan);
}

/// Records in etcd, requests, messages between agent and guardian, history files, lists of standbys, times and sizes,
/// schedules, and the records and catalogs of backups.
#[test]
fn no_reader_of_proto_fails_on_damaged_input() {
    run(&proto_targets::TARGETS, "../proto/tests/corpus");
}

/// YAML, environment variables, output and files of PostgreSQL, `/proc`, connection strings, responses of members,
/// journals, certificates, bundles, pgBackRest's listings and errors, and HTTP requests.
#[test]
fn no_reader_of_the_agent_fails_on_damaged_input() {
    run(&agent_targets::TARGETS, "tests/corpus");
}
