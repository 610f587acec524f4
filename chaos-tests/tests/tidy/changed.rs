//! Checks the table by which `./deploy/test --changed` selects tests.

use super::{files, none, read, root, shown};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The output of a script that runs in `dir` with the functions of `./deploy/test`.
fn bash(dir: &Path, script: &str) -> String {
    let sources =
        "for lib in common long-tests changed-tests; do source \"$0/deploy/lib/$lib.sh\"; done";
    let mut bash = Command::new("bash");
    bash.args(["-euo", "pipefail", "-c", &format!("{sources}\n{script}")]);
    // A hook of git sets variables that would lead to the project's own repository.
    bash.env_clear()
        .envs(std::env::vars().filter(|(name, _)| name == "PATH"));
    let output = bash.arg(root()).current_dir(dir).output().expect("bash");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{script}: {said}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn selected(path: &str) -> Vec<String> {
    let words = bash(&root(), &format!("select_changed <<<'{path}'"));
    words.lines().map(str::to_owned).collect()
}

/// The source files of a test program, or of one of its modules.
fn sources<'a>(all: &'a [PathBuf], program: &str, module: &str) -> Vec<&'a PathBuf> {
    let place = format!("/tests/{program}/{}", module.replace("::", "/"));
    let place = place.trim_end_matches('/');
    let is_inside = |path: &&PathBuf| {
        let path = shown(path);
        path.ends_with(&format!("{place}.rs")) || path.contains(&format!("{place}/"))
    };
    all.iter().filter(is_inside).collect()
}

/// Whether `--full` runs a test of this module.
fn has_tests(all: &[PathBuf], program: &str, module: &str) -> bool {
    let sources = sources(all, program, module);
    let has = |part: &str| sources.iter().any(|path| read(path).contains(part));
    let profiles = read(&root().join(".config/nextest.toml"));
    let mut named = profiles.split(['(', '|', ')']);
    let is_named = named.any(|name| format!("{module}::").starts_with(&format!("{name}::")));
    (has("#[test]") || has("#[tokio::test"))
        && (program != "clusters" || is_named || has("mod quick"))
}

#[test]
fn everything_that_the_table_names_exists() {
    let table = bash(&root(), r#"printf '%s\n' "${changed_table[@]}""#);
    let parts = bash(&root(), r#"echo "${long_parts[*]} ${!long_groups[*]}""#);
    let (all, manifests) = (files(&["rs"]), files(&["toml"]));
    let manifests = String::from_iter(manifests.iter().map(|path| read(path)));
    let mut missing = Vec::new();
    for row in table.lines() {
        let (patterns, words) = row.split_once(" | ").expect("two columns");
        let unmatched =
            format!("for path in {patterns}; do [ -e \"$path\" ] || echo \"$path\"; done");
        missing.extend(bash(&root(), &unmatched).lines().map(str::to_owned));
        for word in words.split(' ') {
            let exists = match word.split_once(':').unwrap_or((word, "")) {
                ("package", name) => manifests.contains(&format!("[package]\nname = \"{name}\"")),
                ("lint", name) => ["scripts", "alerts", "book"].contains(&name),
                ("long", name) => parts.split_whitespace().any(|part| part == name),
                ("programs", dir) => root().join(dir).join("Cargo.toml").exists(),
                ("own", program) => !sources(&all, program, "").is_empty(),
                (program, module) => has_tests(&all, program, module),
            };
            missing.extend((!exists).then(|| word.to_owned()));
        }
    }
    none(&missing, "update deploy/lib/changed-tests.sh");
}

#[test]
fn a_path_selects_its_own_tests_and_not_those_of_another_area() {
    for (path, wanted, other) in [
        (
            "agent/ctl/src/keys/edit.rs",
            "drivers:ctl_runs",
            "simulated",
        ),
        (
            "agent/src/postgres/jobs/clone.rs",
            "drivers:real_postgres::reinit",
            "simulated",
        ),
        ("proto/src/core/rules/decide.rs", "simulated", "drivers"),
        ("proto/src/core/rules/decide.rs", "long:guarantees", "lint:"),
        ("docs/README.md", "lint:book", "package:"),
        (
            "agent/tests/drivers/real_etcd/keeper.rs",
            "drivers:real_etcd::keeper",
            "clusters",
        ),
        // Fixtures and deleted files select the module around them.
        (
            "agent/tests/drivers/postgres_facts/node.rs",
            "drivers:postgres_facts",
            "clusters",
        ),
        ("agent/tests/drivers/pki.rs", "drivers", "drivers:"),
        (
            "chaos-tests/tests/clusters/backups/gone.rs",
            "clusters:backups",
            "long:clusters",
        ),
    ] {
        let words = selected(path);
        let is_narrow = !words
            .iter()
            .any(|it| it.starts_with(other) || it.starts_with("everything"));
        assert!(
            words.iter().any(|it| it == wanted) && is_narrow,
            "{path}: {words:?}"
        );
    }
}

#[test]
fn an_unknown_path_selects_everything() {
    for path in [
        "Cargo.lock",
        "proto/backup/Cargo.toml",
        "deploy/lib/isolate",
        "new folder/a.rs",
    ] {
        assert_eq!(selected(path), [format!("everything:{path}")]);
    }
}

#[test]
fn the_changes_are_the_own_commits_and_the_working_tree() {
    let script = r#"
        clone=$(mktemp -d) && trap 'rm -rf "$clone"' EXIT && cd "$clone"
        commit() { for file; do echo "$file" >"$file"; done; git add -A; git -c user.name=a -c user.email=a@b commit -qm a; }
        git init -qb main && commit same edited moved && git branch mine && commit theirs
        git checkout -q mine && git mv moved renamed && commit committed
        echo more >>edited && touch new
        changed_paths "$(changed_base)" | sort | xargs
        changed_paths "$(changed_base HEAD)" | sort | xargs
        (changed_base nowhere) || echo refused"#;
    let expected = "committed edited moved new renamed\nedited new\nrefused\n";
    assert_eq!(bash(&root(), script), expected);
}
