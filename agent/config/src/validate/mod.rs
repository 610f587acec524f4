//! `--validate-config`: runs Patroni's checks with Patroni's messages, and then checks that the agent can load the
//! file.
//!
//! The checks connect to the etcd hosts and listen addresses, and search for PostgreSQL's programs.

mod checks;
mod schema;
mod world;

pub(super) use schema::STORES;

pub use world::ValidateOptions;

use super::dynamic;
use super::local::LocalConfig;
use super::value::{parse_int, python_text, truthy};
use super::yaml;
use proto::ids::MemberName;
use schema::{Field, Shape};
use serde_json::{Map, Value};
use std::io::Write as _;
use world::World;

/// Runs the checks and returns whether the configuration is valid. Prints problems to stderr and, if requested, the
/// configuration to stdout. `outside` lists further problems that the caller found on the machine.
pub fn run(local: &LocalConfig, options: ValidateOptions, outside: Vec<String>) -> bool {
    let Findings {
        mut problems,
        remarks,
    } = findings(local, options);
    problems.extend(outside);
    let name = local.doc().get("name").and_then(Value::as_str);
    let trouble = name.and_then(|name| MemberName::new(name).trouble());
    let notes = remarks.iter().chain(&trouble);
    let notes: Vec<String> = notes.map(|note| format!("warning: {note}")).collect();
    if !problems.is_empty() {
        // An invisible character may have caused the problems, so report those characters too.
        let odd = local.odd_characters.iter();
        let odd = odd.filter(|note| !problems.iter().any(|line| line.contains(*note)));
        let odd: Vec<String> = odd.map(|note| format!("warning: {note}")).collect();
        world::complain(&[problems, odd].concat());
        return false;
    }
    world::complain(&notes);
    if options.print {
        let text = yaml::to_string(&Value::Object(printed(local.doc())));
        return std::io::stdout().lock().write_all(text.as_bytes()).is_ok();
    }
    true
}

/// The document as `--print` shows it: a missing `bin_dir` is filled in, and secrets are hidden.
fn printed(doc: &Map<String, Value>) -> Map<String, Value> {
    let mut doc = crate::hidden::hide(doc);
    if let Some(Value::Object(postgresql)) = doc.get_mut("postgresql") {
        postgresql
            .entry("bin_dir")
            .or_insert_with(|| Value::from(""));
    }
    doc
}

/// What the checks found, one line each.
#[derive(Debug, Default)]
pub struct Findings {
    /// Why the configuration is refused.
    pub problems: Vec<String>,
    /// Warnings that do not make the configuration invalid.
    pub remarks: Vec<String>,
}

/// Runs the checks.
pub fn findings(local: &LocalConfig, options: ValidateOptions) -> Findings {
    let doc = local.doc();
    let mut checker = Checker {
        world: World::new(options, doc),
        found: Findings::default(),
    };
    checker.fields("", doc, schema::BEFORE);
    checker.store(doc);
    checker.postgresql(doc);
    checker.section(doc, "watchdog", schema::WATCHDOG);
    checker.tags(doc);
    checker.initial_settings(doc);
    let effective = local.effective(&local.bootstrap_dcs().unwrap_or_default());
    if let Ok((config, _)) = &effective {
        checker.pgpass(&config.postgresql);
        let backup = &config.backup;
        if let Some(problem) = backup
            .problem
            .clone()
            .or_else(|| backup.unreadable_secret())
        {
            checker.object(problem);
        }
        for refused in backup
            .refused_options()
            .into_iter()
            .chain(config.postgresql.mistaken_logins())
        {
            checker.object(refused);
        }
    }
    let mut found = checker.found;
    match effective {
        Ok((config, mut notes)) => {
            let refused = config.backup.refused_options();
            notes.retain(|note| !refused.contains(note));
            let is_new = !config.postgresql.data_dir.join("PG_VERSION").exists();
            found.remarks.extend(match is_new {
                true => notes,
                false => mark_assumptions(local, notes),
            });
            let problems = config.bootstrap.map(|section| section.problems);
            let problems = problems.unwrap_or_default();
            // Problems in `bootstrap` are only warnings if the data directory is initialized,
            // because that section is then unused.
            if is_new && found.problems.is_empty() && !options.startable {
                found.problems = problems;
            } else {
                found.remarks.extend(problems);
            }
        }
        // The agent may be unable to start with a file that passes Patroni's checks.
        Err(error) => {
            found.remarks.extend(local.notes().iter().cloned());
            let key = error.key().unwrap_or_default().to_owned();
            // Do not repeat the error if a message about the key, or about its section, already exists.
            let told = |line: &String| {
                let path = line.split(' ').next().unwrap_or_default();
                key.is_empty() || path.starts_with(&key) || key.starts_with(&format!("{path}."))
            };
            if !found.problems.iter().any(told) {
                found.problems.push(error.line());
            }
        }
    }
    found
}

