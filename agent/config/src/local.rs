//! The local configuration before interpretation: the merged files, overridden by the environment.

use super::dynamic::{self, clamp};
use super::effective;
use super::env::GardenVariables;
use super::error::ConfigError;
use super::known;
use super::layout::{self, Amendment, Move};
use super::origins::Origins;
use super::types::{AgentConfig, ControlConfig, Credentials};
use super::value::truthy;
use serde_json::{Map, Value};

/// The merged document and the origin of each key. [`LocalConfig::effective`] interprets it.
#[derive(Clone, Debug)]
pub struct LocalConfig {
    doc: Document,
    variables: GardenVariables,
    origins: Origins,
    notes: Vec<String>,
    /// Messages about unquoted passwords that YAML has altered, such as `0123`. A member of an
    /// existing cluster uses the altered passwords, as in Patroni. `--validate-config` refuses them for a new one, because
    /// it would set passwords that the operator does not know.
    pub(super) changed_passwords: Vec<String>,
    /// The warnings about invisible and look-alike characters, which may be the cause of any configuration error.
    pub(super) odd_characters: Vec<String>,
    /// The warnings about passwords in the file that a variable overrides.
    pub(super) shadowed: Vec<String>,
    outdated_paths: Vec<String>,
    amendment: Option<Amendment>,
}

/// A wrapper whose `Debug` prints only the top-level keys, because the document contains passwords.
#[derive(Clone)]
struct Document(Map<String, Value>);

impl std::fmt::Debug for Document {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Document({:?})", self.0.keys().collect::<Vec<_>>())
    }
}

impl LocalConfig {
    pub(super) fn new(
        doc: Map<String, Value>,
        variables: GardenVariables,
        origins: Origins,
        mut notes: Vec<String>,
    ) -> Self {
        notes.extend(known::unknown_keys(&doc, &origins));
        notes.extend(effective::unchecked_certificate(&doc));
        Self {
            doc: Document(doc),
            variables,
            origins,
            notes,
            changed_passwords: Vec::new(),
            odd_characters: Vec::new(),
            shadowed: Vec::new(),
            outdated_paths: Vec::new(),
            amendment: None,
        }
    }

    /// Applies what an upgrade or a restore has left beside the data directory; see [`layout`].
    pub(super) fn amended(mut self) -> Result<Self, ConfigError> {
        let Some(dir) = self.data_dir() else {
            return Ok(self);
        };
        let moved: Option<Move> = layout::read(&dir, layout::MOVE_FILE)?;
        for (key, from, to) in moved.iter().flat_map(Move::changes) {
            let value = self
                .doc
                .0
                .get_mut("postgresql")
                .and_then(|section| section.get_mut(key));
            let is_old = |path: &str| self.origins.resolve(path) == from;
            if let Some(value) = value.filter(|value| value.as_str().is_some_and(is_old)) {
                *value = to.to_string_lossy().into();
                self.outdated_paths.push(format!(
                    "set postgresql.{key} to {}, which `gardenctl upgrade` has put in force",
                    to.display()
                ));
            }
        }
        self.notes.extend(self.outdated_paths.iter().cloned());
        self.amendment = layout::read(&self.data_dir().unwrap_or(dir), layout::PROCEDURE_FILE)?;
        Ok(self)
    }

    /// One sentence for each configured path that an upgrade has replaced.
    pub fn outdated_paths(&self) -> &[String] {
        &self.outdated_paths
    }

    /// The merged document as written. It holds passwords.
    pub fn doc(&self) -> &Map<String, Value> {
        &self.doc.0
    }

    /// Warnings about the text itself: unknown keys, variables that could not be used.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Whether two configurations are equal by Patroni's comparison, so that a reload changes nothing.
    pub fn same(&self, other: &Self) -> bool {
        super::merge::same_map(self.doc(), other.doc()) && self.shadowed == other.shadowed
    }

