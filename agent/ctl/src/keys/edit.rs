//! `edit-config`: changes the dynamic configuration in etcd, unless it was changed concurrently.

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::EditConfig;
use crate::error::{CtlError, CtlResult, says};
use crate::keys::show::config_text;
use crate::output::console::{confirm, note};
use crate::output::diff;
use crate::output::terminal::{Screen, Tone};
use crate::say;
use garden_config::limits::{self, Excess, Limit};
use garden_config::{characters, dynamic, merge, programs, rules, text, value, yaml};
use proto::config::ClusterConfig;
use proto::dcs::{Compare, Key, Op, Txn};
use serde_json::{Map, Value};
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// `edit-config`.
pub async fn edit(session: &Session, args: EditConfig) -> CtlResult<()> {
    let cluster = session
        .cluster_or(args.cluster_name.as_deref(), args.group)
        .await?;
    let Some(modified) = cluster.view.config.modified() else {
        return says(
            format!(
                "The config key does not exist in the cluster {}",
                cluster.scope
            ),
            "check the name of the cluster; the leader of a new one writes the key when it has started",
        );
    };
    let before = cluster.view.config.document().cloned().unwrap_or_default();
    let mut after = if changes_named(&args) {
        changed(&before, &args)?
    } else {
        edited(&cluster, &before)?
    };
    within_limits(limits::refusal(&before, &after))?;
    garden_config::hidden::keep(&before, &mut after)
        .or_else(|why| says(why, "nothing was changed"))?;
    // The kept values count, too.
    within_limits(limits::refusal(&before, &after))?;
    let texts = [&before, &after].map(|map| config_text(&Value::Object(map.clone())));
    let [before_text, after_text] = &texts;
    if before_text == after_text {
        if !args.quiet {
            say!("Not changed");
        }
        return Ok(());
    }
    if !args.quiet {
        show_diff(before_text, after_text);
    }
    judge(&before, &after, args.allow_invalid)?;
    let from_stdin = [&args.apply, &args.replace]
        .into_iter()
        .any(|f| f.as_deref() == Some("-"));
    if from_stdin && !args.force {
        say!("Use --force option to apply changes");
        return Err(CtlError::Failed);
    }
    if !args.force && !confirm("Apply these changes?")? {
        return Err(CtlError::Failed);
    }
    let txn = Txn::when(
        vec![Compare::Unchanged(Key::Config, modified)],
        vec![Op::put(
            Key::Config,
            Value::Object(after.clone()).to_string(),
        )],
    );
    if !cluster.commit(&txn).await? {
        return says(
            "Config modification aborted due to concurrent changes",
            "check `gardenctl show-config`, and repeat your change if it is still needed",
        );
    }
    say!("Configuration changed");
    crate::keys::overridden::report(session, &cluster, &before, &after).await;
    crate::backup::after_edit(session, &cluster, &before, &after).await
}

/// Fails if a change would exceed a limit of the dynamic configuration.
pub fn within_limits(excess: Option<Excess>) -> CtlResult<()> {
    match excess {
        None => Ok(()),
        Some(excess) => says(
            excess.to_string(),
            "the configuration was not changed. No option lifts this limit; large settings belong in the members' files",
        ),
    }
}

/// Refuses new invalid values unless `insists` (`--allow-invalid`) is set, and warns of other new mistakes. Existing mistakes
/// do not block a change.
fn judge(before: &Map<String, Value>, after: &Map<String, Value>, insists: bool) -> CtlResult<()> {
    if let Some(why) = rules::refusal(before, after) {
        return says(
            why,
            "nothing was changed. Mistakes in access rules and backup settings are always refused",
        );
    }
    let known = dynamic::problems(before);
    let mut sections = dynamic::problems(after)
        .into_iter()
        .filter(dynamic::Problem::replaces_a_section);
    if let Some(problem) = sections.find(|problem| !known.contains(problem)) {
        return says(
            problem.to_string(),
            "nothing was changed, because the whole section would be lost. Write each entry as `name: value`",
        );
    }
    for text in super::numbers::misspelt(before, after) {
        note(&text);
    }
    let old = slips(before);
    let news = |slip: &String| !old.contains(slip);
    let problems: Vec<String> = dynamic::problems(after)
        .iter()
        .map(ToString::to_string)
        .chain(garden_config::invalid_controlled(after).into_values())
        .filter(news)
        .collect();
    if !problems.is_empty() && !insists {
        return says(
            problems.join("; "),
            "nothing was changed. Correct it. If a newer agent knows this value, add --allow-invalid; the other members then keep the previous one",
        );
    }
    for slip in slips(after).iter().filter(|slip| news(slip)) {
        note(slip);
    }
    Ok(())
}

/// A message for each setting that the members reject, adjust or ignore.
pub fn slips(document: &Map<String, Value>) -> Vec<String> {
    let (usable, problems) = dynamic::usable(document, &Map::new());
    let unknown = dynamic::unknown(document);
    let problems = problems.iter().map(ToString::to_string);
    let unknown = unknown.iter().map(ToString::to_string);
    let adjusted = ClusterConfig::parse(&usable).notes;
    let all = problems.chain(unknown).chain(adjusted);
    all.chain(dynamic::ineffective(document))
        .chain(characters::in_document(document))
        .chain(garden_config::invalid_controlled(document).into_values())
        .collect()
}

fn changes_named(args: &EditConfig) -> bool {
    args.replace.is_some() || args.apply.is_some() || !args.set.is_empty() || !args.pg.is_empty()
}

