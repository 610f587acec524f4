//! `unapplied-settings`, with which `migrate-node` finds the settings that a migration would drop. The dynamic
//! configuration comes from standard input, because only `patronictl` reads etcd's v2 store.

use crate::access::session::Session;
use crate::error::{CtlError, CtlResult, says};
use crate::say;
use garden_config::yaml;
use garden_report::text::printable;
use serde_json::{Map, Value};

/// Prints one line for each such setting.
pub fn print(session: &Session) -> CtlResult<()> {
    let text = std::io::read_to_string(std::io::stdin()).map_err(|source| CtlError::Io {
        what: String::from("failed to read standard input"),
        source,
    })?;
    let dynamic = match yaml::from_str(&text) {
        Ok(Value::Object(document)) => document,
        Ok(Value::Null) => Map::new(),
        _ => {
            return says(
                "standard input is not a dynamic configuration",
                "pass the output of show-config",
            );
        }
    };
    for line in session.local().unapplied(&dynamic)? {
        say!("{}", printable(&line));
    }
    Ok(())
}
