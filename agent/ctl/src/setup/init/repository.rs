//! The options that name a repository, and its keys.

use crate::args::Repository;
use crate::error::{CtlResult, says};
use crate::output::console;
use crate::setup::bundle::set;
use crate::setup::files::{self, Access};
use crate::setup::host::ETC;
use crate::setup::kept::{Kept, RECORD, Record};
use garden_config::backup::{S3, Syntax};
use garden_config::{Location, merge};
use serde_json::{Value, json};

const ADVICE: &str = "nothing was written; see `gardenctl init --help`";

/// The repository, for a message.
pub fn place(record: &Record) -> &str {
    let place = record.backup.0.get("repository").and_then(Value::as_str);
    place.unwrap_or("none")
}

/// Enters the options. What they leave out stays.
pub fn apply(options: &Repository, kept: &mut Kept) -> CtlResult<()> {
    let mut put = |is_own: bool, path: &[&str], value: Value| {
        let (shared, own) = &mut kept.record.backup;
        if let Value::Object(section) = if is_own { own } else { shared } {
            merge::set(section, path, value);
        }
    };
    let mut is_for_s3 = false;
    for (key, text) in [
        ("endpoint", &options.s3_endpoint),
        ("region", &options.s3_region),
    ] {
        let Some(text) = text else { continue };
        if !Syntax::Line.accepts(text) {
            return says(
                format!("--s3-{key}: expected {}", Syntax::Line.expected()),
                ADVICE,
            );
        }
        put(false, &["s3", key], json!(text));
        is_for_s3 = true;
    }
    let paths = [
        ("key", &options.s3_key_file),
        ("secret", &options.s3_secret_file),
        ("ca", &options.s3_ca_file),
    ];
    for (key, path) in paths {
        let Some(path) = path else { continue };
        let text = files::read(path)?.trim().replace("\r\n", "\n");
        if text.is_empty() || (key != "ca" && !Syntax::Line.accepts(&text)) {
            return says(
                format!("{} is empty, or has more than the key", path.display()),
                "put only the key into the file, in one line",
            );
        }
        kept.files.insert(format!("s3.{key}"), text + "\n");
        put(
            true,
            &["s3", &format!("{key}_file")],
            json!(format!("{ETC}/s3.{key}")),
        );
        is_for_s3 = true;
    }
    if let Some(place) = options.backup.as_deref().filter(|place| *place != "none") {
        put(false, &["check"], Value::Null);
        put(false, &["repository"], json!(place));
    }
    if let Some(stanza) = &options.stanza {
        if !Syntax::Stanza.accepts(stanza) {
            return says(
                format!("--stanza: expected {}", Syntax::Stanza.expected()),
                ADVICE,
            );
        }
        set(&mut kept.record.backup.0, "", "stanza", stanza.as_str());
    }
    match problem(kept, is_for_s3) {
        Some(problem) => says(problem, ADVICE),
        None => Ok(()),
    }
}

fn problem(kept: &mut Kept, is_for_s3: bool) -> Option<String> {
    let location = place(&kept.record).parse::<Location>();
    let has_backups = kept.record.backup.0.get("repository").is_some();
    let (shared, own) = &mut kept.record.backup;
    let bucket = match location {
        Err(why) if has_backups => return Some(format!("--backup: {why}, or none")),
        Ok(Location::S3 { bucket, .. }) => bucket,
        _ if is_for_s3 => return Some("the options --s3-… need --backup s3://bucket/path".into()),
        _ => {
            // The backups were copied from S3 to a directory.
            for section in [shared, own].into_iter().filter_map(Value::as_object_mut) {
                section.shift_remove("s3");
            }
            kept.files.retain(|name, _| !name.starts_with("s3."));
            return None;
        }
    };
    if ["s3.key", "s3.secret"]
        .iter()
        .any(|name| !kept.files.contains_key(*name))
    {
        return Some("S3 needs --s3-key-file and --s3-secret-file".into());
    }
    let endpoint = shared.pointer("/s3/endpoint").and_then(Value::as_str);
    if let Some(why) = endpoint.and_then(S3::refusal) {
        return Some(format!("--s3-endpoint: {why}"));
    }
    if bucket.contains('.') {
        console::note(&format!(
            "the name of the bucket {bucket} has a dot, which pgBackRest refuses before version 2.58. Debian 12 \
             and 13 have older versions: install a newer one on each host, or use a bucket without a dot"
        ));
    }
    None
}

/// Saves the location and the keys that options are about to replace, because the new ones may be wrong.
pub fn keep_former(before: &Kept, after: &Kept) -> CtlResult<()> {
    let is_replaced = |(name, text): (&String, &String)| after.files.get(name) != Some(text);
    if before.record.backup == after.record.backup && !before.files.iter().any(is_replaced) {
        return Ok(());
    }
    let mut dirs = (1..).map(|number| before.dir.join(format!("replaced-{number}")));
    let dir = dirs.find(|dir| !dir.exists()).unwrap_or_default();
    files::make_dir(&dir, 0o700)?;
    let record = format!("{:#}\n", json!(before.record));
    files::write(dir.join(RECORD), record, Access::PRIVATE)?;
    for (name, text) in &before.files {
        files::write(dir.join(name), text, Access::PRIVATE)?;
    }
    crate::say!(
        "==> {} has the former repository and its keys",
        dir.display()
    );
    Ok(())
}