/// The hint after a malformed `-s` or `-p`.
const SETTING: &str = "write KEY=VALUE, for example -s synchronous_mode=true or -p work_mem=64MB";

/// The result of all options: --replace first, then --apply, then single settings.
fn changed(before: &Map<String, Value>, args: &EditConfig) -> CtlResult<Map<String, Value>> {
    let mut document = before.clone();
    if let Some(file) = &args.replace {
        document = Map::new();
        merge::patch(&mut document, &read_document(file, before)?);
    }
    if let Some(file) = &args.apply {
        merge::patch(&mut document, &read_document(file, before)?);
    }
    let parameters = args
        .pg
        .iter()
        .map(|pair| format!("postgresql.parameters.{pair}"));
    let settings = args.set.iter().cloned().chain(parameters);
    for (setting, given) in settings.zip(args.set.iter().chain(&args.pg)) {
        let Some((path, text)) = setting.split_once('=') else {
            return says(format!("Invalid parameter setting {given}"), SETTING);
        };
        let path = merge::split_path(path.trim());
        // `merge::set` recurses once for each level.
        within_limits(Limit::Depth.check(path.len()))?;
        let is_parameter = matches!(path.as_slice(), ["postgresql", "parameters", _]);
        let value = match yaml::from_str(text) {
            // Values such as `%m [%p] ` are usual in PostgreSQL, and no parameter is a mapping.
            Ok(Value::Object(_)) | Err(_) if is_parameter => Value::from(text),
            Ok(value) => value,
            Err(err) => return says(format!("Invalid parameter setting {given}: {err}"), SETTING),
        };
        merge::set(&mut document, &path, value);
    }
    Ok(document)
}

fn read_document(file: &str, before: &Map<String, Value>) -> CtlResult<Map<String, Value>> {
    let failed = |source| CtlError::Io {
        what: format!("failed to read {file}"),
        source,
    };
    let text = text::read_argument(Path::new(file), text::SETTINGS_MIB_MAX);
    parse_document(&text.map_err(failed)?, file, before)
}

fn parse_document(
    text: &str,
    origin: &str,
    before: &Map<String, Value>,
) -> CtlResult<Map<String, Value>> {
    match yaml::from_str(text) {
        // YAML does not indent with a no-break space. The section above such a key is empty, and would be deleted.
        Ok(Value::Object(map)) => match characters::in_new_key(&map, before) {
            None => Ok(map),
            Some(found) => says(
                format!("{origin}: the key {found}"),
                "correct that line; nothing was changed",
            ),
        },
        Ok(_) => says(
            format!("{origin}: expected a YAML mapping"),
            "write keys and values, for example `ttl: 30`; nothing was changed",
        ),
        Err(err) => says(
            format!("{origin}: {err}"),
            "correct that line; nothing was changed",
        ),
    }
}

/// Lets the operator edit the text.
fn edited(cluster: &Cluster, before: &Map<String, Value>) -> CtlResult<Map<String, Value>> {
    let file = Scratch::new(&cluster.scope, &config_text(&Value::Object(before.clone())))?;
    let mut words = editor()?;
    words.push(file.0.display().to_string());
    let (program, arguments) = words.split_first().ok_or(CtlError::Aborted)?;
    let status = Command::new(program).args(arguments).status();
    let status = status.map_err(|source| CtlError::Io {
        what: format!("failed to start the editor {program}"),
        source,
    })?;
    if !status.success() {
        let code = status.code().unwrap_or(1);
        return says(
            format!("Editor exited with return code {code}"),
            "nothing was changed; set EDITOR to use another editor",
        );
    }
    let text = text::read_file(&file.0);
    let text = text.map_err(|source| CtlError::Io {
        what: format!("failed to read {}", file.0.display()),
        source,
    })?;
    parse_document(&text, "the edited configuration", before)
}

fn editor() -> CtlResult<Vec<String>> {
    let named = std::env::var("EDITOR")
        .ok()
        .and_then(|text| value::shell_words(&text));
    if let Some(words) = named.filter(|words| !words.is_empty()) {
        return Ok(words);
    }
    let found = |name: &&str| programs::find(name).is_some();
    match ["editor", "vi"].into_iter().find(found) {
        Some(name) => Ok(vec![name.to_owned()]),
        None => says(
            "EDITOR environment variable is not set. editor or vi are not available",
            "set EDITOR, or use -s KEY=VALUE or --apply FILE",
        ),
    }
}

/// A temporary file that only this user can read. It is removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn new(scope: &str, text: &str) -> CtlResult<Self> {
        let safe: String = scope
            .chars()
            .filter(|c| c.is_alphanumeric() || "-_".contains(*c))
            .collect();
        let random: String = (0..8).map(|_| fastrand::alphanumeric()).collect();
        let path = std::env::temp_dir().join(format!("{safe}-config-{random}.yaml"));
        let written = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .and_then(|mut file| file.write_all(text.as_bytes()));
        match written {
            Ok(()) => Ok(Self(path)),
            Err(source) => Err(CtlError::Io {
                what: format!("failed to write {}", path.display()),
                source,
            }),
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

fn show_diff(before: &str, after: &str) {
    let screen = Screen::of_output();
    for line in diff::unified(before, after) {
        let tone = match line.chars().next() {
            Some('+') => Some(Tone::Good),
            Some('-') => Some(Tone::Bad),
            Some('@') => Some(Tone::Strong),
            _ => None,
        };
        crate::sayn!("{}\n", screen.paint(tone, &line));
    }
}
