//! Facts about PostgreSQL and etcd, as scripts that run against real servers and against the simulated ones
//! (`docs/internals/simulator.md`). Prints a table: the script, the versions that passed it, and whether the simulator
//! reproduces it.
//!
//! `GARDEN_POSTGRES` and `GARDEN_ETCD_BIN` say where other programs are; `GARDEN_WORLDS` lists several of both, with
//! colons between them.

mod worlds;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use worlds::facts::SCRIPTS;
use worlds::real::Template;
use worlds::real_etcd::{self, Cluster};
use worlds::simulated::Pair;
use worlds::{Script, Seen, play};

/// How many seeds are tried: to get every expected response from the simulator, and to check that it gives no other.
const SEEDS: u64 = 400;
const FEWEST: u64 = 50;

/// Directories of PostgreSQL's programs, and etcd's program.
fn programs() -> (Vec<PathBuf>, Vec<PathBuf>) {
    let chosen = |name| std::env::var_os(name).map(PathBuf::from);
    let listed = std::env::var("GARDEN_WORLDS").unwrap_or_default();
    let listed = || {
        listed
            .split(':')
            .filter(|path| !path.is_empty())
            .map(PathBuf::from)
    };
    let mut postgres: Vec<PathBuf> = listed().filter(|path| path.is_dir()).collect();
    let mut etcd: Vec<PathBuf> = listed().filter(|path| !path.is_dir()).collect();
    if postgres.is_empty() {
        // Cargo's runner sets the variable to the installed version.
        postgres
            .push(chosen("GARDEN_POSTGRES").expect("install PostgreSQL, or set GARDEN_POSTGRES"));
    }
    if etcd.is_empty() {
        etcd.push(chosen("GARDEN_ETCD_BIN").unwrap_or("etcd".into()));
    }
    (postgres, etcd)
}

/// What went wrong, one line each.
#[derive(Default)]
struct Report {
    wrong: Mutex<Vec<String>>,
}

impl Report {
    fn add(&self, text: String) {
        self.wrong.lock().expect("no thread panics").push(text);
    }

    fn surprises(&self, script: &Script, version: &str, seen: &BTreeSet<Seen>) {
        for (who, answer) in seen.difference(&script.answers()) {
            self.add(format!(
                "{}: {version}: {who:?} answered {answer:?}, which is not written down",
                script.name
            ));
        }
    }

    fn real(&self, script: &Script, version: &str, world: &mut dyn worlds::World) -> bool {
        let played = play(script, world);
        match &played {
            Ok(seen) => self.surprises(script, version, seen),
            Err(why) => self.add(format!("{}: {version}: {why}", script.name)),
        }
        played.is_ok()
    }

    /// How many schedules the simulator needed to give every response of the real servers. It must give no other
    /// response.
    fn simulated(&self, script: &Script) -> Option<u64> {
        let mut missing = script.answers();
        let mut all_in = None;
        for seed in 0..SEEDS {
            match play(script, &mut Pair::new(seed)) {
                Ok(seen) => {
                    let strange = seen.difference(&script.answers()).count();
                    self.surprises(script, &format!("the simulator, seed {seed}"), &seen);
                    missing.retain(|answer| !seen.contains(answer));
                    if strange > 0 {
                        return None;
                    }
                }
                Err(why) => {
                    self.add(format!(
                        "{}: the simulator, seed {seed}: {why}",
                        script.name
                    ));
                    return None;
                }
            }
            if missing.is_empty() {
                all_in.get_or_insert(seed + 1);
            }
            if all_in.is_some() && seed >= FEWEST {
                return all_in;
            }
        }
        for (who, answer) in missing {
            self.add(format!(
                "{}: the simulator never answers {answer:?} for {who:?}",
                script.name
            ));
        }
        None
    }
}

/// Runs all scripts in parallel, each on its own servers, because they wait most of the time.
fn on_postgres(report: &Report, programs: &Path) -> (String, BTreeSet<&'static str>) {
    let template = Template::new(programs);
    let version = template.version();
    let done = Mutex::new(BTreeSet::new());
    std::thread::scope(|scope| {
        for script in SCRIPTS.iter().filter(|script| !script.is_for_etcd()) {
            scope.spawn(|| {
                if report.real(script, &version, &mut template.pair()) {
                    done.lock().expect("no thread panics").insert(script.name);
                }
            });
        }
    });
    (version, done.into_inner().expect("no thread panicked"))
}

fn on_etcd(report: &Report, program: &Path) -> (String, BTreeSet<&'static str>) {
    let version = real_etcd::version(program);
    let mut done = BTreeSet::new();
    for script in SCRIPTS.iter().filter(|script| script.is_for_etcd()) {
        if report.real(script, &version, &mut Cluster::new(program, 3)) {
            done.insert(script.name);
        }
    }
    (version, done)
}

#[test]
fn the_simulator_answers_as_real_servers_do() {
    let report = Report::default();
    let (postgres, etcd) = programs();
    let mut real: Vec<(String, BTreeSet<&str>)> = Vec::new();
    real.extend(postgres.iter().map(|dir| on_postgres(&report, dir)));
    real.extend(etcd.iter().map(|program| on_etcd(&report, program)));
    for script in SCRIPTS {
        let shown = match report.simulated(script) {
            Some(seeds) => format!("the simulator can show it, all of it in {seeds} schedules"),
            None => "THE SIMULATOR CANNOT SHOW IT".into(),
        };
        let did = real.iter().filter(|(_, done)| done.contains(script.name));
        let versions: Vec<&str> = did.map(|(version, _)| version.as_str()).collect();
        println!("{}\n    {}\n    {shown}", script.name, versions.join(", "));
    }
    let wrong = report.wrong.into_inner().expect("no thread panicked");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
