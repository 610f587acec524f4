//! Validates the names and values of PostgreSQL parameters.
//!
//! The agent has no table of parameters. `postgres -C` with a configuration file checks names, types, ranges,
//! enumerations and the syntax of `synchronous_standby_names`. That takes about 10 ms, touches no data directory, and
//! uses the version that will read the real file. Its errors name the parameter and the limits, so the value is removed
//! or clamped, and the check is repeated. A parameter that had an accepted value before keeps that value instead (S12).
//!
//! The file is anonymous, because values may be secrets that must not appear on disk or in the process list.

pub use super::units::{Setting, human, parse_bool, parse_int};

use super::{ConfError, earlier, escape};
use crate::postgres::context::{Checked, PgContext, ProgramError, SHORT_PROGRAM_LIMIT};
use garden_config::{RECOVERY, hidden};
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write as _};

/// These parameters are set on the command line and never written to the file.
const NEVER_WRITTEN: [&str; 2] = ["config_file", "data_directory"];

/// In a configuration file these words name other files, whose errors would make PostgreSQL ignore every reload.
const DIRECTIVES: [&str; 3] = ["include", "include_dir", "include_if_exists"];

/// The longest value of a parameter in [`SPEECH`]. Linux limits one argument of a program to 128 KiB.
const ARGUMENT_BYTES_MAX: usize = 100_000;

/// Parameters that change the format of error messages, with the value that [`Complaint`] can
/// parse. On the command line, the configured value is followed by the value listed here, so the
/// configured value is validated but has no effect.
const SPEECH: [(&str, &str); 5] = [
    ("lc_messages", "C"),
    ("log_destination", "stderr"),
    ("log_error_verbosity", "default"),
    ("log_line_prefix", ""),
    ("log_min_messages", "warning"),
];

/// Whether a parameter is a recovery parameter. Those are written only for standbys.
pub fn is_recovery_setting(name: &str) -> bool {
    RECOVERY.contains(&name)
}

