//! Hides the free text of a configuration, and keeps a hidden value from ever taking effect.
//!
//! Commands, access rules and the parameters of extensions often contain keys. The open routes of the REST API, the
//! journal and `--print` therefore show [`HIDDEN`] in their place. The worst case is a script that reads a document,
//! changes one setting and writes it all back. So our writers put the stored values back ([`keep`]), and if another
//! program has stored [`HIDDEN`] in etcd, the members keep their last values (`not_applied`).

mod harmless;

pub use harmless::is_secret_name;

use harmless::is_harmless;
use serde_json::{Map, Value};

/// What is shown instead of a value that may be a secret.
pub const HIDDEN: &str = "***";

/// A member's file or a dynamic configuration, with only its numbers, Booleans and harmless keys in clear.
pub fn hide(document: &Map<String, Value>) -> Map<String, Value> {
    hide_map(&[], document)
}

/// The value of a parameter of PostgreSQL, as [`hide`] shows it.
pub fn parameter(name: &str, value: String) -> String {
    match is_harmless(&["postgresql", "parameters", name], &Value::from(&*value)) {
        true => value,
        false => String::from(HIDDEN),
    }
}

fn hide_map(path: &[&str], map: &Map<String, Value>) -> Map<String, Value> {
    let entry = |(key, value): (&String, &Value)| {
        let path = [path, &[key.as_str()]].concat();
        (key.clone(), hide_value(&path, value))
    };
    map.iter().map(entry).collect()
}

fn hide_value(path: &[&str], value: &Value) -> Value {
    match value {
        Value::Object(map) => Value::Object(hide_map(path, map)),
        Value::Array(items) => items.iter().map(|item| hide_value(path, item)).collect(),
        single if is_harmless(path, single) => single.clone(),
        _ => Value::from(HIDDEN),
    }
}

/// Whether any value of the document is hidden.
pub fn is_partly_hidden(document: &Map<String, Value>) -> bool {
    document.values().any(has_hidden)
}

fn has_hidden(value: &Value) -> bool {
    match value {
        Value::Object(map) => is_partly_hidden(map),
        Value::Array(items) => items.iter().any(has_hidden),
        single => *single == HIDDEN,
    }
}

/// Replaces each hidden value of `wanted`, a new document or a patch, with its value in `stored`.
///
/// # Errors
/// A message that names the key, if it is not certain which stored value is meant.
pub fn keep(stored: &Map<String, Value>, wanted: &mut Map<String, Value>) -> Result<(), String> {
    keep_map(&[], Some(stored), wanted)
}

fn keep_map(
    path: &[&str],
    stored: Option<&Map<String, Value>>,
    wanted: &mut Map<String, Value>,
) -> Result<(), String> {
    for (key, value) in wanted {
        let old = stored.and_then(|stored| stored.get(key));
        keep_value(&[path, &[key.as_str()]].concat(), old, value)?;
    }
    Ok(())
}

fn keep_value(path: &[&str], stored: Option<&Value>, wanted: &mut Value) -> Result<(), String> {
    // What another program has stored must not block the change of another key.
    if !has_hidden(wanted) || stored == Some(&*wanted) {
        return Ok(());
    }
    let key = path.join(".");
    match (wanted, stored) {
        (Value::Object(map), _) => keep_map(path, stored.and_then(Value::as_object), map),
        (Value::Array(items), Some(Value::Array(old))) => {
            // Hidden items all look alike. They can be told apart by their order, as long as none is missing.
            let was_hidden = |item: &&Value| has_hidden(&hide_value(path, item));
            let old: Vec<&Value> = old.iter().filter(was_hidden).collect();
            let items: Vec<&mut Value> = items.iter_mut().filter(|item| has_hidden(item)).collect();
            if items.len() != old.len() {
                return Err(format!(
                    "{key}: {HIDDEN} keeps a stored item, but the list has {} hidden items where {} are stored. Write \
                     the list in full; `gardenctl show-config` prints it",
                    items.len(),
                    old.len()
                ));
            }
            let mut pairs = items.into_iter().zip(old);
            pairs.try_for_each(|(item, old)| keep_value(path, Some(old), item))
        }
        (wanted @ Value::String(_), Some(old)) if !old.is_null() => {
            *wanted = old.clone();
            Ok(())
        }
        _ => Err(format!(
            "{key}: {HIDDEN} keeps the stored value, but none is stored. Write the value itself"
        )),
    }
}

/// Gives each key of `document` that is hidden, or is a list with a hidden item, its value in `before`, or removes it.
/// Returns the dotted keys.
pub(crate) fn not_applied(
    document: &mut Map<String, Value>,
    before: Option<&Map<String, Value>>,
) -> Vec<String> {
    let mut keys = Vec::new();
    document.retain(|key, value| {
        let last = before.and_then(|before| before.get(key));
        if let Value::Object(map) = value {
            let below = not_applied(map, last.and_then(Value::as_object));
            // A standby cluster that has no source at all is a primary. This command restores nothing.
            if key == "standby_cluster" && below.iter().any(|name| name == "restore_command") {
                map.entry("restore_command").or_insert("false".into());
            }
            keys.extend(below.iter().map(|name| format!("{key}.{name}")));
            return true;
        }
        if !has_hidden(value) {
            return true;
        }
        keys.push(key.clone());
        let last = last.filter(|last| !has_hidden(last));
        last.map(|last| *value = last.clone()).is_some()
    });
    keys
}

#[cfg(test)]
mod tests;
