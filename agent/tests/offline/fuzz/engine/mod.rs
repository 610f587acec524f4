//! A small fuzz engine for the stable toolchain: a corpus of real examples, mutations of them, and a property for each
//! parser that is stronger than "does not panic". `docs/internals/fuzzing.md` says how to use it.
//!
//! ```text
//!  corpus/<target>/* ──▶ as they are ──▶ reader ──▶ accepted: becomes a parent of further mutations
//!        ▲                    ▲            │
//!        │                 mutate ◀────────┘
//!        └── a failing input, shrunk: copied here by whoever repairs it
//! ```

pub mod heap;
mod mutate;
mod watch;

use mutate::Mutator;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::{Duration, Instant};
use watch::Watch;

/// The result of parsing an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    Accepted,
    Refused,
}

impl From<bool> for Seen {
    fn from(accepted: bool) -> Self {
        if accepted {
            Self::Accepted
        } else {
            Self::Refused
        }
    }
}

/// Whether a parser is expected to refuse some inputs. A fuzz target tests nothing if an expected result never occurs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answers {
    Both,
    /// The parser accepts every input.
    AcceptsAll,
}

/// A parser of external input, with the property that it must satisfy.
pub struct Target {
    /// The name of the fuzz target and of its corpus directory.
    pub name: &'static str,
    /// Parses one input, and panics if the target's property is violated.
    pub read: fn(&[u8]) -> Seen,
    pub answers: Answers,
    /// Tokens of the input language that the corpus lacks.
    pub words: &'static [&'static str],
    /// The target's relative share of the mutations in a run.
    pub weight: u64,
}

/// Which targets to fuzz and with how many inputs, as set by environment variables.
#[derive(Clone, Debug)]
pub struct Plan {
    pub only: Option<String>,
    pub runs: Option<u64>,
    /// Mutations for each unit of a target's weight.
    pub factor: u64,
    /// The time after which a target gets no more mutations.
    pub budget: Option<Duration>,
    pub seed: u64,
    /// Where failing inputs are written.
    pub failures: PathBuf,
}

/// Mutations per unit of a target's weight. The ordinary number is small, because every unoptimized `cargo test` runs
/// it.
const ORDINARY_FACTOR: u64 = 50;
const LONG_FACTOR: u64 = 100_000;

/// Inputs grow during a search, so a number of mutations does not limit its duration.
const SEARCH_BUDGET: Duration = Duration::from_secs(45);

impl Plan {
    /// Reads the plan from the environment. An ordinary run has a fixed seed, so that only a code change can make it
    /// fail. A long run has a new seed each time.
    pub fn asked(failures: &str) -> Self {
        let text = |name| std::env::var(name).ok().filter(|text| !text.is_empty());
        let number = |name| text(name).and_then(|text| text.parse().ok());
        let long = text("GARDEN_LONG").is_some();
        let fresh = || if long { fastrand::u64(1..1 << 32) } else { 1 };
        let (runs, seed) = (number("FUZZ_RUNS"), number("FUZZ_SEED"));
        Self {
            only: text("FUZZ_TARGET"),
            runs,
            factor: if long { LONG_FACTOR } else { ORDINARY_FACTOR },
            // A repetition must reach the failing input on a slower machine, too.
            budget: (long && runs.is_none() && seed.is_none()).then_some(SEARCH_BUDGET),
            seed: seed.unwrap_or_else(fresh),
            failures: PathBuf::from(failures),
        }
    }
}

/// Maximum number of distinct failures that are reported per target.
const FAILURES_MAX: usize = 8;

/// Maximum number of inputs kept for mutation. Beyond it, a new input replaces an old one.
const PARENTS_MAX: usize = 2048;

/// Limits for shrinking a failing input: attempts, and total allocation.
const SHRINK_MAX: usize = 4000;
const SHRINK_BYTES_MAX: u64 = 1 << 30;

/// The result of fuzzing one target.
#[derive(Debug, Default)]
pub struct Report {
    pub runs: u64,
    pub accepted: u64,
    pub refused: u64,
    /// The largest allocation for one input, as a percentage of its limit.
    pub heap: u64,
    pub failures: BTreeMap<String, String>,
}