/// Validates the settings with `postgres -C`, and logs those that are kept, removed or clamped. The last verdict is cached.
///
/// The worst case of keeping a value: a member that has never had a valid one in its role keeps that of its previous
/// role, or of the source of its clone. `doctor` fails until the value is corrected.
pub async fn check(
    ctx: &PgContext,
    settings: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, ConfError> {
    let known = ctx.judged(&settings);
    let is_new = known.is_none();
    let mut checked = match known {
        Some(known) => known,
        None => judge(ctx, settings.clone()).await?,
    };
    let kept = last_accepted(ctx, &checked.invalid).await?;
    if is_new {
        for warning in &checked.warnings {
            tracing::warn!("{warning}");
        }
        for (name, warning) in &checked.invalid {
            match kept.contains_key(name) {
                true => tracing::error!(
                    "the new value of parameter={name} is invalid; the last accepted value stays in force"
                ),
                false => tracing::warn!("{warning}"),
            }
        }
        ctx.remember_judged(settings, checked.clone());
    }
    checked.settings.extend(kept);
    Ok(checked.settings)
}

/// The earlier values of the `invalid` parameters. They are validated again, because another version of PostgreSQL may
/// have accepted them.
async fn last_accepted(
    ctx: &PgContext,
    invalid: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, ConfError> {
    if invalid.is_empty() {
        return Ok(BTreeMap::new());
    }
    let mut values = earlier::read(ctx).await?;
    values.retain(|name, _| invalid.contains_key(name));
    if values.is_empty() {
        return Ok(values);
    }
    Ok(judge(ctx, values).await?.settings)
}

/// The configured parameters whose values PostgreSQL rejected in the last validation.
pub fn invalid_values(ctx: &PgContext) -> Vec<String> {
    ctx.invalid_values()
}

/// The configured parameters that PostgreSQL rejected in the last validation.
pub fn left_out(ctx: &PgContext) -> Vec<String> {
    let mut names = ctx.left_out();
    names.retain(|name| !NEVER_WRITTEN.contains(&name.as_str()));
    names
}

/// Runs `postgres -C` until it accepts the settings, at most twice per setting plus once.
async fn judge(
    ctx: &PgContext,
    settings: BTreeMap<String, String>,
) -> Result<Checked, ProgramError> {
    let mut checked = Checked {
        settings,
        ..Checked::default()
    };
    checked
        .settings
        .retain(|name, _| !NEVER_WRITTEN.contains(&name.as_str()));
    checked.remove_unwritable();
    let mut clamped = BTreeSet::new();
    for _ in 0..=2 * checked.settings.len() {
        let Some(complaints) = ask(ctx, &checked.settings, usize::MAX).await? else {
            break;
        };
        let mut understood = false;
        for complaint in &complaints {
            understood |= checked.apply(complaint, &mut clamped);
        }
        if !understood {
            // Without a culprit, the error concerns none of these settings, and the real start will report it.
            let Some(name) = culprit(ctx, &checked.settings).await? else {
                break;
            };
            checked.apply(&Complaint::Invalid(name), &mut clamped);
        }
    }
    Ok(checked)
}

/// Finds by bisection the first setting that makes `postgres -C` fail with an error that names no parameter. Left in the
/// file, it could make PostgreSQL ignore every reload, also that of a promotion.
async fn culprit(
    ctx: &PgContext,
    settings: &BTreeMap<String, String>,
) -> Result<Option<String>, ProgramError> {
    let fails = |count: usize| ask(ctx, settings, count);
    let (mut good, mut bad) = (0, settings.len());
    if fails(good).await?.is_some() || fails(bad).await?.is_none() {
        return Ok(None);
    }
    while bad - good > 1 {
        let middle = good.midpoint(bad);
        match fails(middle).await? {
            Some(_) => bad = middle,
            None => good = middle,
        }
    }
    Ok(settings.keys().nth(good).cloned())
}

/// Runs `postgres -C` once with the first `count` settings, and returns its errors if it fails. Unknown names hide errors
/// in values, so the next run may find more.
async fn ask(
    ctx: &PgContext,
    settings: &BTreeMap<String, String>,
    count: usize,
) -> Result<Option<Vec<Complaint>>, ProgramError> {
    // `postgres` runs as root only if `-C` comes first. `-D /` is used because `/` has no `postgresql.auto.conf`.
    let mut args: Vec<String> = ["-C", "data_directory", "-D", "/", "-c"]
        .map(str::to_owned)
        .into();
    args.push(String::from("config_file=/proc/self/fd/0"));
    let mut text = String::new();
    for (name, value) in settings.iter().take(count) {
        match SPEECH.iter().find(|(speech, _)| speech == name) {
            Some((_, plain)) => {
                for value in [value.as_str(), plain] {
                    args.extend([String::from("-c"), format!("{name}={value}")]);
                }
            }
            None => text.push_str(&format!("{name} = '{}'\n", escape(value))),
        }
    }
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let file = nameless_file(&text).map_err(|source| ProgramError::Spawn {
        program: ctx.bin("postgres").display().to_string(),
        source,
    })?;
    let printed = ctx
        .run_with_input("postgres", &args, file.into(), SHORT_PROGRAM_LIMIT)
        .await?;
    if printed.status.success() {
        return Ok(None);
    }
    let lines = printed.stderr.lines();
    Ok(Some(lines.filter_map(Complaint::parse).collect()))
}

/// An anonymous file in memory. Unlike a pipe, it can be opened repeatedly through `/proc/self/fd`, as PostgreSQL does.
fn nameless_file(text: &str) -> io::Result<File> {
    let mut file = File::from(memfd_create("settings", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(text.as_bytes())?;
    Ok(file)
}

/// An error that `postgres -C` reports about a setting.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Complaint {
    /// There is no such setting in this version.
    Unknown(String),
    /// The parameter requires a Boolean value.
    NotBoolean(String),
    /// The value is refused for another reason.
    Invalid(String),
    /// The value is out of range. Value and limits are in the parameter's base unit.
    OutOfRange {
        name: String,
        value: f64,
        min: String,
        max: String,
    },
}

impl Complaint {
    /// Parses the untranslated messages of `guc.c` in PostgreSQL 14 to 18. Errors in the file have the level LOG.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let (_, text) = line.split_once("LOG:").or(line.split_once("FATAL:"))?;
        let text = text.trim();
        let quoted = |text: &str| Some(text.split_once('"')?.1.split_once('"')?.0.to_owned());
        if let Some(rest) = text.strip_prefix("unrecognized configuration parameter") {
            return quoted(rest).map(Self::Unknown);
        }
        if let Some((before, after)) = text.split_once(" is outside the valid range for parameter ")
        {
            let limits = after.rsplit_once('(')?.1.trim_end_matches(')');
            let (min, max) = limits.split_once("..")?;
            let number = |t: &str| t.split_whitespace().next().map(str::to_owned);
            return Some(Self::OutOfRange {
                name: quoted(after)?,
                value: number(before)?.parse().ok()?,
                min: number(min)?,
                max: number(max)?,
            });
        }
        if text.starts_with("parameter ") && text.contains("requires a Boolean value") {
            return quoted(text).map(Self::NotBoolean);
        }
        let refused = text.starts_with("invalid value for parameter")
            || text.starts_with("parameter ")
            || text.contains(" parameter \"")
            || text.starts_with("permission denied to set parameter")
            || text.starts_with("invalid configuration parameter name");
        let name = text
            .split_once("parameter")
            .and_then(|(_, rest)| quoted(rest));
        refused.then_some(()).and(name).map(Self::Invalid)
    }
}

/// Whether a parameter name is valid in a configuration file: one word, or two with a dot between them (`guc-file.l`).
fn is_writable(name: &str) -> bool {
    let word = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii())
            && word
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || c == '_' || !c.is_ascii())
    };
    match name.split_once('.') {
        Some((class, name)) => word(class) && word(name),
        None => word(name) && !DIRECTIVES.contains(&name),
    }
}

