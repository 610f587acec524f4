//! Formats the log lines of the guardian (PostgreSQL's parent process) like the agent's. The
//! guardian outlives the agent, so it writes its lines itself. The agent sends the section `log`
//! when it connects and after each reload.

use super::FILE;
use super::format::Formatter;
use super::levels::Levels;
use super::record::Record;
use garden_config::LogConfig;
use garden_guardian::note::{Line, Printer};
use jiff::Timestamp;
use serde_json::{Map, Value, json};
use std::path::PathBuf;

/// The logger name of the guardian's log lines. In `log.loggers`, `patroni.guardian` names the same logger.
const LOGGER: &str = "garden_agent.guardian";

/// Encodes the log settings for the guardian. The guardian may be of another version, so a field must never change its
/// meaning.
pub fn settings(config: &LogConfig) -> Vec<u8> {
    let settings = json!({
        "json": config.json,
        "level": config.level,
        "format": config.format,
        "dateformat": config.dateformat,
        "static_fields": config.static_fields,
        "loggers": config.loggers,
        "dir": config.dir.as_ref().map(|dir| dir.to_string_lossy()),
    });
    settings.to_string().into_bytes()
}

/// Reads [`settings`]; what is missing has its default.
fn read(settings: &[u8]) -> LogConfig {
    let document: Map<String, Value> = serde_json::from_slice(settings).unwrap_or_default();
    let text = |key: &str| document.get(key)?.as_str().map(str::to_owned);
    let map = |key: &str| document.get(key)?.as_object().cloned();
    let usual = LogConfig::default();
    let loggers = map("loggers").unwrap_or_default().into_iter();
    let loggers = loggers.filter_map(|(name, level)| Some((name, level.as_str()?.to_owned())));
    LogConfig {
        json: document.get("json") == Some(&Value::Bool(true)),
        level: text("level").unwrap_or(usual.level),
        format: document.get("format").cloned().unwrap_or_default(),
        dateformat: text("dateformat"),
        static_fields: map("static_fields").unwrap_or_default(),
        loggers: loggers.collect(),
        dir: text("dir").map(PathBuf::from),
        ..LogConfig::default()
    }
}

/// The formatter for the guardian's log lines.
pub struct Lines {
    formatter: Formatter,
    levels: Levels,
    file: Option<PathBuf>,
}

impl Lines {
    /// Creates the formatter. Unusable settings are ignored here, because the agent reports them.
    pub fn new(config: &LogConfig) -> Self {
        Self {
            formatter: Formatter::new(config).0,
            levels: Levels::new(config),
            file: config.dir.as_ref().map(|dir| dir.join(FILE)),
        }
    }
}

impl Printer for Lines {
    fn configure(&mut self, settings: &[u8]) {
        *self = Self::new(&read(settings));
    }

    fn form(&self, line: &Line) -> Option<String> {
        let mut record = Record::new(u32::from(line.level), line.text.clone());
        record.name = LOGGER.to_owned();
        record.process = line.process;
        let at = i64::try_from(line.at).ok();
        let at = at.and_then(|at| Timestamp::from_microsecond(at).ok());
        record.time = at.unwrap_or(record.time);
        let wanted = record.level >= self.levels.threshold(LOGGER);
        wanted.then(|| self.formatter.format(&record))
    }

    fn file(&self) -> Option<PathBuf> {
        self.file.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(config: &LogConfig, level: u8) -> Option<String> {
        let mut lines = Lines::new(&LogConfig::default());
        lines.configure(&settings(config));
        let text = String::from("guardian: armed, epoch 7");
        lines.form(&Line {
            at: 1_000_000,
            level,
            process: 42,
            text,
        })
    }

    #[test]
    fn guardian_lines_use_the_agents_format_and_log_level() {
        let config = LogConfig {
            format: Value::from("%(levelname)s|%(name)s|%(process)d|%(created).1f|%(message)s"),
            ..LogConfig::default()
        };
        let line = "INFO|garden_agent.guardian|42|1.0|guardian: armed, epoch 7";
        assert_eq!(shown(&config, 20).as_deref(), Some(line));
        let json = LogConfig {
            json: true,
            format: json!([{"levelname": "severity"}, "message"]),
            static_fields: Map::from_iter([(String::from("app"), Value::from("db"))]),
            ..LogConfig::default()
        };
        let line = r#"{"severity": "WARNING", "message": "guardian: armed, epoch 7", "app": "db"}"#;
        assert_eq!(shown(&json, 30).as_deref(), Some(line));
        let quiet = LogConfig {
            loggers: [(String::from("patroni.guardian"), String::from("ERROR"))].into(),
            ..LogConfig::default()
        };
        assert_eq!(shown(&quiet, 30), None);
        assert!(shown(&quiet, 40).is_some());
    }

    /// An agent of another version may send such settings.
    #[test]
    fn invalid_settings_fall_back_to_the_defaults() {
        let usual = read(b"");
        assert_eq!((usual.level.as_str(), usual.json), ("INFO", false));
        assert_eq!(read(br#"{"level": 7, "dir": null, "new": []}"#), usual);
    }
}
