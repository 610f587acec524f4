//! Builds the effective configuration. The local configuration takes precedence over the dynamic configuration.
//!
//! ```text
//! dynamic ─▶ timeouts checked ───────────────┐
//! local   ─▶ sections parsed, defaults ──────┼─▶ AgentConfig, warnings for the log
//! both    ─▶ postgresql: local over dynamic ─┘
//! ```

mod backup;
mod etcd;
mod garden;
mod methods;
mod overrides;
mod parameters;
mod pitfalls;
mod postgres;
mod read;
mod restapi;
mod sections;

pub(crate) use etcd::{OTHER_STORES, unchecked_certificate};
pub use parameters::{CONTROLLED, RECOVERY, Rule, invalid_controlled};

use super::env::GardenVariables;
use super::error::ConfigError;
use super::origins::Origins;
use super::types::{AgentConfig, ControlConfig, Credentials, EtcdConfig};
use super::value::python_text;
use read::{Notes, Section};
use serde_json::{Map, Value};

/// Patroni's name for "no synchronous standby is known yet"; a member cannot have it.
const RESERVED_NAME: &str = "__patroni_strict_sync_replica_placeholder__";

/// The default of `namespace` (`/service`), without its slashes.
const NAMESPACE: &str = "service";

/// Builds the effective configuration.
pub(super) fn build(
    local: &Map<String, Value>,
    dynamic: &Map<String, Value>,
    variables: &GardenVariables,
    origins: &Origins,
) -> Result<(AgentConfig, Vec<String>), ConfigError> {
    let notes = Notes::default();
    let top = Section {
        map: local.clone(),
        path: String::new(),
        origins,
        notes: &notes,
        local: None,
    };
    let name = name(&top)?;
    if let Some(trouble) = proto::ids::MemberName::new(name.as_str()).trouble() {
        notes.push(trouble);
    }
    let scope = top
        .text("scope")?
        .ok_or_else(|| top.missing("scope", "the cluster's name"))?;
    refuse_citus(&top)?;
    let section = |name: &str| Section::of(local, name, origins, &notes);
    let garden = garden::build(&section("garden")?, variables)?;
    let restapi_section = section("restapi")?;
    let restapi = restapi::restapi(&restapi_section)?;
    let mut config = AgentConfig {
        namespace: namespace(&top)?,
        site: top.text("site")?,
        log: sections::log(&section("log")?)?,
        ctl: restapi::ctl(&section("ctl")?, &restapi_section)?,
        restapi,
        etcd: EtcdConfig {
            compact: garden.settings.compact_etcd,
            ..etcd::build(&top)?
        },
        tags: sections::tags(&section("tags")?),
        watchdog: sections::watchdog(&section("watchdog")?)?,
        garden: garden.settings,
        pooler_authentication: garden.pooler_authentication,
        commands: garden.commands,
        notify: garden.notify,
        proxies: garden.proxies,
        backup: backup::build(&top, dynamic, variables, &scope),
        bootstrap: sections::bootstrap(local, &section("bootstrap")?)?,
        postgresql: postgres::build(&section("postgresql")?, dynamic, &scope)?,
        overrides: overrides::find(local, dynamic),
        unread_rules: notes.take_unread_rules(),
        unused_values: notes.take_unused_values(),
        warnings: Vec::new(),
        name,
        scope,
    };
    let problems = pitfalls::of_new_cluster(&config, local);
    if let Some(bootstrap) = &mut config.bootstrap {
        bootstrap.problems.extend(problems);
    }
    let remark = etcd::remark(&top);
    let mut notes = notes.into_inner();
    notes.extend(remark);
    notes.extend(pitfalls::warnings(&config.postgresql));
    Ok((config, notes))
}

/// Builds the part of the configuration that gardenctl needs.
pub(super) fn control(
    local: &Map<String, Value>,
    origins: &Origins,
) -> Result<(ControlConfig, Vec<String>), ConfigError> {
    let notes = Notes::default();
    let top = Section {
        map: local.clone(),
        path: String::new(),
        origins,
        notes: &notes,
        local: None,
    };
    let section = |name: &str| Section::of(local, name, origins, &notes);
    let config = ControlConfig {
        scope: top.text("scope")?,
        namespace: namespace(&top)?,
        etcd: etcd::build(&top)?,
        ctl: restapi::ctl(&section("ctl")?, &section("restapi")?)?,
        superuser: postgres::superuser_of(&section("postgresql")?)?,
        database: section("postgresql")?.text("database")?,
    };
    Ok((config, notes.into_inner()))
}

/// Reads `garden.pooler_authentication` alone.
pub(super) fn pooler_authentication(
    local: &Map<String, Value>,
    variables: &GardenVariables,
    origins: &Origins,
) -> Result<Credentials, ConfigError> {
    let notes = Notes::default();
    let section = Section::of(local, "garden", origins, &notes)?;
    Ok(garden::build(&section, variables)?.pooler_authentication)
}

/// Builds `garden.backup` alone.
pub(super) fn backup(
    local: &Map<String, Value>,
    variables: &GardenVariables,
    origins: &Origins,
) -> Result<crate::Backup, ConfigError> {
    let notes = Notes::default();
    let top = Section {
        map: local.clone(),
        path: String::new(),
        origins,
        notes: &notes,
        local: None,
    };
    let scope = top.text("scope")?.unwrap_or_default();
    Ok(backup::build(&top, &Map::new(), variables, &scope))
}

fn name(top: &Section<'_>) -> Result<String, ConfigError> {
    let legacy = || top.map.get("postgresql")?.get("name").map(python_text);
    let name = top.text("name")?.or_else(legacy).filter(|n| !n.is_empty());
    let name = name.ok_or_else(|| top.missing("name", "this member's name"))?;
    if name == RESERVED_NAME {
        let expected = format!("another name: Node 'name' can't be set to {RESERVED_NAME}");
        return Err(top.wrong("name", expected));
    }
    Ok(name)
}

fn namespace(top: &Section<'_>) -> Result<String, ConfigError> {
    let namespace = top.text("namespace")?;
    Ok(namespace.map_or_else(|| NAMESPACE.to_owned(), |n| n.trim_matches('/').to_owned()))
}

/// Rejects a `citus` section with a group and any database. Such a section changes the cluster's key
/// paths in etcd, so ignoring it is not safe. An incomplete section is ignored, as in Patroni.
fn refuse_citus(top: &Section<'_>) -> Result<(), ConfigError> {
    let Some(citus) = top.get("citus").and_then(Value::as_object) else {
        return Ok(());
    };
    let has = |key| !proto::config::is_missing(citus, key);
    if has("group") && (has("database") || has("databases")) {
        return Err(ConfigError::Unsupported {
            origin: top.origin("citus"),
            key: String::from("citus"),
            why: String::from("Citus clusters are not supported"),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
