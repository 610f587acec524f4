//! `--validate-config` prints the same lines as the released Patroni, for good and for broken files (`validate/*.yml`;
//! the first line of each says what it shows). [`DIFFERENCES`] lists the intended differences with their reasons. A
//! test also fails if one of them does not exist any more.

use crate::validate::{TRACEBACK, Verdict, directory, files, ours, run};
use garden_config::{hidden, yaml};
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;

/// The differences for one file.
struct Difference {
    file: &'static str,
    /// Lines that only Patroni prints.
    theirs: &'static [&'static str],
    /// Lines that only our program prints.
    ours: &'static [&'static str],
    /// We refuse a file that Patroni accepts.
    stricter: bool,
    why: &'static str,
}

const DIFFERENCES: &[Difference] = &[
    Difference {
        file: "ctl-values.yml",
        theirs: &["ctl.keyfile_password 1 is not a string"],
        ours: &["ctl.keyfile_password *** is not a string"],
        stricter: false,
        why: "a password of the wrong type is still a password",
    },
    Difference {
        file: "postgresql-values.yml",
        theirs: &["postgresql.authentication.replication.password 5 is not a string"],
        ours: &["postgresql.authentication.replication.password *** is not a string"],
        stricter: false,
        why: "a password of the wrong type is still a password",
    },
    Difference {
        file: "good-unknown-keys.yml",
        theirs: &[],
        ours: &[
            "warning: good-unknown-keys.yml: unknown key whatever is ignored",
            "warning: good-unknown-keys.yml: unknown key postgresql.not_a_key is ignored",
        ],
        stricter: false,
        why: "a key that means nothing is told; the status stays 0",
    },
    Difference {
        file: "good-parameter-adjusted.yml",
        theirs: &[],
        ours: &[
            "warning: postgresql parameter max_wal_senders=0 failed validation, defaulting to 10",
        ],
        stricter: false,
        why: "a value that is replaced is told before the start, too",
    },
    Difference {
        file: "log-dir-missing.yml",
        theirs: &[],
        ours: &["log-dir-missing.yml: log.dir: expected a directory that exists and is writable"],
        stricter: true,
        why: "what would fail at the start is told by the check",
    },
    Difference {
        file: "other-store.yml",
        theirs: &[
            "consul.host 127.0.0.1:8500 didn't pass validation: 127.0.0.1:8500 is not reachable",
        ],
        ours: &[
            "other-store.yml: section consul: Patroni would use it instead of etcd3; remove it",
        ],
        stricter: false,
        why: "only etcd is supported, so another store is not looked at but refused",
    },
    Difference {
        file: "not-a-mapping.yml",
        theirs: &[
            "not-a-mapping.yml does not contain a dict",
            "invalid config file not-a-mapping.yml",
        ],
        ours: &["not-a-mapping.yml does not contain a mapping: invalid config file"],
        stricter: false,
        why: "the same in one line",
    },
    Difference {
        file: "not-yaml.yml",
        theirs: &[TRACEBACK],
        ours: &[
            "not-yaml.yml: line 3, column 5: did not find expected ',' or ']' while parsing a flow sequence",
        ],
        stricter: false,
        why: "file, place and problem instead of a traceback",
    },
    Difference {
        file: "postgresql-bin-name-number.yml",
        theirs: &[TRACEBACK],
        ours: &["postgresql.bin_name.postgres 5 is not a string"],
        stricter: false,
        why: "a message instead of a traceback",
    },
];

/// What our program must print: Patroni's lines, with the known differences applied.
fn expected(theirs: &Verdict, known: Option<&Difference>) -> Result<Verdict, String> {
    let Some(known) = known else {
        return Ok(Verdict {
            errors: theirs.errors.clone(),
            printed: theirs.printed.clone(),
            ..*theirs
        });
    };
    let mut errors = theirs.errors.clone();
    let at = match known.theirs.first() {
        None => errors.len(),
        Some(first) => errors
            .iter()
            .position(|line| line == first)
            .ok_or_else(|| format!("Patroni does not say any more: {first}"))?,
    };
    let end = at + known.theirs.len();
    if errors
        .get(at..end)
        .is_none_or(|lines| lines != known.theirs)
    {
        return Err(format!("Patroni does not say any more: {:?}", known.theirs));
    }
    errors.splice(at..end, known.ours.iter().map(|line| (*line).to_owned()));
    let status = if known.stricter { 1 } else { theirs.status };
    Ok(Verdict {
        status,
        errors,
        printed: theirs.printed.clone(),
    })
}

#[test]
fn messages_and_exit_status_are_equal_to_those_of_patroni() {
    let patroni = PathBuf::from(super::released("GARDEN_PATRONI"));
    let known: BTreeMap<&str, &Difference> = DIFFERENCES.iter().map(|d| (d.file, d)).collect();
    let mut wrong = Vec::new();
    let mut same = 0;
    for file in files() {
        let theirs = run(&patroni, &directory(), &file, &[]);
        let ours = ours(&directory(), &file, &[]);
        match expected(&theirs, known.get(file.as_str()).copied()) {
            Ok(expected) if expected == ours => same += usize::from(theirs == ours),
            Ok(expected) => wrong.push(format!(
                "{file}:\n  expected {expected:?}\n  ours     {ours:?}"
            )),
            Err(gone) => wrong.push(format!("{file}: {gone}")),
        }
    }
    println!(
        "{same} files with the same lines and status; {} with differences:",
        known.len()
    );
    for difference in DIFFERENCES {
        println!("  {:<32} {}", difference.file, difference.why);
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn ignore_listen_port_and_print_work_as_in_patroni() {
    let patroni = PathBuf::from(super::released("GARDEN_PATRONI"));
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = taken.local_addr().expect("its address").port();
    let text = std::fs::read_to_string(directory().join("good-full.yml")).expect("a good file");
    let scratch = tempfile::tempdir().expect("a directory");
    let dir = scratch.path();
    std::fs::write(dir.join("a.yml"), text.replace("31998", &port.to_string())).expect("write");
    for switches in [
        &[][..],
        &["-i"],
        &["-i", "-p"],
        &["--ignore-listen-port", "--print"],
    ] {
        let mut theirs = run(&patroni, dir, "a.yml", switches);
        // Patroni prints secrets; we hide them.
        if let Ok(serde_json::Value::Object(document)) = yaml::from_str(&theirs.printed) {
            theirs.printed = yaml::to_string(&hidden::hide(&document).into());
        }
        assert_eq!(ours(dir, "a.yml", switches), theirs, "{switches:?}");
    }
}
