//! Selects the configuration source and reads it.

mod password_files;

use super::env::{self, Captured};
use super::error::ConfigError;
use super::local::LocalConfig;
use super::origins::{Origins, Source};
use super::{characters, merge, yaml};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// One of the documents that are merged into the local configuration, with the name of its source.
struct Layer {
    name: String,
    doc: Map<String, Value>,
    /// Warnings about passwords that YAML has changed.
    changed_passwords: Vec<String>,
    /// Warnings about invisible and look-alike characters.
    odd_characters: Vec<String>,
}

/// Reads the configuration at startup and on each reload, always from the source chosen at startup.
#[derive(Clone)]
pub struct Loader {
    source: Source,
    environment: Captured,
    /// The path given on the command line, if it does not exist.
    absent: Option<PathBuf>,
    /// The working directory at the start, against which relative paths are resolved.
    base: PathBuf,
}

/// Prints only the source, because the variables contain passwords.
impl std::fmt::Debug for Loader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Loader")
            .field("source", &self.source)
            .finish_non_exhaustive()
    }
}

impl Loader {
    /// Chooses the source: a path that exists, else `PATRONI_CONFIGURATION`, else the variables.
    /// A path that does not exist is not an error by itself.
    pub fn new(path: Option<&Path>, environment: Captured) -> Result<Self, ConfigError> {
        let text = environment
            .get("PATRONI_CONFIGURATION")
            .is_some_and(|t| !t.trim().is_empty());
        let source = match path.map(|p| (p, fs::metadata(p))) {
            Some((path, Ok(found))) if found.is_file() => Source::File(path.to_owned()),
            Some((path, Ok(found))) if found.is_dir() => Source::Directory(path.to_owned()),
            Some((path, Ok(_))) => return Err(ConfigError::InvalidPath(path.to_owned())),
            _ if text => Source::Text,
            _ => Source::Environment,
        };
        Ok(Self {
            source,
            environment,
            absent: path.filter(|path| !path.exists()).map(Path::to_owned),
            base: std::env::current_dir().unwrap_or_default(),
        })
    }

    /// Chooses the source for gardenctl: the given file, which must exist, or else the optional `patronictl.yaml` in
    /// the user's configuration directory. A container image names the agent's file in a variable; that file is optional
    /// if other variables configure the agent.
    pub fn for_control(named: Option<&Path>, environment: Captured) -> Result<Self, ConfigError> {
        let has = |name: &&str| environment.get(*name).is_some_and(|text| !text.is_empty());
        let is_optional = named == environment.get(env::CONTROL_FILE).map(Path::new)
            && ["PATRONI_SCOPE", "PATRONI_CONFIGURATION"].iter().any(has);
        match named {
            Some(path) if !is_optional && fs::metadata(path).is_err() => {
                Err(ConfigError::ProvidedFile(path.to_owned()))
            }
            Some(path) => Self::new(Some(path), environment),
            None => Self::new(default_control_file().as_deref(), environment),
        }
    }

    /// Where the configuration is read from.
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// Reads the source. Fails if it is unreadable or not valid YAML, or if there is no configuration at all.
    pub fn load(&self) -> Result<LocalConfig, ConfigError> {
        let local = self.merge_layers(false)?;
        match &self.absent {
            _ if !local.doc().is_empty() => local.amended(),
            Some(path) => Err(match fs::metadata(path) {
                Err(source) if source.kind() == std::io::ErrorKind::PermissionDenied => {
                    let path = path.clone();
                    ConfigError::Read { path, source }
                }
                _ => ConfigError::NoFile(path.clone()),
            }),
            // An empty configuration file is not rejected here, because later checks report each
            // missing key.
            None if matches!(self.source, Source::File(_) | Source::Directory(_)) => Ok(local),
            None => Err(ConfigError::Empty),
        }
    }

    /// [`Loader::load`], but an empty configuration is fine, and nothing beside the data directory is read. An unusable
    /// file with a password for PostgreSQL or PgBouncer is only a warning.
    pub fn load_any(&self) -> Result<LocalConfig, ConfigError> {
        self.merge_layers(true)
    }

    fn merge_layers(&self, is_lenient: bool) -> Result<LocalConfig, ConfigError> {
        let mut layers = self.layers()?;
        let mut passwords = password_files::Reader {
            base: &self.base,
            is_lenient,
            notes: Vec::new(),
        };
        for layer in &mut layers {
            passwords.in_document(&layer.name, &mut layer.doc)?;
        }
        let text_is_empty =
            self.source == Source::Text && layers.iter().all(|layer| layer.doc.is_empty());
        let uses_variables = self.source != Source::Text || text_is_empty;
        let is_used = |name: &str| uses_variables || name.starts_with("GARDEN_");
        let environment = passwords.in_variables(&self.environment, is_used)?;
        let mut notes = passwords.notes;
        if uses_variables {
            let (doc, unusable) = env::layer(&environment);
            notes.extend(unusable);
            layers.push(Layer {
                name: Source::Environment.name(),
                doc,
                changed_passwords: Vec::new(),
                odd_characters: Vec::new(),
            });
        }
        let mut doc = Map::new();
        let mut keys = BTreeMap::new();
        let mut changed_passwords = Vec::new();
        let mut odd_characters = Vec::new();
        let mut shadowed = Vec::new();
        for mut layer in layers {
            if layer.name == Source::Environment.name() {
                shadowed = shadowed_passwords("", &doc, &layer.doc);
            }
            odd_characters.append(&mut layer.odd_characters);
            changed_passwords.append(&mut layer.changed_passwords);
            merge::patch(&mut doc, &layer.doc);
            note_keys(&mut keys, "", &layer.doc, &layer.name);
        }
        let origins = Origins {
            keys,
            variables: self.environment.keys().cloned().collect(),
            whole: self.source.name(),
            base: self.base.clone(),
        };
        notes.extend(odd_characters.iter().cloned());
        let warning = |key: &String| {
            format!(
                "the variable {} overrides another value of {key} in the file, and a reload does not change that. Restart \
                 the agent without the variable, or remove the key from the file",
                origins.of(key)
            )
        };
        let shadowed: Vec<String> = shadowed.iter().map(warning).collect();
        notes.extend(shadowed.iter().cloned());
        let variables = env::garden_variables(&environment);
        let mut local = LocalConfig::new(doc, variables, origins, notes);
        local.changed_passwords = changed_passwords;
        local.odd_characters = odd_characters;
        local.shadowed = shadowed;
        Ok(local)
    }

