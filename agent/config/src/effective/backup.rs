//! Reads `garden.backup`, key by key: a variable wins over the file, and the file over the dynamic configuration.

use super::read::Section;
use crate::backup::{Backup, Location, S3, SecretSource, Syntax};
use crate::env::GardenVariables;
use crate::secret::Secret;
use crate::value::{parse_bool, python_text, truthy};
use crate::{dynamic, keys, known, yaml};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::str::FromStr;

/// The options that `options` may not set, because the agent depends on its own values.
#[rustfmt::skip]
const RESERVED: &[&str] = &[
    "stanza", "config", "repo1-path", "repo1-type", "repo1-s3-bucket", "repo1-cipher", "repo2", "repo3", "repo4", "pg1",
    "lock-path", "log-level-console", "log-level-stderr", "archive-push-queue-max", "backup-standby", "recovery-option",
];

const DROPPED: &str = "the dynamic configuration has a passphrase, which is not used there, so backups would not be \
    encrypted. Remove it, and set garden.backup.passphrase in each member's own file";

/// The valid values by their path below `garden.backup`, and the mistakes.
#[derive(Default)]
struct Given {
    values: BTreeMap<&'static str, Value>,
    problems: Vec<String>,
    /// One of the mistakes hides a repository.
    hides_repository: bool,
}

pub(super) fn build(
    top: &Section<'_>,
    shared: &Map<String, Value>,
    variables: &GardenVariables,
    scope: &str,
) -> Backup {
    let mut given = Given::read(top, shared, variables);
    let usual = Backup::default();
    let path = |text: String| top.origins.resolve(&text);
    let mut backup = Backup {
        repository: given.parsed("repository"),
        is_wanted: given.hides_repository || given.values.contains_key("repository"),
        stanza: given.text("stanza").unwrap_or_else(|| scope.to_owned()),
        full: given.parsed("full").unwrap_or(usual.full),
        incremental: given.parsed("incremental").unwrap_or(usual.incremental),
        verify: given.parsed("verify").unwrap_or(usual.verify),
        keep: given.parsed("keep"),
        wal_limit: given
            .text("wal_limit")
            .and_then(|size| Syntax::bytes(&size)),
        check: given.values.get("check").and_then(parse_bool) != Some(false),
        s3: S3 {
            endpoint: given.text("s3.endpoint"),
            region: given.text("s3.region"),
            uri_style: given.text("s3.uri_style").map(|style| style.to_lowercase()),
            ca_file: given.text("s3.ca_file").map(path),
            key: given.secret(top, "s3.key"),
            secret: given.secret(top, "s3.secret"),
        },
        passphrase: given.secret(top, "passphrase"),
        options: given.options(),
        ..usual
    };
    let problem = given.problems.into_iter().next().or_else(|| left_out(top));
    let is_dropped = backup.passphrase.is_none()
        && dynamic::at(shared, &dynamic::PASSPHRASE).is_some_and(truthy);
    let problem = problem.or_else(|| is_dropped.then(|| DROPPED.into()));
    backup.problem = problem.or_else(|| incomplete(&backup));
    if let Some(problem) = &backup.problem {
        top.notes.push(problem);
    }
    backup
}

/// A mistake in `bootstrap.dcs`, which never reaches the dynamic configuration.
fn left_out(top: &Section<'_>) -> Option<String> {
    let dcs = dynamic::at(&top.map, &["bootstrap", "dcs"])?.as_object()?;
    let mut problems = dynamic::initial(dcs).1.into_iter();
    let problem = problems
        .find(|it| it.key.contains("garden.backup") || it.expected.contains("garden.backup"))?;
    Some(format!("bootstrap.dcs.{problem}"))
}

fn incomplete(backup: &Backup) -> Option<String> {
    let location = backup.repository.as_ref()?;
    if !Syntax::Stanza.accepts(&backup.stanza) {
        let expected = Syntax::Stanza.expected();
        return Some(format!(
            "garden.backup.stanza is not set, and scope cannot serve: expected {expected}"
        ));
    }
    let mut options = backup.options.iter();
    let has_login = (backup.s3.key.is_some() && backup.s3.secret.is_some())
        || options.any(|(name, _)| name == "repo1-s3-key-type");
    (matches!(location, Location::S3 { .. }) && !has_login).then(|| {
        format!("{location} needs garden.backup.s3.key and garden.backup.s3.secret in each member's own file")
    })
}

