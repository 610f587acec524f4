//! Which options of pgBackRest `garden.backup.options` may not contain, because they would change the meaning of ours.
//!
//! Validation refuses all of them. A running agent treats them by their [`Treatment`], so that an upgrade stops no backups.
//! The worst case: a new option of pgBackRest is in no list, and is passed on.

use super::Keep;

/// What a running agent does with a refused option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Treatment {
    /// No release has accepted it, and the repository is not used.
    Mistake,
    /// It is left out of pgBackRest's file.
    Ignored,
    /// It is left out, and backups that it has kept must not expire for that reason.
    Retention,
    /// It stays in force: without it, an existing repository would not be found or read, or a new one not encrypted.
    Kept,
}

/// The advice for an option whose value the agent needs for itself.
pub(crate) const OWN: &str = "remove it";
const REPOSITORY: &str = "set garden.backup.repository instead";
const PASSPHRASE: &str = "set garden.backup.passphrase instead";
const WAL_LIMIT: &str = "set garden.backup.wal_limit instead";
const ONE_REPOSITORY: &str = "remove it: a cluster has one repository, garden.backup.repository";
const SERVER: &str =
    "remove it: the agent backs up its own server, as the section postgresql describes it";

/// Names as they are written; `*` stands for any ending.
#[rustfmt::skip]
const MISTAKES: &[(&str, &str)] = &[
    ("stanza*", "set garden.backup.stanza instead"),
    ("repo1-path* repo1-type* repo1-s3-bucket*", REPOSITORY),
    ("repo1-cipher*", PASSPHRASE),
    ("repo2* repo3* repo4*", ONE_REPOSITORY),
    ("pg1* backup-standby*", SERVER),
    ("archive-push-queue-max*", WAL_LIMIT),
    ("config* lock-path* log-level-console* log-level-stderr* recovery-option*", OWN),
];

/// Names without their index, with the deprecated spellings. The first match counts.
#[rustfmt::skip]
const OTHERS: &[(&str, Treatment, &str)] = &[
    ("repo-retention-* retention-* expire-auto archive-expire-before oldest", Treatment::Retention, "set garden.backup.keep instead"),
    ("repo-cipher-*", Treatment::Kept, PASSPHRASE),
    ("repo-type repo-host* backup-host backup-cmd backup-config backup-ssh-port backup-user", Treatment::Kept, REPOSITORY),
    ("repo-path repo-s3-bucket repo", Treatment::Ignored, REPOSITORY),
    ("archive-queue-max", Treatment::Ignored, WAL_LIMIT),
    ("pg-path pg-port pg-socket-path pg-user pg-database pg-host* db-path db-port db-socket-path db-user db-host db-cmd \
      db-config db-ssh-port online force", Treatment::Ignored, SERVER),
    ("type", Treatment::Ignored, "set garden.backup.full and garden.backup.incremental instead"),
    ("set target* repo-target-time", Treatment::Ignored, "remove it, and give the target to `gardenctl restore`"),
    ("exclude db-include db-exclude", Treatment::Ignored, "remove it: a backup and a restore must contain the whole cluster"),
    ("archive-check", Treatment::Ignored, "remove it: a backup is complete only when its WAL is in the repository"),
    ("checksum-page*", Treatment::Ignored, "remove it: the agent needs to know which backups have damaged pages"),
    ("link-* tablespace-map* archive-mode", Treatment::Ignored, "remove it: a restored copy must not use the original's directories or archive"),
    ("compress", Treatment::Ignored, "set the option compress-type instead"),
    ("resume dry-run output filter recurse sort raw ignore-missing detail-level verbose", Treatment::Ignored, OWN),
];

fn matches(patterns: &str, name: &str) -> bool {
    patterns
        .split_whitespace()
        .any(|pattern| match pattern.strip_suffix('*') {
            Some(start) => name.starts_with(start),
            None => name == pattern,
        })
}

/// The treatment of a refused option, and what to do instead; `None` if the option is allowed.
pub(crate) fn refusal(name: &str) -> Option<(Treatment, &'static str)> {
    if let Some((_, advice)) = MISTAKES.iter().find(|(names, _)| matches(names, name)) {
        return Some((Treatment::Mistake, advice));
    }
    let mut negations = ["no-", "reset-"].into_iter();
    let name = negations
        .find_map(|it| name.strip_prefix(it))
        .unwrap_or(name);
    let (first, rest) = name.split_at(name.find('-').unwrap_or(name.len()));
    let group = first.trim_end_matches(|c: char| c.is_ascii_digit());
    let index = first.trim_start_matches(group).parse().unwrap_or(1_u32);
    let plain = format!("{group}{rest}");
    match group {
        "repo" if index != 1 => Some((Treatment::Ignored, ONE_REPOSITORY)),
        "pg" | "db" if index != 1 => Some((Treatment::Ignored, SERVER)),
        _ => (OTHERS.iter().find(|(names, ..)| matches(names, &plain)))
            .map(|(_, treatment, advice)| (*treatment, *advice)),
    }
}

/// The message that refuses an option.
pub(crate) fn sentence(name: &str, advice: &str) -> String {
    let why = refusal(name).map_or("", |_| "the agent controls this option; ");
    format!(
        "garden.backup.options.{}: {why}{advice}",
        name.escape_debug()
    )
}

/// The retention that resulted when these two options each replaced their half of `keep`. `None` without them, or if
/// pgBackRest has refused their values, and so has expired nothing.
pub(crate) fn former_keep(
    number: Option<&str>,
    kind: Option<&str>,
    keep: Option<Keep>,
) -> Option<Keep> {
    number.or(kind)?;
    let (usual_kind, usual) = match keep.unwrap_or(Keep::Days(Keep::USUAL_DAYS)) {
        Keep::Days(days) => ("time", days),
        Keep::Full(count) => ("count", count),
    };
    let number = number.map_or(Some(usual), |text| text.parse().ok().filter(|n| *n > 0))?;
    match kind.unwrap_or(usual_kind) {
        "time" => Some(Keep::Days(number)),
        "count" => Some(Keep::Full(number)),
        _ => None,
    }
}

/// A value of `archive-timeout` in whole seconds, the only form that every pgBackRest reads: older versions know no
/// units, and newer ones no fractions.
pub(crate) fn seconds(text: &str) -> Option<u32> {
    // pgBackRest reads `5M` as minutes.
    let seconds = proto::typed::duration_or_seconds(&text.to_lowercase())?.as_secs_f64();
    (seconds > 0.0 && seconds <= 86400.0).then(|| seconds.ceil() as u32)
}
