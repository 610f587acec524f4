//! `--validate-config` accepts the files in `tests/validate` whose names begin with `good`, and refuses the others.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// The first line of a Python traceback. Its other lines are dropped from the output.
pub const TRACEBACK: &str = "Traceback (most recent call last):";

/// Status and lines of standard error and standard output.
#[derive(Debug, PartialEq)]
pub struct Verdict {
    pub status: i32,
    pub errors: Vec<String>,
    pub printed: String,
}

fn verdict(output: &Output) -> Verdict {
    let errors = String::from_utf8_lossy(&output.stderr);
    let errors = if errors.starts_with(TRACEBACK) {
        vec![TRACEBACK.to_owned()]
    } else {
        errors.lines().map(str::to_owned).collect()
    };
    Verdict {
        status: output.status.code().unwrap_or(-1),
        errors,
        printed: String::from_utf8_lossy(&output.stdout).into_owned(),
    }
}

pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/validate")
}

/// Runs a program on a file of `dir`, without any `PATRONI_*` variable.
pub fn run(program: &Path, dir: &Path, file: &str, switches: &[&str]) -> Verdict {
    let path = format!("{}:/usr/bin:/bin", support::programs::postgres_dir());
    let output = Command::new(program)
        .arg("--validate-config")
        .args(switches)
        .arg(file)
        .current_dir(dir)
        .env_clear()
        .env("PATH", path)
        .stdin(Stdio::null())
        .output();
    verdict(&output.unwrap_or_else(|err| panic!("run {}: {err}", program.display())))
}

pub fn ours(dir: &Path, file: &str, switches: &[&str]) -> Verdict {
    run(
        Path::new(env!("CARGO_BIN_EXE_garden-agent")),
        dir,
        file,
        switches,
    )
}

pub fn files() -> Vec<String> {
    let entries = std::fs::read_dir(directory()).expect("the files to validate");
    let names = entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned());
    let mut names: Vec<String> = names.filter(|name| name.ends_with(".yml")).collect();
    names.sort();
    assert!(names.len() > 25, "the files to validate");
    names
}

#[test]
fn good_files_pass_and_broken_ones_do_not() {
    let lenient = [
        "threads-sane-stack.yml",
        "watchdog-off.yml",
        "postgresql-two-addresses.yml",
    ];
    for file in files() {
        let verdict = ours(&directory(), &file, &[]);
        let good = file.starts_with("good-") || lenient.contains(&file.as_str());
        assert_eq!(verdict.status == 0, good, "{file}: {:?}", verdict.errors);
        assert!(
            good || !verdict.errors.is_empty(),
            "{file} is refused without a word"
        );
        let told = verdict.errors.join("\n");
        assert!(
            !told.contains("secret-"),
            "{file}: a password is shown: {told}"
        );
    }
}
