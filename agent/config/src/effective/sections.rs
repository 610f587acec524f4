//! The smaller sections: `log`, `watchdog`, `tags`, `bootstrap`.

use super::methods;
use super::read::Section;
use crate::dynamic;
use crate::error::ConfigError;
use crate::types::{BootstrapConfig, LogConfig, WatchdogConfig, WatchdogMode};
use crate::value::{parse_bool, parse_int, python_text, shell_words, truthy};
use proto::config::Tags;
use serde_json::{Map, Value};
use std::path::PathBuf;

const LEVELS: [&str; 8] = [
    "NOTSET", "DEBUG", "INFO", "WARN", "WARNING", "ERROR", "FATAL", "CRITICAL",
];

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            json: false,
            level: String::from("INFO"),
            format: Value::Null,
            dateformat: None,
            static_fields: Map::new(),
            max_queue_size: 1000,
            dir: None,
            mode: None,
            file_size: 25_000_000,
            file_num: 4,
            loggers: Default::default(),
            deduplicate_heartbeat_logs: false,
        }
    }
}

/// Reads the `log` section. An unknown level is an error, as in Patroni. Unlike in Patroni, a level may be in lower
/// case.
pub(super) fn log(section: &Section<'_>) -> Result<LogConfig, ConfigError> {
    let default = LogConfig::default();
    let level = section
        .text("level")?
        .map_or(default.level, |l| l.to_uppercase());
    if !is_level(&level) {
        return Err(section.wrong("level", "one of DEBUG, INFO, WARNING, ERROR, CRITICAL"));
    }
    let mut loggers = section.texts("loggers");
    for level in loggers.values_mut() {
        *level = level.to_uppercase();
        if !is_level(level) {
            return Err(section.wrong("loggers", "a level such as DEBUG or WARNING for each"));
        }
    }
    let dir = section.path("dir")?;
    if let Some(dir) = &dir
        && !dir.is_dir()
    {
        return Err(section.wrong("dir", "a directory that exists and is writable"));
    }
    let unsigned = |key: &str, default: u64| -> Result<u64, ConfigError> {
        let number = section.int(key)?.map_or(Ok(default), u64::try_from);
        number.map_err(|_| section.wrong(key, "zero or more"))
    };
    let size = |key: &str, default: usize| -> Result<usize, ConfigError> {
        Ok(usize::try_from(unsigned(key, default as u64)?).unwrap_or(default))
    };
    let mode = section.int("mode")?.map(|mode| {
        u32::try_from(mode).map_err(|_| section.wrong("mode", "an octal mode such as 0644"))
    });
    Ok(LogConfig {
        json: section
            .text("type")?
            .is_some_and(|t| t.eq_ignore_ascii_case("json")),
        level,
        format: section.get("format").cloned().unwrap_or(Value::Null),
        dateformat: match section.get("dateformat") {
            Some(Value::String(text)) if !text.is_empty() => Some(text.clone()),
            Some(Value::String(_)) | None => None,
            Some(_) => {
                section.unusable("dateformat", "a strftime format", "using the default");
                None
            }
        },
        static_fields: match section.get("static_fields") {
            Some(Value::Object(map)) => map.clone(),
            _ => Map::new(),
        },
        // Zero means unlimited in Patroni. Here the queue is always bounded, and holds at least one record.
        max_queue_size: size("max_queue_size", default.max_queue_size)?.max(1),
        dir,
        mode: mode.transpose()?,
        file_size: unsigned("file_size", default.file_size)?,
        file_num: size("file_num", default.file_num)?,
        loggers,
        deduplicate_heartbeat_logs: section.flag("deduplicate_heartbeat_logs"),
    })
}

fn is_level(text: &str) -> bool {
    LEVELS.contains(&text) || (!text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()))
}

/// Reads the `watchdog` section; the default mode is automatic. An unknown mode is an error, so that a typo does not
/// disable the watchdog.
pub(super) fn watchdog(section: &Section<'_>) -> Result<WatchdogConfig, ConfigError> {
    let mode = section
        .get("mode")
        .map(|mode| python_text(mode).to_lowercase());
    let mode = match mode.as_deref() {
        // `on` and `off` are booleans in YAML 1.1.
        None | Some("auto" | "automatic" | "true") => WatchdogMode::Automatic,
        Some("require" | "required") => WatchdogMode::Required,
        Some("off" | "disable" | "disabled" | "false") => WatchdogMode::Off,
        Some(_) => return Err(section.wrong("mode", "off, automatic or required")),
    };
    let safety_margin = match section.get("safety_margin") {
        None => 5,
        Some(value) => parse_int(value, None)
            .filter(|n| *n >= -1)
            .unwrap_or_else(|| {
                section.unusable("safety_margin", "a whole number of at least -1", "using 5");
                5
            }),
    };
    Ok(WatchdogConfig {
        mode,
        device: section
            .path("device")?
            .unwrap_or_else(|| PathBuf::from("/dev/watchdog")),
        driver: section
            .text("driver")?
            .unwrap_or_else(|| String::from("default")),
        safety_margin,
    })
}

