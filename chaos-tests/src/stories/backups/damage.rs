//! Changes files as a bad disk or a wrong clock would.

use crate::Member;
use crate::procedures::shell;
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Inverts 64 bytes at an offset.
pub(super) fn garble(file: &Path, offset: u64) -> Result<()> {
    let opened = OpenOptions::new().read(true).write(true).open(file);
    let opened = opened.with_context(|| format!("open {}", file.display()))?;
    let mut bytes = [0; 64];
    opened.read_exact_at(&mut bytes, offset)?;
    Ok(opened.write_all_at(&bytes.map(|byte| !byte), offset)?)
}

/// Removes the second half of a file.
pub(super) fn truncate(file: &Path) -> Result<()> {
    let opened = OpenOptions::new().write(true).open(file)?;
    Ok(opened.set_len(opened.metadata()?.len() / 2)?)
}

/// Makes each backup in `backup.info` this many days older, and renews the file's checksum.
pub(super) fn age(member: &Member, info: &Path, days: i64) -> Result<()> {
    let (mut text, mut sections) = (String::new(), Vec::<(String, Vec<String>)>::new());
    for line in fs::read_to_string(info)?.lines() {
        if let Some(name) = line.strip_prefix('[') {
            sections.push((name.replace(']', ""), Vec::new()));
            text += &format!("{line}\n");
        }
        let entry = line.split_once('=');
        let Some((key, value)) = entry.filter(|(key, _)| *key != "backrest-checksum") else {
            continue;
        };
        let mut value: Value = serde_json::from_str(value)?;
        for name in ["backup-timestamp-start", "backup-timestamp-stop"] {
            if let Some(time) = value.get_mut(name) {
                *time = json!(time.as_i64().context("a time")? - days * 86_400);
            }
        }
        text += &format!("{key}={value}\n");
        let section = sections.last_mut().context("a section")?;
        section.1.push(format!("\"{key}\":{value}"));
    }
    sections.retain(|(_, keys)| !keys.is_empty());
    let object =
        |(name, keys): &(String, Vec<String>)| format!("\"{name}\":{{{}}}", keys.join(","));
    let all = Vec::from_iter(sections.iter().map(object)).join(",");
    fs::write(member.dir.join("summed"), format!("{{{all}}}"))?;
    let sum = shell(member, "sha1sum summed")?;
    let sum = sum.get(..40).context("a checksum")?;
    text += &format!("backrest-checksum=\"{sum}\"\n");
    fs::write(info, &text)?;
    Ok(fs::write(info.with_extension("info.copy"), text)?)
}