/// Marks the notes that depend on `bootstrap.dcs`. An existing cluster has its settings in etcd, which is not read here.
fn mark_assumptions(local: &LocalConfig, notes: Vec<String>) -> Vec<String> {
    let certain = local.effective(&Map::new());
    let certain = certain.map(|(_, notes)| notes).unwrap_or_default();
    let mark = |note: String| match certain.contains(&note) {
        true => note,
        false => format!("{note} (if the cluster still has the settings of bootstrap.dcs)"),
    };
    notes.into_iter().map(mark).collect()
}

struct Checker<'a> {
    world: World<'a>,
    found: Findings,
}

fn join(path: &str, key: &str) -> String {
    if path.is_empty() {
        key.to_owned()
    } else {
        format!("{path}.{key}")
    }
}

impl Checker<'_> {
    fn complain(&mut self, path: &str, value: &Value, message: &str) {
        // Hide a password even if it has the wrong type.
        let value = if path.ends_with("password") && !value.is_null() {
            crate::hidden::HIDDEN.to_owned()
        } else {
            python_text(value)
        };
        self.object(format!("{path} {value} {message}"));
    }

    /// Checks what Patroni's schema of `bootstrap.dcs` lacks. Both kinds of mistake would leave a default in force.
    fn initial_settings(&mut self, doc: &Map<String, Value>) {
        let Some(Value::Object(dcs)) = dynamic::at(doc, &["bootstrap", "dcs"]) else {
            return;
        };
        if let Some(excess) = crate::limits::excess(dcs) {
            self.object(format!("bootstrap.dcs: {excess}"));
        }
        for unknown in dynamic::unknown(dcs) {
            self.found.remarks.push(format!("bootstrap.dcs: {unknown}"));
        }
        for problem in dynamic::problems(dcs)
            .iter()
            .filter(|problem| problem.key.starts_with("garden"))
        {
            self.object(format!("bootstrap.dcs.{problem}"));
        }
    }

    /// A user who cannot write the data directory either is not the agent's, and is checking the file for another one.
    fn pgpass(&mut self, pg: &crate::PostgresConfig) {
        use crate::layout::{not_writable, pgpass_dir};
        let why = pgpass_dir(pg).and_then(not_writable);
        if let Some(why) = why.filter(|_| not_writable(&pg.data_dir).is_none()) {
            let path = pg.pgpass.display();
            self.object(format!(
                "postgresql.pgpass {path} cannot be written: {why}, or choose another path"
            ));
        }
    }

    fn undefined(&mut self, path: &str) {
        self.object(format!("{path}  is not defined."));
    }

    /// Records a finding that fails Patroni's validation but would not keep the agent from
    /// starting. The finding is only a warning if the option `startable` (check only that the agent
    /// can start) is set.
    fn object(&mut self, line: String) {
        match self.world.options.startable {
            true => self.found.remarks.push(line),
            false => self.found.problems.push(line),
        }
    }

    fn fields(&mut self, path: &str, map: &Map<String, Value>, fields: &[Field]) {
        for field in fields {
            let path = join(path, field.key);
            match map.get(field.key) {
                // Debian's template leaves keys empty. Patroni and this agent run with them, although Patroni's
                // validation refuses them.
                Some(Value::Null) if !field.required => {}
                Some(value) => self.value(&path, value, &field.shape),
                None if field.required => self.undefined(&path),
                None => {}
            }
        }
    }

    fn value(&mut self, path: &str, value: &Value, shape: &Shape) {
        match shape {
            Shape::Declared => {
                if let Some(shape) = schema::declared_shape(path) {
                    self.value(path, value, &shape);
                }
            }
            Shape::Text if value.is_string() => {}
            Shape::Text => self.complain(path, value, "is not a string"),
            Shape::Boolean if value.is_boolean() => {}
            Shape::Boolean => self.complain(path, value, "is not a boolean"),
            Shape::Mapping if value.is_object() => {}
            Shape::Mapping => self.complain(path, value, "is not a dictionary"),
            Shape::Section(fields) => match value {
                Value::Object(map) => {
                    if path == "bootstrap.dcs.standby_cluster" {
                        self.standby_cluster(path, map);
                    }
                    self.fields(path, map, fields);
                }
                _ => self.complain(path, value, "is not a dictionary"),
            },
            Shape::Texts => self.list(path, value, |checker, path, item| {
                if !item.is_string() {
                    checker.complain(path, item, "is not a string");
                }
            }),
            Shape::Options => self.list(path, value, |checker, path, item| {
                if !item.is_string() && !item.is_object() {
                    checker.complain(path, item, "is not a string");
                    checker.complain(path, item, "is not a dictionary");
                }
            }),
            _ => self.scalar(path, value, shape),
        }
    }

    fn scalar(&mut self, path: &str, value: &Value, shape: &Shape) {
        let in_range = |number: Option<i64>, min: i64, max: i64| {
            number.is_some_and(|number| (min..=max).contains(&number))
        };
        // To Python a boolean is an integer.
        let plain = value.as_bool().map(i64::from).or_else(|| value.as_i64());
        let is_word = |words: &[&str], text: &str| value.is_string() && words.contains(&text);
        let result = match shape {
            Shape::Integer { .. } if plain.is_none() => {
                return self.complain(path, value, "is not an integer");
            }
            Shape::Integer { min, max } => in_range(plain, *min, *max),
            Shape::Amount { min, max, unit } => {
                in_range(parse_int(value, *unit).or(plain), *min, *max)
            }
            Shape::Ports => {
                in_range(plain, i64::MIN, 65_535)
                    || value.as_str().is_some_and(crate::forms::are_ports)
            }
            Shape::OneOf(words) => is_word(words, &python_text(value)),
            Shape::OneOfAnyCase(words) => is_word(words, &python_text(value).to_lowercase()),
            _ => return self.checked(path, value, shape),
        };
        if !result {
            self.complain(path, value, "didn't pass validation: Wrong value");
        }
    }

    fn checked(&mut self, path: &str, value: &Value, shape: &Shape) {
        let check = match shape {
            Shape::TextChecked(_) | Shape::TextOrList(_)
                if value.is_object() || value.is_number() =>
            {
                self.complain(path, value, "is not a string");
                if matches!(shape, Shape::TextOrList(_)) {
                    self.complain(path, value, "is not a list");
                }
                return;
            }
            Shape::TextOrList(check) if value.is_array() => {
                let check = *check;
                return self.list(path, value, |checker, path, item| {
                    checker.report(path, item, check);
                });
            }
            Shape::TextChecked(_) | Shape::TextOrList(_) if !value.is_string() => {
                return self.complain(path, value, "is not a string");
            }
            Shape::TextChecked(check) | Shape::TextOrList(check) | Shape::Checked(check) => *check,
            _ => return,
        };
        self.report(path, value, check);
    }

    fn report(&mut self, path: &str, value: &Value, check: schema::Check) {
        let Err(message) = check(value, &self.world) else {
            return;
        };
        if message == checks::LOOPBACK && self.world.is_one_machine() {
            let value = python_text(value);
            self.found.remarks.push(format!(
                "{path} {value} {message}: fine only as long as all members run on this machine"
            ));
            return;
        }
        let message = format!("didn't pass validation: {message}");
        // The agent cannot start without etcd, the data directory or PostgreSQL's programs, so
        // these problems are never reduced to warnings.
        let needed = ["etcd", "postgresql.data_dir", "postgresql.bin_name"];
        if needed.iter().any(|prefix| path.starts_with(prefix)) {
            let line = format!("{path} {} {message}", python_text(value));
            return self.found.problems.push(line);
        }
        self.complain(path, value, &message);
    }

    fn list(&mut self, path: &str, value: &Value, each: impl Fn(&mut Self, &str, &Value)) {
        match value {
            Value::Array(items) if items.is_empty() => {
                self.complain(path, value, "is an empty list");
            }
            Value::Array(items) => {
                for (position, item) in items.iter().enumerate() {
                    each(self, &format!("{path}.{position}"), item);
                }
            }
            _ => self.complain(path, value, "is not a list"),
        }
    }

    fn section(&mut self, doc: &Map<String, Value>, name: &str, fields: &[Field]) {
        match doc.get(name) {
            Some(Value::Object(map)) => self.fields(name, map, fields),
            Some(value) => self.complain(name, value, "is not a dictionary"),
            None => {}
        }
    }

    fn standby_cluster(&mut self, path: &str, map: &Map<String, Value>) {
        let one_of = ["host", "port", "restore_command"];
        if schema::none_of(map, &one_of) {
            for key in one_of {
                self.undefined(&join(path, key));
            }
        }
    }

    fn store(&mut self, doc: &Map<String, Value>) {
        if schema::none_of(doc, &STORES) {
            for kind in STORES {
                self.undefined(kind);
            }
        }
        for section in ["etcd", "etcd3"] {
            if let Some(Value::Object(map)) = doc.get(section) {
                let one_of = ["host", "hosts", "srv", "srv_suffix", "url", "proxy"];
                if schema::none_of(map, &one_of) {
                    for key in one_of {
                        self.undefined(&join(section, key));
                    }
                }
            }
            self.section(doc, section, schema::ETCD);
        }
    }

    fn postgresql(&mut self, doc: &Map<String, Value>) {
        match doc.get("postgresql") {
            Some(Value::Object(map)) => {
                self.fields("postgresql", map, schema::POSTGRESQL);
                self.programs();
                self.fields("postgresql", map, schema::POSTGRESQL_AFTER);
            }
            Some(value) => self.complain("postgresql", value, "is not a dictionary"),
            None => self.undefined("postgresql"),
        }
    }

    /// Checks that the required PostgreSQL programs exist.
    fn programs(&mut self) {
        if let Some(dir) = self.world.bin_dir() {
            let path = std::path::Path::new(dir);
            if !path.exists() {
                return self.found.problems.push(format!(
                    "postgresql.bin_dir  Directory '{dir}' does not exist."
                ));
            }
            if !path.is_dir() {
                return self
                    .found
                    .problems
                    .push(format!("postgresql.bin_dir  '{dir}' is not a directory."));
            }
        }
        for program in [
            "pg_ctl",
            "initdb",
            "pg_controldata",
            "pg_basebackup",
            "postgres",
            "pg_isready",
        ] {
            let name = self.world.name_of(program);
            if let Some(message) = self.world.missing_program(name) {
                self.found
                    .problems
                    .push(format!("postgresql.bin_dir  {message}"));
            }
        }
    }

    fn tags(&mut self, doc: &Map<String, Value>) {
        let Some(value) = doc.get("tags").filter(|tags| truthy(tags)) else {
            return;
        };
        let Value::Object(tags) = value else {
            return self.complain("tags", value, "is not a dictionary");
        };
        for group in schema::TAGS {
            match group {
                [flag, priority]
                    if tags.contains_key(flag.key) && tags.contains_key(priority.key) =>
                {
                    self.object(format!(
                        "tags  Multiple of ('{}', '{}') provided",
                        flag.key, priority.key
                    ));
                }
                _ => self.fields("tags", tags, group),
            }
        }
    }
}

#[cfg(test)]
mod tests;
