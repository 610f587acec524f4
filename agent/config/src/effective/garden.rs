//! The local `garden` section, layered with figment: the defaults, then the file, then the `GARDEN_*` variables.
//!
//! figment's `Env` provider is not used, because it infers types and would turn the password `0123` into a number.
//! figment's error texts are not shown, because they quote the value.

use super::postgres::credentials;
use super::read::Section;
use crate::env::GardenVariables;
use crate::error::ConfigError;
use crate::forms::Form;
use crate::notify::{EXPECTED_URL, Notify, is_url};
use crate::secret::Secret;
use crate::types::{Commands, Credentials};
use crate::value::{parse_bool, python_text};
use crate::{dynamic, keys};
use figment::Figment;
use figment::providers::Serialized;
use proto::config::{GardenConfig, host_and_port};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

const LOGIN: &str = "pooler_authentication";

/// The parsed `garden` section. It has no `Debug`, because it contains passwords.
#[derive(Default, Deserialize)]
struct Settings {
    #[serde(flatten)]
    garden: GardenConfig,
    #[serde(default)]
    pooler_authentication: BTreeMap<String, String>,
    restore_method: Option<String>,
    new_archive: Option<String>,
    #[serde(default)]
    proxies: Vec<String>,
    #[serde(default)]
    notify: Receivers,
}

#[derive(Default, Deserialize)]
struct Receivers {
    webhook: Option<String>,
    command: Option<String>,
    heartbeat: Option<String>,
    check: Option<bool>,
}

/// The parts of the section.
pub(super) struct Garden {
    pub settings: GardenConfig,
    pub pooler_authentication: Credentials,
    pub commands: Commands,
    pub notify: Notify,
    pub proxies: Vec<String>,
}

/// One value from one source. Each value is a separate layer, so that an invalid value does not affect the others.
struct Layer {
    /// The name of the file or variable.
    origin: String,
    /// The dotted path below `garden`.
    key: &'static str,
    form: Form,
    value: Value,
}

/// An invalid setting is ignored with a warning; invalid credentials are an error.
pub(super) fn build(
    section: &Section<'_>,
    variables: &GardenVariables,
) -> Result<Garden, ConfigError> {
    let mut login = section.sub(LOGIN)?;
    // The value is not used here. Reading it warns of a password that needs quotes.
    login.secret("password")?;
    let mut settings = Settings::default();
    let mut merged = Figment::from(Serialized::defaults(GardenConfig::default()));
    for layer in layers(section, variables) {
        let value = normalized(layer.form, layer.value);
        let lacks = unmet(layer.key, &value);
        let candidate = merged.clone().merge(Serialized::default(layer.key, value));
        if let (Ok(extracted), None) = (candidate.extract::<Settings>(), lacks) {
            (merged, settings) = (candidate, extracted);
            continue;
        }
        let error = ConfigError::Value {
            origin: layer.origin,
            key: section.key(layer.key),
            expected: lacks.map_or_else(|| layer.form.expected(), str::to_owned),
        };
        if layer.key.starts_with(LOGIN) {
            return Err(error);
        }
        section.notes.push(format!("{error}; the value is ignored"));
    }
    let pairs = settings.pooler_authentication.into_iter();
    login.map = pairs
        .map(|(key, text)| (key, Value::String(text)))
        .collect();
    let commands = Commands {
        restore_method: settings.restore_method.map(Secret::new),
        new_archive: settings.new_archive.map(Secret::new),
    };
    if section
        .map
        .get("notify")
        .is_some_and(|value| !Form::Section.takes(value))
    {
        let error = section.wrong("notify", "a mapping with webhook, command or heartbeat");
        section.notes.push(format!("{error}; the value is ignored"));
    }
    let secret = |text: Option<String>| {
        text.map(|text| Secret::new(text.trim()))
            .filter(|text| !text.reveal().is_empty())
    };
    let notify = Notify {
        webhook: secret(settings.notify.webhook),
        command: secret(settings.notify.command),
        heartbeat: secret(settings.notify.heartbeat),
        check: settings.notify.check.unwrap_or(true),
    };
    Ok(Garden {
        settings: settings.garden,
        pooler_authentication: credentials(&login)?,
        commands,
        notify,
        proxies: settings.proxies,
    })
}

/// What is expected of a value that has the right type, but is no address.
fn unmet(key: &str, value: &Value) -> Option<&'static str> {
    match key {
        "notify.webhook" | "notify.heartbeat" => {
            let text = value.as_str()?.trim();
            (!text.is_empty() && !is_url(text)).then_some(EXPECTED_URL)
        }
        "proxies" => {
            let is_address = |one: &Value| one.as_str().and_then(host_and_port).is_some();
            (!value.as_array()?.iter().all(is_address)).then_some("addresses as host:port")
        }
        _ => None,
    }
}

/// For each known key, the value from the file and then the value from the environment.
fn layers(section: &Section<'_>, variables: &GardenVariables) -> Vec<Layer> {
    let mut layers = Vec::new();
    for described in keys::ALL.iter() {
        let (Some(key), Some(variable)) =
            (described.path.strip_prefix("garden."), &described.variable)
        else {
            continue;
        };
        if key.starts_with("backup.") {
            continue;
        }
        let form = described.key.form;
        let layer = |origin: String, value: Value| Layer {
            origin,
            key,
            form,
            value,
        };
        let path: Vec<&str> = key.split('.').collect();
        if let Some(value) = dynamic::at(&section.map, &path).filter(|value| !value.is_null()) {
            layers.push(layer(section.origin(key), value.clone()));
        }
        if let Some(text) = variables.get(variable) {
            layers.push(layer(variable.clone(), Value::from(text.reveal())));
        }
    }
    layers
}

/// Accepts the same spellings as the rest of the file: `"on"` for a Boolean, and a number for a string.
fn normalized(form: Form, value: Value) -> Value {
    match form {
        Form::Flag => parse_bool(&value).map_or(value, Value::Bool),
        Form::Text if form.takes(&value) => Value::String(python_text(&value)),
        Form::TextOrTexts if let Some(text) = value.as_str() => proto::typed::list(text).collect(),
        Form::Count(unit) => unit.count(&python_text(&value)).map_or(value, Value::from),
        _ => value,
    }
}
