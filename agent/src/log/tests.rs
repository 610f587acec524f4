use super::*;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};

/// Runs `log` with this logging configuration, and returns the text that was written.
fn written(config: LogConfig, log: impl FnOnce(&TelemetryGuard, &Path)) -> String {
    let scratch = tempfile::tempdir().expect("a directory");
    let dir = scratch.path();
    let config = LogConfig {
        dir: Some(dir.to_owned()),
        ..config
    };
    let (subscriber, guard, _) = build(&config).expect("built");
    tracing::subscriber::with_default(subscriber, || log(&guard, dir));
    guard.shutdown().expect("written");
    fs::read_to_string(dir.join("patroni.log")).expect("log")
}

#[test]
fn the_default_line_is_patronis() {
    let text = written(LogConfig::default(), |_, _| {
        tracing::info!("no action. I am (a), the leader with the lock");
        tracing::error!(critical = true, "Can't start");
        tracing::warn!(lsn = %"0/3", reason = "two words", count = 2, "moved");
        tracing::debug!("hidden");
    });
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 3, "{text}");
    // Scripts expect the level at column 25.
    let tails: Vec<&str> = lines.iter().filter_map(|l| l.get(24..)).collect();
    assert_eq!(
        tails,
        [
            "INFO: no action. I am (a), the leader with the lock",
            "CRITICAL: Can't start",
            "WARNING: moved lsn=0/3 reason=\"two words\" count=2",
        ]
    );
    let stamp = lines.first().and_then(|l| l.get(..23)).expect("stamp");
    assert!(
        jiff::civil::DateTime::strptime("%Y-%m-%d %H:%M:%S", &stamp[..19]).is_ok(),
        "{stamp}"
    );
    assert!(stamp.as_bytes().get(19) == Some(&b','), "{stamp}");
}

#[test]
fn custom_formats_have_pythons_attributes() {
    let config = LogConfig {
        format: json!(
            "%(levelname)-8s|%(name)s|%(lineno)05d|%(module)s|%(process)d|100%%|%(message).5s"
        ),
        ..LogConfig::default()
    };
    let text = written(config, |_, _| tracing::info!("sentence"));
    let parts: Vec<&str> = text.trim_end().split('|').collect();
    assert_eq!(parts.first(), Some(&"INFO    "));
    assert_eq!(parts.get(1), Some(&"garden_agent.telemetry.tests"));
    assert!(
        parts
            .get(2)
            .is_some_and(|line| line.len() == 5 && line.starts_with('0'))
    );
    assert_eq!(parts.get(3), Some(&"tests"));
    assert_eq!(parts.get(4), Some(&std::process::id().to_string().as_str()));
    assert_eq!(parts.get(5..), Some(["100%", "sente"].as_slice()));
}

#[test]
fn an_invalid_format_gives_one_warning() {
    for format in [
        json!("%(nonsense)s"),
        json!("%d"),
        json!("%(message)"),
        json!(["message"]),
    ] {
        let config = LogConfig {
            format: format.clone(),
            ..LogConfig::default()
        };
        let (_, notes) = Formatter::new(&config);
        assert_eq!(notes.len(), 1, "{format}");
    }
}