    fn layers(&self) -> Result<Vec<Layer>, ConfigError> {
        match &self.source {
            Source::File(path) => Ok(vec![read_file(path)?]),
            Source::Directory(path) => list_directory(path)?.iter().map(|p| read_file(p)).collect(),
            Source::Text => {
                let text = self.environment.get("PATRONI_CONFIGURATION");
                let text = text.map(String::as_str).unwrap_or_default();
                Ok(vec![parse_layer(self.source.name(), None, text)?])
            }
            Source::Environment => Ok(Vec::new()),
        }
    }
}

/// The dotted keys of the passwords in `file` for which `variables` has another value.
fn shadowed_passwords(
    section: &str,
    file: &Map<String, Value>,
    variables: &Map<String, Value>,
) -> Vec<String> {
    let below = |(key, value): (&String, &Value)| match (file.get(key), value) {
        (Some(Value::Object(file)), Value::Object(variables)) => {
            shadowed_passwords(&format!("{section}{key}."), file, variables)
        }
        (Some(old), new)
            if key == "password" && crate::value::truthy(old) && !merge::same(old, new) =>
        {
            vec![format!("{section}{key}")]
        }
        _ => Vec::new(),
    };
    variables.iter().flat_map(below).collect()
}

fn default_control_file() -> Option<PathBuf> {
    let absolute = |dir: PathBuf| Some(dir).filter(|dir| dir.is_absolute());
    let base = std::env::var_os("XDG_CONFIG_HOME").and_then(|dir| absolute(dir.into()));
    let base = base.or_else(|| std::env::home_dir().map(|home| home.join(".config")))?;
    Some(base.join("patroni").join("patronictl.yaml"))
}

/// The `*.yml` and `*.yaml` files of a directory (not recursive), sorted bytewise by name.
fn list_directory(path: &Path) -> Result<Vec<PathBuf>, ConfigError> {
    let failed = |source| ConfigError::Read {
        path: path.to_owned(),
        source,
    };
    let mut found = Vec::new();
    for entry in fs::read_dir(path).map_err(failed)? {
        let file = entry.map_err(failed)?.path();
        let name = file
            .file_name()
            .map(|n| n.to_string_lossy().into_owned())
            .unwrap_or_default();
        if (name.ends_with(".yml") || name.ends_with(".yaml")) && file.is_file() {
            found.push(file);
        }
    }
    found.sort();
    Ok(found)
}

fn read_file(path: &Path) -> Result<Layer, ConfigError> {
    let failed = |source| ConfigError::Read {
        path: path.to_owned(),
        source,
    };
    let text = crate::text::read_file(path).map_err(failed)?;
    parse_layer(path.display().to_string(), Some(path.to_owned()), &text)
}

fn parse_layer(name: String, file: Option<PathBuf>, text: &str) -> Result<Layer, ConfigError> {
    let document = yaml::read(text).map_err(|error| ConfigError::Yaml {
        origin: name.clone(),
        error,
    })?;
    let doc = match document.value {
        Value::Object(doc) => doc,
        // An empty PATRONI_CONFIGURATION counts as unset, but an empty file is an error.
        Value::Null if file.is_none() => Map::new(),
        _ => return Err(ConfigError::NotAMapping(name)),
    };
    let told = |line: &u64| {
        format!(
            "{name}: line {line}: YAML reads this password as a number or Boolean and alters it: put it in quotes"
        )
    };
    let odd = characters::in_text(text).take(characters::REPORTED_MAX);
    Ok(Layer {
        odd_characters: odd.map(|found| format!("{name}: {found}")).collect(),
        changed_passwords: document.changed_passwords.iter().map(told).collect(),
        name,
        doc,
    })
}

fn note_keys(
    keys: &mut BTreeMap<String, String>,
    section: &str,
    doc: &Map<String, Value>,
    layer: &str,
) {
    for (key, value) in doc {
        let dotted = format!("{section}{key}");
        if let Value::Object(inner) = value {
            note_keys(keys, &format!("{dotted}."), inner, layer);
        }
        keys.insert(dotted, layer.to_owned());
    }
}

#[cfg(test)]
mod tests;