impl Given {
    /// Notes the misspelt keys and malformed sections of the member's file.
    fn check_names(&mut self, top: &Section<'_>) {
        let garden = top.map.get("garden").and_then(Value::as_object);
        for (name, value) in garden.into_iter().flatten() {
            if name != "backup" && known::nearest(name, &["backup"]).is_some() {
                let origin = top.origins.of("garden");
                let problem = format!("{origin}: unknown key garden.{name}; did you mean backup?");
                self.problems.push(problem);
                self.hides_repository |= value.get("repository").is_some();
            }
        }
        for section in ["garden.backup", "garden.backup.s3"] {
            let known = keys::of(section);
            let origin = top.origins.of(section);
            match dynamic::at(&top.map, &Vec::from_iter(section.split('.'))) {
                None | Some(Value::Null) => {}
                Some(Value::Object(map)) => {
                    for name in map.keys().filter(|name| !known.contains(&name.as_str())) {
                        let hint = known::nearest(name, &known);
                        self.hides_repository |=
                            name.starts_with("repo") || hint == Some("repository");
                        let hint = hint.map(|meant| format!("; did you mean {meant}?"));
                        let hint = hint.unwrap_or_default();
                        let problem = format!("{origin}: unknown key {section}.{name}{hint}");
                        self.problems.push(problem);
                    }
                }
                Some(value) => {
                    let problem = format!("{origin}: {section}: expected a mapping");
                    self.problems.push(problem);
                    self.hides_repository |= truthy(value);
                }
            }
        }
    }

    fn read(top: &Section<'_>, shared: &Map<String, Value>, variables: &GardenVariables) -> Self {
        let mut given = Self::default();
        given.check_names(top);
        for key in keys::BACKUP
            .iter()
            .chain(keys::BACKUP_LOCAL)
            .filter(|key| key.path != "s3")
        {
            let dotted = format!("garden.backup.{}", key.path);
            let path = Vec::from_iter(dotted.split('.'));
            let variable = dotted.replace('.', "_").to_uppercase();
            let from_variable = variables.get(&variable).map(|text| match key.path {
                "options" => yaml::from_str(text.reveal()).unwrap_or(Value::Bool(false)),
                _ => Value::from(text.reveal()),
            });
            let layers = [
                (variable, from_variable),
                (
                    top.origins.of(&dotted),
                    dynamic::at(&top.map, &path).cloned(),
                ),
                (
                    "dynamic configuration".into(),
                    dynamic::at(shared, &path)
                        .filter(|_| path != dynamic::PASSPHRASE)
                        .cloned(),
                ),
            ];
            let is_set = |value: &Value| !value.is_null() && *value != "";
            let mut layers = layers.into_iter();
            match layers.find_map(|(origin, value)| Some((origin, value.filter(is_set)?))) {
                None => {}
                Some((_, value)) if key.form.takes(&value) => {
                    given.values.insert(key.path, value);
                }
                Some((origin, value)) => {
                    let is_shared = dynamic::at(shared, &path).is_some_and(truthy);
                    given.hides_repository |=
                        key.path == "repository" && (truthy(&value) || is_shared);
                    let problem = format!("{origin}: {dotted}: expected {}", key.form.expected());
                    given.problems.push(problem);
                }
            }
        }
        given
    }

    fn text(&self, key: &str) -> Option<String> {
        Syntax::text(self.values.get(key)?)
    }

    fn parsed<T: FromStr>(&self, key: &str) -> Option<T> {
        self.text(key)?.parse().ok()
    }

    fn secret(&mut self, top: &Section<'_>, key: &str) -> Option<SecretSource> {
        let file = self.text(&format!("{key}_file"));
        let mistake = match (self.values.get(key), file) {
            (None, file) => return Some(SecretSource::File(top.origins.resolve(&file?))),
            (Some(Value::String(text)), None) => {
                return Some(SecretSource::Text(Secret::new(text)));
            }
            (Some(_), Some(_)) => "is set together with its file: remove one of them",
            // YAML reads 0123 as 83, and the operator would keep a passphrase that opens nothing.
            (Some(_), None) => "is not a string: put it in quotes",
        };
        self.problems.push(format!("garden.backup.{key} {mistake}"));
        None
    }

    fn options(&mut self) -> Vec<(String, Secret)> {
        let mut options = Vec::new();
        let section = self.values.get("options").and_then(Value::as_object);
        for (name, value) in section.into_iter().flatten() {
            let values = match value {
                Value::Array(items) => items.as_slice(),
                single => std::slice::from_ref(single),
            };
            for value in values.iter().filter(|value| !value.is_null()) {
                match option(name, value) {
                    Ok(text) => options.push((name.clone(), Secret::new(text))),
                    Err(why) => {
                        let name = name.escape_debug();
                        let problem = format!("garden.backup.options.{name}: {why}");
                        self.problems.push(problem);
                    }
                }
            }
        }
        options
    }
}

/// The value as pgBackRest's file has it.
fn option(name: &str, value: &Value) -> Result<String, &'static str> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if !name.starts_with(|c: char| c.is_ascii_lowercase()) || !name.chars().all(is_plain) {
        return Err("expected the name of an option of pgBackRest, such as process-max");
    }
    if RESERVED.iter().any(|reserved| name.starts_with(reserved)) {
        return Err("the agent controls this option");
    }
    let text = match value {
        Value::Bool(flag) => String::from(if *flag { "y" } else { "n" }),
        Value::Array(_) | Value::Object(_) => String::new(),
        single => python_text(single),
    };
    match !text.is_empty() && Syntax::Line.accepts(&text) {
        true => Ok(text),
        false => Err("expected one line of text, a number or a Boolean, or a list of them"),
    }
}