    /// Combines this configuration with the dynamic configuration. Also returns warnings: [`LocalConfig::notes`], and
    /// one for each adjusted or ignored value. The caller logs each warning only once. Fails if a required key is
    /// missing or a local value is invalid.
    ///
    /// Parts of the dynamic document that cannot be used count as missing; see [`super::dynamic`].
    pub fn effective(
        &self,
        dynamic: &Map<String, Value>,
    ) -> Result<(AgentConfig, Vec<String>), ConfigError> {
        let (dynamic, problems) = dynamic::usable(dynamic, &Map::new());
        let (mut config, warnings) =
            effective::build(self.doc(), &dynamic, &self.variables, &self.origins).map_err(
                |error| match self.odd_characters.first() {
                    Some(hint) => ConfigError::Hinted(Box::new(error), hint.clone()),
                    None => error,
                },
            )?;
        if let Some(amendment) = &self.amendment {
            amendment.apply(&mut config);
        }
        let own = self.notes.iter().chain(&warnings).cloned().collect();
        if let Some(bootstrap) = &mut config.bootstrap {
            let problems = self.changed_passwords.iter().cloned();
            bootstrap.problems.extend(problems);
        }
        let problems = problems
            .iter()
            .map(ToString::to_string)
            .chain(dynamic::ineffective(&dynamic))
            .map(|problem| format!("dynamic configuration: {problem}"));
        let notes = self.notes.iter().cloned().chain(problems).chain(warnings);
        // `doctor` reports mistakes in the dynamic configuration by itself.
        config.warnings = own;
        Ok((config, notes.collect()))
    }

    /// One sentence for each setting that a Patroni with this configuration and the `dynamic` one may apply, and that the
    /// agent would not. Fails like [`LocalConfig::effective`].
    pub fn unapplied(&self, dynamic: &Map<String, Value>) -> Result<Vec<String>, ConfigError> {
        let (config, _) = self.effective(dynamic)?;
        Ok(super::unapplied::find(
            self.doc(),
            &self.origins,
            dynamic,
            &config,
        ))
    }

    /// The settings that gardenctl needs. Unlike [`LocalConfig::effective`], this requires neither `name` nor a
    /// `postgresql` section.
    pub fn control(&self) -> Result<(ControlConfig, Vec<String>), ConfigError> {
        effective::control(self.doc(), &self.origins)
    }

    /// `garden.backup`, also from a file that is not a member's. Fails if `scope` is invalid.
    pub fn backup(&self) -> Result<crate::Backup, ConfigError> {
        effective::backup(self.doc(), &self.variables, &self.origins)
    }

    /// The login for PgBouncer's console, also from a file that is not a member's. Fails if a value is invalid.
    pub fn pooler_authentication(&self) -> Result<Credentials, ConfigError> {
        effective::pooler_authentication(self.doc(), &self.variables, &self.origins)
    }

    /// Replaces the configured DCS with the URL of `gardenctl -d`: `[scheme://][host][:port][/namespace]`. The schemes
    /// `etcd` and `etcd3`, and a missing scheme, all mean etcd's v3 API. Any other scheme is an error.
    pub fn use_store(&mut self, url: &str) -> Result<(), ConfigError> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("etcd3", url));
        match scheme {
            "etcd" | "etcd3" => {}
            "consul" | "zookeeper" | "exhibitor" => {
                return Err(ConfigError::Unsupported {
                    origin: String::from("--dcs"),
                    key: scheme.to_owned(),
                    why: String::from("only etcd3 is supported as the cluster's store"),
                });
            }
            unknown => return Err(ConfigError::UnknownStore(unknown.to_owned())),
        }
        let (address, namespace) = match rest.split_once('/') {
            Some((address, namespace)) => (address, Some(namespace)),
            None => (rest, None),
        };
        let address = match address {
            "" => String::from("localhost"),
            port if port.starts_with(':') => format!("localhost{port}"),
            address => address.to_owned(),
        };
        let doc = &mut self.doc.0;
        doc.retain(|key, _| {
            !matches!(
                key.as_str(),
                "consul" | "etcd" | "etcd3" | "exhibitor" | "zookeeper"
            )
        });
        doc.insert(
            String::from("etcd3"),
            serde_json::json!({ "host": address }),
        );
        if let Some(namespace) = namespace.filter(|namespace| !namespace.is_empty()) {
            doc.insert(String::from("namespace"), Value::from(namespace));
        }
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn origins(&self) -> &Origins {
        &self.origins
    }

    /// Where PGDATA is, which must be known before the cached dynamic document can be read.
    pub fn data_dir(&self) -> Option<std::path::PathBuf> {
        let path = self.doc().get("postgresql")?.get("data_dir")?.as_str()?;
        (!path.is_empty()).then(|| self.origins.resolve(path))
    }

    /// The initial dynamic configuration: `bootstrap.dcs` with its timeouts adjusted to Patroni's limits. `None` if
    /// there is no `bootstrap` section, in which case this member must never initialize a cluster.
    pub fn bootstrap_dcs(&self) -> Option<Map<String, Value>> {
        let bootstrap = self.doc().get("bootstrap")?;
        let dcs = bootstrap
            .get("dcs")
            .and_then(Value::as_object)
            .cloned()
            .unwrap_or_default();
        truthy(bootstrap).then(|| clamp(dynamic::initial(&dcs).0).0)
    }
}
