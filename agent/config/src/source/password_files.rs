//! Replaces each `password_file` by the `password` that the file contains, so that no other code knows the difference.

use crate::env::{self, Captured};
use crate::error::ConfigError;
use crate::secret::only_line;
use crate::{keys, value};
use serde_json::{Map, Value};
use std::path::Path;

const KEY: &str = "password_file";

/// Reads the password files of one configuration.
pub(super) struct Reader<'a> {
    /// The directory against which relative paths are resolved.
    pub base: &'a Path,
    /// Whether a file with a password for PostgreSQL or PgBouncer may be unusable, because few commands need it.
    pub is_lenient: bool,
    /// A warning for each such file.
    pub notes: Vec<String>,
}

impl Reader<'_> {
    /// Resolves the keys of the document that was read from `origin`.
    pub fn in_document(
        &mut self,
        origin: &str,
        doc: &mut Map<String, Value>,
    ) -> Result<(), ConfigError> {
        let sections = keys::ALL.iter().filter_map(|key| section_of(&key.path));
        for path in sections.chain(["etcd"]) {
            let Some(section) = path
                .split('.')
                .try_fold(&mut *doc, |map, name| map.get_mut(name)?.as_object_mut())
            else {
                continue;
            };
            let Some(file) = section.shift_remove(KEY).filter(|file| !file.is_null()) else {
                continue;
            };
            let key = format!("{path}.{KEY}");
            let has_password = section.get("password").is_some_and(value::truthy);
            let file = file.as_str().filter(|file| !file.is_empty());
            let file = file.ok_or_else(|| wrong(origin, &key, "the path of a file".into()))?;
            if let Some(password) = self.read(origin, &key, file, has_password)? {
                section.insert("password".into(), password.into());
            }
        }
        Ok(())
    }

    /// Resolves the variables whose names end in `_PASSWORD_FILE`, if `is_used` accepts the name.
    pub fn in_variables(
        &mut self,
        variables: &Captured,
        is_used: impl Fn(&str) -> bool,
    ) -> Result<Captured, ConfigError> {
        let mut resolved = variables.clone();
        for (name, file) in variables {
            let key = env::key_of(name).filter(|key| section_of(key).is_some());
            let (Some(key), Some(plain)) = (key, name.strip_suffix("_FILE")) else {
                continue;
            };
            resolved.remove(name);
            if file.is_empty() || !is_used(name) {
                continue;
            }
            let has_password = variables.get(plain).is_some_and(|text| !text.is_empty());
            if let Some(password) = self.read(name, &key, file, has_password)? {
                resolved.insert(plain.to_owned(), password);
            }
        }
        Ok(resolved)
    }

    fn read(
        &mut self,
        origin: &str,
        key: &str,
        file: &str,
        has_password: bool,
    ) -> Result<Option<String>, ConfigError> {
        if has_password {
            let expected = "either a password or its file, but both are set";
            return Err(wrong(origin, key, expected.into()));
        }
        let path = self.base.join(value::path(file));
        let why = match only_line(&path) {
            Ok(password) => return Ok(Some(password)),
            Err(why) => why,
        };
        let expected = format!("a file with a password, but {} {why}", path.display());
        let error = wrong(origin, key, expected);
        if self.is_lenient && (key.starts_with("postgresql.") || key.starts_with("garden.")) {
            self.notes.push(error.line());
            return Ok(None);
        }
        Err(error)
    }
}

/// The section of a dotted key, if that key is a `password_file`.
fn section_of(key: &str) -> Option<&str> {
    key.strip_suffix(KEY)?.strip_suffix('.')
}

fn wrong(origin: &str, key: &str, expected: String) -> ConfigError {
    ConfigError::Value {
        origin: origin.to_owned(),
        key: key.to_owned(),
        expected,
    }
}