impl Checked {
    /// Removes settings that would cause a syntax error in the file, or be truncated at a NUL character.
    fn remove_unwritable(&mut self) {
        self.settings.retain(|name, value| {
            let is_argument = SPEECH.iter().any(|(speech, _)| speech == name);
            let why = if value.contains('\0') {
                "has a NUL character"
            } else if is_argument && value.len() > ARGUMENT_BYTES_MAX {
                "is too long"
            } else if is_writable(name) {
                return true;
            } else {
                let value = hidden::parameter(name, value.clone());
                self.warnings.push(format!(
                    "Removing unexpected parameter={name} value={value} from the config"
                ));
                return false;
            };
            let warning = format!("Removing parameter={name} from the config: its value {why}");
            self.invalid.insert(name.clone(), warning);
            false
        });
    }

    /// Removes or clamps the setting that the error names. Returns `false` if there is no such setting.
    fn apply(&mut self, complaint: &Complaint, clamped: &mut BTreeSet<String>) -> bool {
        let (Complaint::Unknown(name)
        | Complaint::NotBoolean(name)
        | Complaint::Invalid(name)
        | Complaint::OutOfRange { name, .. }) = complaint;
        // `postgres` prints names in their canonical case (`TimeZone`); the agent's names are in
        // lower case.
        let key = self
            .settings
            .keys()
            .find(|key| key.eq_ignore_ascii_case(name))
            .cloned();
        let Some((key, old)) = key.and_then(|key| self.settings.remove_entry(&key)) else {
            return false;
        };
        // A misspelt name may be that of a command, with a key in it.
        let old = match matches!(complaint, Complaint::Unknown(_)) || hidden::is_secret_name(&key) {
            true => hidden::parameter(&key, old),
            false => old,
        };
        let warning = match complaint {
            Complaint::Unknown(_) => {
                format!("Removing unexpected parameter={key} value={old} from the config")
            }
            Complaint::NotBoolean(_) => {
                format!(
                    "Removing bool parameter={key} from the config due to the invalid value={old}"
                )
            }
            Complaint::OutOfRange {
                value, min, max, ..
            } if clamped.insert(key.clone()) => {
                let low = min.parse::<f64>().is_ok_and(|min| *value < min);
                let (how, limit) = if low {
                    ("low, increasing", min)
                } else {
                    ("big, decreasing", max)
                };
                self.settings.insert(key.clone(), limit.clone());
                format!("Value={old} of parameter={key} is too {how} to {limit}")
            }
            Complaint::Invalid(_) | Complaint::OutOfRange { .. } => {
                format!("Removing parameter={key} from the config due to the invalid value={old}")
            }
        };
        match complaint {
            Complaint::Unknown(_) => self.warnings.push(warning),
            _ => drop(self.invalid.insert(key, warning)),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};
    use proptest::prelude::*;

    fn complain(name: &str, value: &str, line: &str, expected: &Expect) {
        let mut checked = Checked {
            settings: BTreeMap::from([(name.to_owned(), value.to_owned())]),
            ..Checked::default()
        };
        let complaint = Complaint::parse(line).expect("understood");
        assert!(checked.apply(&complaint, &mut BTreeSet::new()));
        checked.warnings.extend(checked.invalid.into_values());
        expected.assert_debug_eq(&(checked.settings, checked.warnings));
    }

    #[test]
    fn values_out_of_range_are_clamped_with_both_spellings_of_the_limits() {
        let expected = expect![[r#"
            (
                {
                    "shared_buffers": "16",
                },
                [
                    "Value=10 of parameter=shared_buffers is too low, increasing to 16",
                ],
            )
        "#]];
        for limits in ["(16 .. 1073741823)", "(16 8kB .. 1073741823 8kB)"] {
            let line = format!(
                "2026 GMT [1] FATAL:  10 8kB is outside the valid range for parameter \
                 \"shared_buffers\" {limits}"
            );
            complain("shared_buffers", "10", &line, &expected);
        }
    }

    #[test]
    fn unknown_and_invalid_settings_are_removed() {
        complain(
            "foo",
            "1",
            "FATAL:  unrecognized configuration parameter \"foo\"",
            &expect![[r#"
                (
                    {},
                    [
                        "Removing unexpected parameter=foo value=1 from the config",
                    ],
                )
            "#]],
        );
        complain(
            "timezone",
            "x",
            "FATAL:  invalid value for parameter \"TimeZone\": \"x\"",
            &expect![[r#"
                (
                    {},
                    [
                        "Removing parameter=timezone from the config due to the invalid value=x",
                    ],
                )
            "#]],
        );
        complain(
            "hot_standby",
            "maybe",
            "FATAL:  parameter \"hot_standby\" requires a Boolean value",
            &expect![[r#"
                (
                    {},
                    [
                        "Removing bool parameter=hot_standby from the config due to the invalid value=maybe",
                    ],
                )
            "#]],
        );
    }

    #[test]
    fn unrelated_errors_are_not_attributed_to_a_setting() {
        assert_eq!(
            Complaint::parse("postgres: could not access directory \"/x\""),
            None
        );
        assert_eq!(
            Complaint::parse("FATAL:  could not map anonymous shared memory"),
            None
        );
    }

    proptest! {
        #[test]
        fn parsing_error_messages_never_panics(text in "\\PC*") {
            let _ = Complaint::parse(&format!("FATAL: {text}"));
        }
    }
}