#[test]
fn json_lines_have_the_chosen_and_the_static_fields() {
    let config = LogConfig {
        json: true,
        format: json!(["message", {"levelname": "level"}]),
        static_fields: json!({"app": "x"}).as_object().cloned().unwrap_or_default(),
        ..LogConfig::default()
    };
    let text = written(config, |_, _| tracing::info!(lsn = 3, "a \"b\""));
    let line: Value = serde_json::from_str(text.trim_end()).expect("json");
    assert_eq!(
        line,
        json!({"message": "a \"b\"", "level": "INFO", "lsn": "3", "app": "x"})
    );
    // People search these lines as text.
    assert!(text.contains(r#""level": "INFO", "lsn": "3""#), "{text}");
}

#[test]
fn levels_per_module_and_reload() {
    let mut config = LogConfig {
        level: String::from("WARNING"),
        ..LogConfig::default()
    };
    config.format = json!("%(message)s");
    config
        .loggers
        .insert(String::from("patroni.telemetry"), String::from("DEBUG"));
    let text = written(config.clone(), |guard, dir| {
        tracing::debug!("own module");
        tracing::info!(target: "garden_agent::member", "elsewhere");
        tracing::warn!(target: "hyper::proto", "library");
        let changed = LogConfig {
            level: String::from("CRITICAL"),
            dir: Some(dir.to_owned()),
            ..LogConfig::default()
        };
        guard.reload(&changed).expect("reloaded");
        tracing::error!("no longer");
        tracing::error!(critical = true, "still");
    });
    let tails: Vec<&str> = text
        .lines()
        .map(|l| l.rsplit(": ").next().unwrap_or(l))
        .collect();
    assert_eq!(tails, ["own module", "library", "still"], "{text}");
}

#[test]
fn a_moved_module_is_configured_and_shown_by_its_released_name() {
    let config = LogConfig {
        format: json!("%(name)s"),
        loggers: [(String::from("garden_agent::etcd"), String::from("DEBUG"))].into(),
        ..LogConfig::default()
    };
    let text = written(config, |_, _| {
        tracing::debug!(target: "garden_agent::lease::watch", "shown");
        tracing::debug!(target: "garden_agent::lease::peers", "hidden");
    });
    assert_eq!(text, "garden_agent.etcd.watch\n");
}

#[test]
fn events_inside_a_job_name_the_job_once_at_every_log_level() {
    for level in ["ERROR", "WARNING", "INFO", "DEBUG"] {
        let config = LogConfig {
            level: String::from(level),
            format: json!("%(message)s"),
            ..LogConfig::default()
        };
        let text = written(config, |_, _| {
            tracing::info_span!("job", job = "rewind").in_scope(|| {
                tracing::error!(code = 1, "failed");
                tracing::error!(job = 7, "own field");
                tracing::info_span!("job", job = "start").in_scope(|| tracing::error!("nested"));
            });
            tracing::error!("outside");
        });
        let expected = "failed code=1 job=rewind\nown field job=7\nnested job=start\noutside\n";
        assert_eq!(text, expected, "{level}");
    }
}

#[test]
fn uneventful_heartbeats_are_one_line() {
    let config = LogConfig {
        format: json!("%(message)s"),
        deduplicate_heartbeat_logs: true,
        ..LogConfig::default()
    };
    let text = written(config, |_, _| {
        for message in [
            "no action. I am a. Do something",
            "no action. I am a",
            "no action. I am a. Do something",
            "promoted self",
            "no action. I am a",
            "no action. I am a, but not streaming",
        ] {
            tracing::info!("Lock owner: a; I am a");
            tracing::info!("{message}");
        }
        tracing::info!("Lock owner: a; I am a");
    });
    assert_eq!(
        text.lines().collect::<Vec<_>>(),
        [
            "no action. I am a. Do something",
            "Lock owner: a; I am a",
            "promoted self",
            "no action. I am a",
            "no action. I am a, but not streaming",
            "Lock owner: a; I am a",
        ]
    );
}

#[test]
fn identical_errors_are_rate_limited() {
    let config = LogConfig {
        format: json!("%(message)s"),
        ..LogConfig::default()
    };
    let text = written(config, |_, _| {
        for _ in 0..300 {
            tracing::error!("the disk is gone");
            tracing::info!("a phase");
        }
    });
    let count = |line: &str| text.lines().filter(|l| l.starts_with(line)).count();
    assert!((1..50).contains(&count("the disk is gone")), "{text}");
    assert_eq!(count("a phase"), 300);
}

#[test]
fn files_rotate_before_they_pass_their_size() {
    let scratch = tempfile::tempdir().expect("a directory");
    let dir = scratch.path();
    let config = LogConfig {
        dir: Some(dir.to_owned()),
        file_size: 30,
        file_num: 2,
        mode: Some(0o640),
        format: json!("%(message)s"),
        ..LogConfig::default()
    };
    let (subscriber, guard, _) = build(&config).expect("built");
    tracing::subscriber::with_default(subscriber, || {
        for n in 0..8 {
            tracing::info!("line number {n}");
        }
    });
    guard.shutdown().expect("written");
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap_or_default();
    assert_eq!(read("patroni.log"), "line number 6\nline number 7\n");
    assert_eq!(read("patroni.log.1"), "line number 4\nline number 5\n");
    assert_eq!(read("patroni.log.2"), "line number 2\nline number 3\n");
    assert!(!dir.join("patroni.log.3").exists());
    let mode = fs::metadata(dir.join("patroni.log")).map(|m| {
        use std::os::unix::fs::PermissionsExt as _;
        m.permissions().mode() & 0o777
    });
    assert_eq!(mode.ok(), Some(0o640));
}

/// logrotate with `copytruncate` empties the file that we have open.
#[test]
fn a_truncated_log_file_is_rotated_by_its_new_size() {
    let scratch = tempfile::tempdir().expect("a directory");
    let dir = scratch.path();
    let config = LogConfig {
        dir: Some(dir.to_owned()),
        file_size: 30,
        file_num: 2,
        format: json!("%(message)s"),
        ..LogConfig::default()
    };
    let path = dir.join("patroni.log");
    let mut file = RotatingFile::open(path.clone(), &config).expect("opened");
    file.write("line number 0").expect("written");
    file.write("line number 1").expect("written");
    fs::write(&path, "").expect("emptied");
    file.write("line number 2").expect("written");
    assert_eq!(fs::read_to_string(&path).expect("read"), "line number 2\n");
    assert!(!dir.join("patroni.log.1").exists());
}

#[test]
fn a_full_queue_drops_counts_and_never_waits() {
    let queue = Queue::new(3);
    for n in 0..10 {
        queue.push(Record::new(levels::INFO, format!("{n}")));
    }
    let messages = |items: Vec<queue::Item>| -> Vec<String> {
        items
            .into_iter()
            .filter_map(|item| match item {
                queue::Item::Record(record) => Some(record.message),
                queue::Item::Reconfigure(_) => None,
            })
            .collect()
    };
    assert_eq!(messages(queue.take()), ["0", "1", "2"]);
    queue.push(Record::new(levels::INFO, String::from("next")));
    assert_eq!(
        messages(queue.take()),
        ["QueueHandler has lost 7 log records", "next"]
    );
}

#[test]
fn an_unusable_directory_is_an_error() {
    let config = LogConfig {
        dir: Some(PathBuf::from("/nonexistent/x")),
        ..LogConfig::default()
    };
    let error = settings(&config).err().map(|e| e.to_string());
    assert_eq!(
        error.as_deref(),
        Some("log.dir: open /nonexistent/x/patroni.log")
    );
}

#[test]
fn a_value_adds_no_line_and_no_control_character() {
    let value = "1\n2026-01-01 00:00:00,000 INFO: forged\r\x1b[8m";
    let log = |_: &TelemetryGuard, _: &Path| {
        tracing::info!("changed to {value}");
        tracing::warn!(%value, "invalid");
    };
    let shown = r"1\n2026-01-01 00:00:00,000 INFO: forged\r\x1b[8m";
    let text = written(LogConfig::default(), log);
    let escaped = Vec::from_iter(text.lines().map(|line| line.ends_with(shown)));
    assert_eq!(escaped, [true, true], "{text:?}");

    let line = garden_guardian::note::Line {
        at: 0,
        level: 20,
        process: 1,
        text: value.to_owned(),
    };
    let guardian = super::guardian::Lines::new(&LogConfig::default());
    let formed = garden_guardian::note::Printer::form(&guardian, &line).expect("a line");
    assert!(formed.ends_with(shown), "{formed:?}");

    let json = LogConfig {
        json: true,
        ..LogConfig::default()
    };
    let text = written(json, log);
    let first: Value = serde_json::from_str(text.lines().next().expect("a line")).expect("JSON");
    assert_eq!(first["message"], format!("changed to {value}"));
}
