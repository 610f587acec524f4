//! Validates the names and values of PostgreSQL parameters.
//!
//! The agent has no table of parameters. `postgres -C` with a configuration file checks names, types, ranges,
//! enumerations and the syntax of `synchronous_standby_names`. That takes about 10 ms, touches no data directory, and
//! uses the version that will read the real file. Its errors name the parameter and the limits, so the value is removed
//! or clamped, and the check is repeated.
//!
//! The file is anonymous, because values may be secrets that must not appear on disk or in the process list.

pub use super::units::{Setting, human, parse_bool, parse_int};

use super::escape;
use crate::postgres::context::{PgContext, ProgramError, SHORT_PROGRAM_LIMIT};
use garden_config::RECOVERY;
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write as _};

/// These parameters are set on the command line and never written to the file.
const NEVER_WRITTEN: [&str; 2] = ["config_file", "data_directory"];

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

/// The valid settings, and a warning for each invalid one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Checked {
    settings: BTreeMap<String, String>,
    warnings: Vec<String>,
}

/// Validates the settings with `postgres -C`, and logs those that are removed or clamped. The last result is cached.
pub async fn check(
    ctx: &PgContext,
    settings: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, ProgramError> {
    if let Some(known) = ctx.judged(&settings) {
        return Ok(known);
    }
    let checked = judge(ctx, settings.clone()).await?;
    for warning in &checked.warnings {
        tracing::warn!("{warning}");
    }
    ctx.remember_judged(settings, checked.settings.clone());
    Ok(checked.settings)
}

/// The configured parameters that PostgreSQL rejected in the last validation.
pub fn left_out(ctx: &PgContext) -> Vec<String> {
    let mut names = ctx.left_out();
    names.retain(|name| !NEVER_WRITTEN.contains(&name.as_str()));
    names
}

/// Runs `postgres -C` until it accepts the settings, at most once per setting plus once.
async fn judge(
    ctx: &PgContext,
    settings: BTreeMap<String, String>,
) -> Result<Checked, ProgramError> {
    let mut checked = Checked {
        settings,
        warnings: Vec::new(),
    };
    checked
        .settings
        .retain(|name, _| !NEVER_WRITTEN.contains(&name.as_str()));
    checked.remove_unwritable();
    let mut clamped = BTreeSet::new();
    for _ in 0..=checked.settings.len() {
        let complaints = ask(ctx, &checked.settings).await?;
        let mut understood = false;
        for complaint in &complaints {
            understood |= checked.apply(complaint, &mut clamped);
        }
        if !understood {
            // There is no error, or the error concerns none of these settings and the real start will report it.
            break;
        }
    }
    Ok(checked)
}

/// Runs `postgres -C` once and returns its errors. Unknown names hide errors in values, so the next run may find more.
async fn ask(
    ctx: &PgContext,
    settings: &BTreeMap<String, String>,
) -> Result<Vec<Complaint>, ProgramError> {
    // `postgres` runs as root only if `-C` comes first. `-D /` is used because `/` has no `postgresql.auto.conf`.
    let mut args: Vec<String> = ["-C", "data_directory", "-D", "/", "-c"]
        .map(str::to_owned)
        .into();
    args.push(String::from("config_file=/proc/self/fd/0"));
    let mut text = String::new();
    for (name, value) in settings {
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
        return Ok(Vec::new());
    }
    Ok(printed
        .stderr
        .lines()
        .filter_map(Complaint::parse)
        .collect())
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
                .all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '$' || !c.is_ascii())
    };
    match name.split_once('.') {
        Some((class, name)) => word(class) && word(name),
        None => word(name),
    }
}

impl Checked {
    /// Removes settings that would cause a syntax error in the file, or be truncated at a NUL character.
    fn remove_unwritable(&mut self) {
        let Self { settings, warnings } = self;
        settings.retain(|name, value| {
            let cut = value.contains('\0');
            if cut {
                warnings.push(format!(
                    "Removing parameter={name} from the config: its value has a NUL character"
                ));
            } else if !is_writable(name) {
                warnings.push(format!(
                    "Removing unexpected parameter={name} value={value} from the config"
                ));
            }
            !cut && is_writable(name)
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
        self.warnings.push(warning);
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
            warnings: Vec::new(),
        };
        let complaint = Complaint::parse(line).expect("understood");
        assert!(checked.apply(&complaint, &mut BTreeSet::new()));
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
