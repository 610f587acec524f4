//! Reads `garden.backup`, key by key: a variable wins over the file, and the file over the dynamic configuration.

use super::read::Section;
use crate::backup::options::{self, Treatment};
use crate::backup::{Backup, Location, S3, SecretSource, Syntax};
use crate::env::GardenVariables;
use crate::secret::Secret;
use crate::value::{parse_bool, python_text, truthy};
use crate::{dynamic, keys, known, yaml};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::str::FromStr;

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
        same_disk: given.values.get("same_disk").and_then(parse_bool) == Some(true),
        s3: S3 {
            endpoint: given.text("s3.endpoint"),
            region: given.text("s3.region"),
            uri_style: given.text("s3.uri_style").map(|style| style.to_lowercase()),
            ca_file: given.text("s3.ca_file").map(path),
            key: given.secret(top, "s3.key"),
            secret: given.secret(top, "s3.secret"),
        },
        passphrase: given.secret(top, "passphrase"),
        ..usual
    };
    given.options(&mut backup);
    for refused in backup.refused_options() {
        top.notes.push(refused);
    }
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
    if !matches!(location, Location::S3 { .. }) {
        return None;
    }
    let mut options = backup.options.iter();
    let has_login = (backup.s3.key.is_some() && backup.s3.secret.is_some())
        || options.any(|(name, _)| name == "repo1-s3-key-type");
    let login = (!has_login).then(|| {
        format!("{location} needs garden.backup.s3.key and garden.backup.s3.secret in each member's own file")
    });
    backup.without_tls().or(login)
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

    /// Fills in the options, and what follows from those that are left out.
    fn options(&mut self, backup: &mut Backup) {
        let Some(section) = self.values.get("options").and_then(Value::as_object) else {
            return;
        };
        for (name, value) in section {
            for value in each_value(value) {
                match option(name, value) {
                    Ok(Use::Passed(text)) => backup.options.push((name.clone(), Secret::new(text))),
                    Ok(Use::LeftOut(advice)) => backup.ignored_options.push((name.clone(), advice)),
                    Err(problem) => self.problems.push(problem),
                }
            }
        }
        backup.ignored_options.dedup();
        let mut ignored = backup.ignored_options.iter();
        backup.has_retention_options = ignored
            .any(|(name, _)| matches!(options::refusal(name), Some((Treatment::Retention, _))));
        let text = |name: &str| each_value(section.get(name)?).next().map(python_text);
        let (number, kind) = (
            text("repo1-retention-full"),
            text("repo1-retention-full-type"),
        );
        backup.former_keep = options::former_keep(number.as_deref(), kind.as_deref(), backup.keep);
    }
}

fn each_value(value: &Value) -> impl Iterator<Item = &Value> {
    let values = match value {
        Value::Array(items) => items.as_slice(),
        single => std::slice::from_ref(single),
    };
    values.iter().filter(|value| !value.is_null())
}

/// What becomes of one value of an option.
enum Use {
    /// It goes into pgBackRest's file as this text.
    Passed(String),
    /// It does not, and this is the advice.
    LeftOut(&'static str),
}

fn option(name: &str, value: &Value) -> Result<Use, String> {
    let text = option_text(name, value)
        .map_err(|why| format!("garden.backup.options.{}: {why}", name.escape_debug()))?;
    Ok(match options::refusal(name) {
        Some((Treatment::Mistake, advice)) => return Err(options::sentence(name, advice)),
        Some((Treatment::Ignored | Treatment::Retention, advice)) => Use::LeftOut(advice),
        // The agent chooses between these two by itself.
        Some(_) if name == "repo-type" && matches!(&*text, "posix" | "cifs") => {
            Use::LeftOut(options::OWN)
        }
        None if name == "archive-timeout" => match options::seconds(&text) {
            Some(seconds) => Use::Passed(seconds.to_string()),
            None => Use::LeftOut("write it as a time of at most a day, such as 90s or 5m"),
        },
        Some((Treatment::Kept, _)) | None => Use::Passed(text),
    })
}

/// The value as pgBackRest's file has it.
fn option_text(name: &str, value: &Value) -> Result<String, &'static str> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if !name.starts_with(|c: char| c.is_ascii_lowercase()) || !name.chars().all(is_plain) {
        return Err("expected the name of an option of pgBackRest, such as process-max");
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
