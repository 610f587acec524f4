//! `--dump`: fetches a table from a copy. The file gets its name only when it is complete, and replaces no other.
//!
//! At worst, a command that is killed leaves a private file whose name ends in `.partial`.

use super::REMOVE;
use super::member::Member;
use crate::access::progress::Progress;
use crate::error::{CtlError, CtlResult, chain, says};
use crate::say;
use garden_backup::copy::{Dump, DumpRequest, Status, Table};
use garden_config::layout::with_suffix;
use hyper::Method;
use serde_json::json;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const ROUTE: &str = "garden/copy/dump";

/// A file beside the dump, which is removed when this is dropped.
struct Partial(File, PathBuf);

impl Partial {
    fn create(file: &Path) -> io::Result<Self> {
        let path = with_suffix(file, &format!("{:08x}.partial", fastrand::u32(..)));
        let mut options = OpenOptions::new();
        let opened = options.write(true).create_new(true).mode(0o600).open(&path);
        Ok(Self(opened?, path))
    }

    fn complete(self, file: &Path) -> io::Result<()> {
        self.0.sync_all()?;
        match fs::hard_link(&self.1, file) {
            // Some file systems have no links.
            Err(_) if file.symlink_metadata().is_err() => fs::rename(&self.1, file)?,
            linked => linked?,
        }
        garden_client::durable::sync_parent(file)
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.1);
    }
}

fn unwritable(file: &Path) -> impl Fn(io::Error) -> CtlError {
    let what = format!("failed to write {}", file.display());
    move |source| CtlError::Io {
        what: what.clone(),
        source,
    }
}

/// Fails if the file could not be written, before hours are spent on a recovery.
pub fn check(file: &Path) -> CtlResult<()> {
    if file.symlink_metadata().is_ok() {
        let text = format!("{} exists already", file.display());
        return says(text, "name a new file");
    }
    Partial::create(file).map(drop).map_err(unwritable(file))
}

/// Fails if the member would not hand out data.
pub async fn check_access(member: Member<'_>) -> CtlResult<()> {
    member.send(Method::GET, ROUTE, None).await.map(drop)
}

/// Writes a table of an open copy to `file`. After a failure the copy stays, so that it need not be made again.
pub async fn fetch(member: Member<'_>, copy: &Status, table: Table, file: &Path) -> CtlResult<()> {
    let body = Some(json!(DumpRequest { id: copy.id, table }));
    member.send(Method::POST, ROUTE, body).await?;
    let fetched = match member.opened(copy.id).await?.dump {
        Some(Ok(dump)) => match download(member, &dump, file).await {
            Ok(()) => Ok(dump),
            Err(err) => Err(chain(&err)),
        },
        Some(Err(why)) => Err(why),
        None => Err(String::from("the agent has made no dump")),
    };
    let Dump { rows, table, .. } = fetched.or_else(|why| {
        says(
            format!("{} was not written: {why}", file.display()),
            format!(
                "the copy on {} stays open. Try again with `gardenctl restore --copy --table TABLE --dump FILE`, or run `{REMOVE}`",
                member.name
            ),
        )
    })?;
    say!("Wrote {table} with {rows} rows to {}.", file.display());
    say!("To load it: psql -X -1 -v ON_ERROR_STOP=1 -d DATABASE -f FILE");
    Ok(())
}

async fn download(member: Member<'_>, dump: &Dump, file: &Path) -> CtlResult<()> {
    let mut partial = Partial::create(file).map_err(unwritable(file))?;
    let progress = Progress::start(format!("writing {}", file.display()));
    let mut done = 0;
    while done < dump.bytes {
        progress.show(&format!("{} MB of {} MB", done >> 20, dump.bytes >> 20));
        let endpoint = format!("{ROUTE}?id={}&offset={done}", dump.id);
        let part = member.send(Method::GET, &endpoint, None).await?.body;
        if part.is_empty() {
            break;
        }
        partial.0.write_all(&part).map_err(unwritable(file))?;
        done += part.len() as u64;
    }
    progress.clear();
    if done != dump.bytes {
        let text = format!("{done} bytes have arrived instead of {}", dump.bytes);
        return says(text, "repeat the command");
    }
    partial.complete(file).map_err(unwritable(file))
}
