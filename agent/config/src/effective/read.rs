//! Reading typed values out of a section, with messages that name source and key.

use crate::error::ConfigError;
use crate::forms::{EXPECTED_RULES, rule_lines};
use crate::origins::Origins;
use crate::secret::Secret;
use crate::value::{parse_int, python_text, truthy};
use serde_json::{Map, Value};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The warnings collected while the effective configuration is built.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// Warnings for the log.
    sentences: RefCell<Vec<String>>,
    /// See [`crate::AgentConfig::unused_values`].
    unused_values: RefCell<Vec<String>>,
    /// The keys of invalid access rules (`pg_hba`, `pg_ident`, `allowlist`); see [`crate::AgentConfig::unread_rules`].
    unread_rules: RefCell<Vec<String>>,
}

impl Notes {
    pub(super) fn push(&self, note: impl Into<String>) {
        self.sentences.borrow_mut().push(note.into());
    }

    pub(super) fn take_unread_rules(&self) -> Vec<String> {
        self.unread_rules.take()
    }

    pub(super) fn take_unused_values(&self) -> Vec<String> {
        self.unused_values.take()
    }

    pub(super) fn into_inner(self) -> Vec<String> {
        self.sentences.into_inner()
    }
}

/// One mapping of the configuration.
pub(super) struct Section<'a> {
    pub(super) map: Map<String, Value>,
    pub(super) path: String,
    pub(super) origins: &'a Origins,
    pub(super) notes: &'a Notes,
    /// The local part of a merged section. Keys that it lacks come from the dynamic configuration.
    pub(super) local: Option<&'a Map<String, Value>>,
}

impl<'a> Section<'a> {
    /// A top-level section of the local configuration. It is empty if the value is missing or false by Python's rules.
    pub(super) fn of(
        doc: &Map<String, Value>,
        name: &str,
        origins: &'a Origins,
        notes: &'a Notes,
    ) -> Result<Self, ConfigError> {
        let map = match doc.get(name) {
            Some(Value::Object(map)) => map.clone(),
            Some(value) if truthy(value) => {
                return Err(ConfigError::Value {
                    origin: origins.of(name),
                    key: name.to_owned(),
                    expected: String::from("a mapping"),
                });
            }
            _ => Map::new(),
        };
        Ok(Self {
            map,
            path: name.to_owned(),
            origins,
            notes,
            local: None,
        })
    }

    /// A subsection. It is empty if the value is missing or false by Python's rules.
    pub(super) fn sub(&self, key: &str) -> Result<Self, ConfigError> {
        let map = match self.map.get(key) {
            Some(Value::Object(map)) => map.clone(),
            Some(value) if truthy(value) => return Err(self.wrong(key, "a mapping")),
            _ => Map::new(),
        };
        Ok(Self {
            map,
            path: self.key(key),
            origins: self.origins,
            notes: self.notes,
            local: None,
        })
    }

    /// The dotted path of a key.
    pub(super) fn key(&self, key: &str) -> String {
        if self.path.is_empty() {
            key.to_owned()
        } else {
            format!("{}.{key}", self.path)
        }
    }

    /// The name of the file, variable or other source that set a key.
    pub(super) fn origin(&self, key: &str) -> String {
        match self.local {
            Some(local) if !local.contains_key(key) && self.map.contains_key(key) => {
                String::from("dynamic configuration")
            }
            _ => self.origins.of(&self.key(key)),
        }
    }

    pub(super) fn wrong(&self, key: &str, expected: impl Into<String>) -> ConfigError {
        ConfigError::Value {
            origin: self.origin(key),
            key: self.key(key),
            expected: expected.into(),
        }
    }

    pub(super) fn missing(&self, key: &str, expected: &str) -> ConfigError {
        ConfigError::Missing {
            origin: self.origin(key),
            key: self.key(key),
            expected: expected.to_owned(),
        }
    }

    /// Adds a warning that a value is invalid and is not used.
    pub(super) fn unusable(&self, key: &str, expected: &str, instead: &str) {
        let (origin, key) = (self.origin(key), self.key(key));
        let note = format!("{origin}: {key}: expected {expected}; {instead}");
        if !key.starts_with("bootstrap.") {
            self.notes.unused_values.borrow_mut().push(note.clone());
        }
        self.notes.push(note);
    }

    /// Records that `pg_hba`, `pg_ident` or `allowlist` is invalid and unused, for the log and for `gardenctl doctor`.
    pub(super) fn unread_rule(&self, key: &str, expected: &str, instead: &str) {
        self.unusable(key, expected, instead);
        self.notes.unread_rules.borrow_mut().push(self.key(key));
    }