/// Fuzzes all targets and prints a table of results. Fails if a property is violated, or if a target never produces one
/// of its expected results. Corpus files named `bad-*` must be refused, and all others accepted.
pub fn run_all(targets: &[Target], corpus: &Path, plan: &Plan) {
    let mut lines = Vec::new();
    let mut wrong = strangers(targets, corpus);
    for target in targets {
        if plan
            .only
            .as_deref()
            .is_some_and(|only| !target.name.contains(only))
        {
            continue;
        }
        let report = run(target, &files(&corpus.join(target.name)), plan);
        lines.push(format!(
            "{:<18} {:>9} {:>9} {:>9} {:>5} %",
            target.name, report.runs, report.accepted, report.refused, report.heap
        ));
        wrong.extend(complaints(target, &report, plan));
    }
    let head = format!(
        "{:<18} {:>9} {:>9} {:>9} {:>7}",
        "target", "runs", "accepted", "refused", "heap"
    );
    println!(
        "fuzz, FUZZ_SEED={}\n{head}\n{}",
        plan.seed,
        lines.join("\n")
    );
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

fn complaints(target: &Target, report: &Report, plan: &Plan) -> Vec<String> {
    let again = format!("FUZZ_TARGET={} FUZZ_SEED={}", target.name, plan.seed);
    let mut wrong: Vec<String> = report
        .failures
        .values()
        .map(|failure| format!("{}: {failure}\n{again}", target.name))
        .collect();
    let blunt = report.accepted == 0 || (report.refused == 0 && target.answers == Answers::Both);
    if blunt && report.failures.is_empty() {
        wrong.push(format!("{}: does not bite: {report:?}", target.name));
    }
    wrong
}

/// Directories of the corpus that belong to no target.
fn strangers(targets: &[Target], corpus: &Path) -> Vec<String> {
    let listed =
        std::fs::read_dir(corpus).unwrap_or_else(|err| panic!("{}: {err}", corpus.display()));
    listed
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| !targets.iter().any(|target| target.name == name))
        .map(|name| format!("corpus/{name} belongs to no target"))
        .collect()
}

/// A file of a corpus: its name and content.
pub type Example = (String, Vec<u8>);

fn files(dir: &Path) -> Vec<Example> {
    let listed = std::fs::read_dir(dir).unwrap_or_else(|err| panic!("{}: {err}", dir.display()));
    let mut files: Vec<Example> = listed
        .flatten()
        .map(|entry| {
            let content = std::fs::read(entry.path()).expect("a file of the corpus");
            (entry.file_name().to_string_lossy().into_owned(), content)
        })
        .collect();
    files.sort();
    assert!(!files.is_empty(), "{} is empty", dir.display());
    files
}

/// Fuzzes one target: first with its unmodified corpus, then with mutations.
pub fn run(target: &Target, examples: &[Example], plan: &Plan) -> Report {
    let mut course = Course {
        target,
        plan,
        watch: Watch::start(place(&plan.failures, target.name).join("current")),
        report: Report::default(),
    };
    for (name, input) in examples {
        course.example(name, input);
    }
    let inputs: Vec<Vec<u8>> = examples.iter().map(|(_, input)| input.clone()).collect();
    let mut mutator = Mutator::new(plan.seed, target.name, target.words, &inputs);
    let mut parents = inputs;
    let runs = plan.runs.unwrap_or(target.weight * plan.factor);
    let began = Instant::now();
    for _ in 0..runs {
        let input = mutator.next(&parents);
        let seen = course.try_one(&input);
        if seen == Some(Seen::Accepted) && mutator.keeps(&input) {
            if parents.len() < PARENTS_MAX {
                parents.push(input);
            } else {
                // The corpus examples are never replaced.
                let at = mutator.below(parents.len() - examples.len()) + examples.len();
                parents[at] = input;
            }
        }
        let spent = plan.budget.is_some_and(|budget| began.elapsed() >= budget);
        if spent || course.report.failures.len() >= FAILURES_MAX {
            break;
        }
    }
    course.report
}

struct Course<'t> {
    target: &'t Target,
    plan: &'t Plan,
    watch: Watch,
    report: Report,
}