/// Reads the `tags` section unchanged, and warns of conflicting or misleading values.
pub(super) fn tags(section: &Section<'_>) -> Tags {
    for note in tag_conflicts(&section.map) {
        section.notes.push(note);
    }
    for flag in ["nofailover", "nosync", "noloadbalance", "clonefrom"] {
        // Patroni treats every non-empty string as true, so the other members read this tag as true.
        if let Some(Value::String(text)) = section.get(flag)
            && parse_bool(&Value::from(text.as_str())) == Some(false)
        {
            section.notes.push(format!(
                "{}: tags.{flag} is the text \"{text}\", which counts as true, as in Patroni: write {text} without quotes",
                section.origin(flag)
            ));
        }
    }
    Tags(section.map.clone())
}

/// Warnings about boolean tags that contradict their priority tag; the boolean wins.
pub(crate) fn tag_conflicts(tags: &Map<String, Value>) -> Vec<String> {
    let pairs = [
        ("nofailover", "failover_priority"),
        ("nosync", "sync_priority"),
    ];
    let conflict = |(flag, priority): &(&str, &str)| {
        let (off, number) = (tags.get(*flag)?, tags.get(*priority)?);
        if off.is_null() || number.is_null() {
            return None;
        }
        let positive = parse_int(number, None).unwrap_or(1) > 0;
        (truthy(off) == positive).then(|| {
            let (off, number) = (python_text(off), python_text(number));
            format!(
                "Conflicting configuration between {flag}: {off} and {priority}: {number}. \
                 Defaulting to {flag}: {off}"
            )
        })
    };
    pairs.iter().filter_map(conflict).collect()
}

/// Reads the `bootstrap` section. Its problems are stored and not returned as errors, because they matter only when a
/// cluster is initialized.
pub(super) fn bootstrap(
    local: &Map<String, Value>,
    section: &Section<'_>,
) -> Result<Option<BootstrapConfig>, ConfigError> {
    if !local.get("bootstrap").is_some_and(truthy) {
        return Ok(None);
    }
    if section.get("users").is_some() {
        section.notes.push(format!(
            "{}: bootstrap.users is not supported any more: create users in post_bootstrap",
            section.origin("users")
        ));
    }
    let (initdb, mut problems) =
        methods::options("initdb", section.get("initdb"), &methods::INITDB);
    let key = if section.get("post_bootstrap").is_some() {
        "post_bootstrap"
    } else {
        "post_init"
    };
    let post_bootstrap = match section.text(key)? {
        None => None,
        Some(text) => {
            let words = shell_words(&text);
            if words.is_none() {
                problems.push(format!(
                    "bootstrap.{key}: expected a command: a quote is not closed"
                ));
            }
            words.filter(|words| !words.is_empty())
        }
    };
    let pg_hba = section.lines("pg_hba").unwrap_or_else(|error| {
        problems.push(error.line());
        None
    });
    Ok(Some(BootstrapConfig {
        dcs: bootstrap_dcs(section)?,
        method: methods::bootstrap_method(section, &mut problems)?,
        initdb,
        pg_hba: pg_hba.unwrap_or_default(),
        post_bootstrap,
        problems,
    }))
}

/// `bootstrap.dcs`, with a message for each value that is changed or left out.
fn bootstrap_dcs(section: &Section<'_>) -> Result<Map<String, Value>, ConfigError> {
    let dcs = section.sub("dcs")?;
    let (usable, problems) = dynamic::initial(&dcs.map);
    for problem in problems {
        let origin = dcs.origin(&problem.key);
        section
            .notes
            .push(format!("{origin}: bootstrap.dcs.{problem}; leaving it out"));
    }
    let (clamped, notes) = dynamic::clamp(usable);
    for note in notes {
        section.notes.push(note);
    }
    Ok(clamped)
}