    /// The value, unless it is absent or null.
    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        self.map.get(key).filter(|value| !value.is_null())
    }

    /// Reads a string. Numbers and Booleans are converted to text, and an empty string counts as absent.
    pub(super) fn text(&self, key: &str) -> Result<Option<String>, ConfigError> {
        match self.get(key) {
            None => Ok(None),
            Some(Value::Array(_) | Value::Object(_)) => Err(self.wrong(key, "a text")),
            Some(value) => Ok(Some(python_text(value)).filter(|text| !text.is_empty())),
        }
    }

    /// Reads a path and makes it absolute, because the guardian process and PostgreSQL run in other working
    /// directories.
    pub(super) fn path(&self, key: &str) -> Result<Option<PathBuf>, ConfigError> {
        Ok(self.text(key)?.map(|text| self.origins.resolve(&text)))
    }

    /// Reads a password. A number is accepted, although YAML may have altered it (`0123` becomes `83`).
    pub(super) fn secret(&self, key: &str) -> Result<Option<Secret>, ConfigError> {
        if matches!(self.get(key), Some(Value::Number(_) | Value::Bool(_))) {
            let (origin, key) = (self.origin(key), self.key(key));
            self.notes
                .push(format!("{origin}: {key} is not a string: put it in quotes"));
        }
        Ok(self.text(key)?.map(Secret::new))
    }

    /// Reads an integer.
    pub(super) fn int(&self, key: &str) -> Result<Option<i64>, ConfigError> {
        match self.get(key) {
            None => Ok(None),
            Some(value) => match parse_int(value, None) {
                Some(number) => Ok(Some(number)),
                None => Err(self.wrong(key, "a whole number")),
            },
        }
    }

    /// Reads a Boolean by Python's truth rules, as Patroni does for local flags.
    pub(super) fn flag(&self, key: &str) -> bool {
        self.get(key).is_some_and(truthy)
    }

    /// Reads a mapping of strings. Any other value adds a warning and gives an empty mapping.
    pub(super) fn texts(&self, key: &str) -> BTreeMap<String, String> {
        match self.get(key) {
            None => BTreeMap::new(),
            Some(Value::Object(map)) => map
                .iter()
                .filter(|(_, value)| !value.is_null())
                .map(|(name, value)| (name.clone(), python_text(value)))
                .collect(),
            Some(_) => {
                self.unusable(key, "a mapping", "ignoring it");
                BTreeMap::new()
            }
        }
    }

    /// Reads the lines of `pg_hba` or `pg_ident`. An empty list is returned as such; any other empty value gives
    /// `None`.
    pub(super) fn lines(&self, key: &str) -> Result<Option<Vec<String>>, ConfigError> {
        self.get(key)
            .filter(|value| value.is_array() || truthy(value))
            .map(|value| rule_lines(value).ok_or_else(|| self.wrong(key, EXPECTED_RULES)))
            .transpose()
    }

    /// Like [`Self::lines`], but an invalid value is only a warning, because the member may have
    /// run with it for years. A list with an invalid item counts as empty, so that the agent does
    /// not write other access rules instead.
    pub(super) fn readable_lines(&self, key: &str) -> Option<Vec<String>> {
        self.lines(key).unwrap_or_else(|_| {
            self.unread_rule(key, EXPECTED_RULES, "these access rules are NOT in force");
            self.get(key)?.is_array().then(Vec::new)
        })
    }

    /// Reads the REST API credentials from `authentication`, or from `auth` as `user:password`.
    /// Templates often leave both values empty. As in Patroni, unsafe (modifying) requests must
    /// then send an empty user name and password.
    pub(super) fn authentication(&self) -> Result<Option<(String, Secret)>, ConfigError> {
        let section = self.sub("authentication")?;
        if section.map.is_empty() {
            let Some(text) = self.text("auth")? else {
                return Ok(None);
            };
            let (username, password) = text
                .split_once(':')
                .ok_or_else(|| self.wrong("auth", "user:password"))?;
            return Ok(Some((username.to_owned(), Secret::new(password))));
        }
        for key in ["username", "password"] {
            if !section.map.contains_key(key) {
                return Err(section.missing(key, "both username and password, or none"));
            }
        }
        let username = section.text("username")?.unwrap_or_default();
        let password = section.secret("password")?.unwrap_or_default();
        if password.reveal().is_empty() {
            let key = section.key("password");
            let note = format!("{}: {key} is empty", section.origin("password"));
            section.notes.push(note);
        }
        Ok(Some((username, password)))
    }
}
