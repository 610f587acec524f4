//! `garden-agent` and `gardenctl` are one program, which looks at the name by which it was called.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

#[test]
fn the_program_looks_at_the_name_by_which_it_was_called() {
    let scratch = tempfile::tempdir().expect("a directory");
    let dir = scratch.path();
    let files = [
        env!("CARGO_BIN_EXE_garden-agent"),
        env!("CARGO_BIN_EXE_gardenctl"),
    ];
    for file in files {
        for (name, argument, expected) in [
            ("garden-agent", "--version", "garden-agent 0."),
            ("gardenctl", "version", "gardenctl version 0."),
            ("patroni", "--version", "patroni 5."),
            ("patronictl", "version", "patronictl version 5."),
        ] {
            let place = dir.join(name);
            symlink(file, &place).expect("give it a name");
            assert!(
                printed(&place, argument).starts_with(expected),
                "{file} as {name}"
            );
            std::fs::remove_file(&place).expect("remove the name");
        }
    }
}

fn printed(program: &Path, argument: &str) -> String {
    let output = Command::new(program).arg(argument).output();
    String::from_utf8(output.expect("it runs").stdout).expect("text")
}
