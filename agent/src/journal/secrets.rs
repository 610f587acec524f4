//! Keeps the secrets of the dynamic configuration out of the journal's files, which users send with a report.
//!
//! The rules never act on free text: they only test whether it is there, or copy it. So an entry with hidden text
//! replays to the same decision, with the same text hidden.

use super::MODE;
use garden_client::durable::{self, Access};
use garden_config::hidden::{HIDDEN, hide};
use serde_json::{Map, Value};
use std::io;
use std::path::Path;

/// How a line ends if its secrets are hidden. Versions up to 0.5.0 wrote lines without it.
const MARK: &str = r#","hidden":true}"#;

/// An entry as a line of the file.
pub(super) fn line(mut entry: Value) -> String {
    hide_in(&mut entry);
    if let Some(fields) = entry.as_object_mut() {
        fields.insert("hidden".into(), true.into());
    }
    format!("{entry}\n")
}

/// Hides each copy of the configuration in an entry or a part of it, wherever the rules keep one.
pub(super) fn hide_in(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(hide_in),
        Value::Object(fields) => hide_in_fields(fields),
        _ => {}
    }
}

fn hide_in_fields(fields: &mut Map<String, Value>) {
    let writes_config = fields.get("key").is_some_and(|key| *key == "Config");
    for (name, value) in fields {
        match (name.as_str(), value) {
            ("dynamic" | "document", Value::Object(document)) => *document = hide(document),
            ("value", Value::String(text)) if writes_config => {
                let document = serde_json::from_str(text).unwrap_or_default();
                *text = Value::Object(hide(&document)).to_string();
            }
            ("restore_command" | "archive_cleanup_command", Value::String(text)) => {
                *text = String::from(HIDDEN);
            }
            // These messages quote the values that they refuse.
            ("notes", Value::Array(notes)) => notes.fill(HIDDEN.into()),
            (_, other) => hide_in(other),
        }
    }
}

/// Hides the secrets in a file of an earlier version. A line that a crash has cut short is dropped.
pub(super) fn hide_in_file(path: &Path) -> io::Result<()> {
    let bytes = match std::fs::read(path) {
        Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read?,
    };
    let text = String::from_utf8_lossy(&bytes);
    if text.lines().all(|line| line.ends_with(MARK)) {
        return Ok(());
    }
    let entries = text
        .lines()
        .filter_map(|old| serde_json::from_str(old).ok());
    let text: String = entries.map(line).collect();
    let new = path.with_extension("new");
    durable::write(path, &new, text.as_bytes(), Access::mode(MODE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::config::ClusterConfig;
    use proto::dcs::{ConfigRecord, Key, Op};
    use proto::ids::Revision;
    use serde_json::json;

    #[test]
    fn every_form_of_the_configuration_is_hidden() {
        let document = json!({"ttl": 47, "standby_cluster": {"restore_command": "get s3cr3t"}});
        let text = document.to_string();
        for part in [
            json!(Op::put(Key::Config, text.as_str())),
            json!(ConfigRecord::parse(&text, Revision(1))),
            json!(ClusterConfig::parse(
                document.as_object().expect("a mapping")
            )),
        ] {
            assert!(part.to_string().contains("s3cr3t"), "{part}");
            let line = line(json!({"part": part}));
            assert!(!line.contains("s3cr3t") && line.contains("47"), "{line}");
            assert!(line.trim_end().ends_with(MARK), "{line}");
        }
    }
}