impl Course<'_> {
    /// Files whose names begin with `bad-` are refused, all others accepted.
    fn example(&mut self, name: &str, input: &[u8]) {
        let wanted = Seen::from(!name.starts_with("bad-"));
        if let Some(seen) = self.try_one(input).filter(|seen| *seen != wanted) {
            let told = format!("corpus file {name} is {seen:?}");
            self.report.failures.insert(told.clone(), told);
        }
    }

    /// Runs the target on one input; `None` if its property is violated.
    fn try_one(&mut self, input: &[u8]) -> Option<Seen> {
        self.watch.see(input);
        self.report.runs += 1;
        match attempt(self.target, input) {
            Ok((seen, used)) => {
                self.report.heap = self.report.heap.max(used * 100 / heap::limit(input.len()));
                match seen {
                    Seen::Accepted => self.report.accepted += 1,
                    Seen::Refused => self.report.refused += 1,
                }
                Some(seen)
            }
            Err(fault) => {
                self.fail(&fault, input);
                None
            }
        }
    }

    fn fail(&mut self, fault: &Fault, input: &[u8]) {
        if self.report.failures.contains_key(&fault.place) {
            return;
        }
        let small = shrink(input.to_vec(), |smaller| {
            self.watch.see(smaller);
            attempt(self.target, smaller).is_err_and(|again| again.place == fault.place)
        });
        let path = keep(&self.plan.failures, self.target.name, &small);
        let shown: String = small.escape_ascii().take(600).map(char::from).collect();
        let told = format!(
            "{} at {}\ninput {}: {shown}",
            fault.message,
            fault.place,
            path.display()
        );
        self.report.failures.insert(fault.place.clone(), told);
    }
}

/// A violated property: the panic message and its location.
struct Fault {
    place: String,
    message: String,
}

/// Runs the parser, and returns its result and the bytes allocated. A panic or excessive allocation is an error.
fn attempt(target: &Target, input: &[u8]) -> Result<(Seen, u64), Fault> {
    catch_panics();
    WATCHED.set(true);
    let before = heap::allocated();
    let seen = catch_unwind(AssertUnwindSafe(|| (target.read)(input)));
    let used = heap::allocated() - before;
    WATCHED.set(false);
    match seen {
        Err(_) => Err(LAST.take().unwrap_or(Fault {
            place: String::from("unknown place"),
            message: String::from("panicked"),
        })),
        // Allocation substitutes for time: superlinear work nearly always allocates superlinearly, too.
        Ok(_) if used > heap::limit(input.len()) => Err(Fault {
            place: String::from("heap limit"),
            message: format!("{used} bytes allocated for {} bytes of input", input.len()),
        }),
        Ok(seen) => Ok((seen, used)),
    }
}

thread_local! {
    static WATCHED: Cell<bool> = const { Cell::new(false) };
    static LAST: RefCell<Option<Fault>> = const { RefCell::new(None) };
}

/// Installs a hook that records the panics of fuzzing threads instead of printing them, because there may be thousands.
fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if !WATCHED.get() {
                return before(info);
            }
            let payload = info.payload();
            let formatted = || payload.downcast_ref::<String>().map(String::as_str);
            let text = payload.downcast_ref::<&str>().copied().or_else(formatted);
            LAST.set(Some(Fault {
                place: info.location().map(ToString::to_string).unwrap_or_default(),
                message: text.unwrap_or("panicked").chars().take(1500).collect(),
            }));
        }));
    });
}

/// The smallest input that still fails, by leaving out pieces of it.
fn shrink(mut input: Vec<u8>, mut fails: impl FnMut(&[u8]) -> bool) -> Vec<u8> {
    let mut piece = input.len().div_ceil(2);
    let mut tries = 0;
    let before = heap::allocated();
    while piece > 0 && tries < SHRINK_MAX {
        let mut at = 0;
        while at < input.len() && tries < SHRINK_MAX {
            if heap::allocated() - before > SHRINK_BYTES_MAX {
                return input;
            }
            let end = input.len().min(at + piece);
            let smaller = [&input[..at], &input[end..]].concat();
            tries += 1;
            if fails(&smaller) {
                input = smaller;
            } else {
                at = end;
            }
        }
        piece /= 2;
    }
    input
}

/// Where inputs of a target are written.
fn place(failures: &Path, target: &str) -> PathBuf {
    let dir = failures.join("fuzz").join(target);
    std::fs::create_dir_all(&dir).unwrap_or_else(|err| panic!("{}: {err}", dir.display()));
    dir
}

/// Writes an input to a file named after its content.
fn keep(failures: &Path, target: &str, input: &[u8]) -> PathBuf {
    let path = place(failures, target).join(format!("{:016x}", mutate::hash(input)));
    std::fs::write(&path, input).unwrap_or_else(|err| panic!("{}: {err}", path.display()));
    path
}
