//! The values that PostgreSQL was last given. They are read from `postgresql.conf`, which outlasts a restart of the agent
//! and is part of every clone.

use super::settings::Settings;
use super::{ConfError, at, main_file};
use crate::postgres::context::PgContext;
use garden_client::disk::{DISK_LIMIT, on_disk, read_small};

/// The settings in the current `postgresql.conf`, without those of included files. Empty if there is no such file.
pub(super) async fn read(ctx: &PgContext) -> Result<Settings, ConfError> {
    let path = main_file(&ctx.config().postgresql);
    let read = on_disk(move || read_small(&path).map_err(at("read", &path)));
    let text = read.await.ok_or(ConfError::Hung(DISK_LIMIT))??;
    let text = text.unwrap_or_default();
    Ok(String::from_utf8_lossy(&text)
        .lines()
        .filter_map(setting)
        .collect())
}

/// Reads a line as the agent and Patroni write it: the inverse of [`super::escape`].
fn setting(line: &str) -> Option<(String, String)> {
    let (name, quoted) = line.split_once(" = '")?;
    let mut chars = quoted.strip_suffix('\'')?.chars();
    let mut value = String::new();
    while let Some(c) = chars.next() {
        value.push(match c {
            '\'' => chars.next().filter(|next| *next == '\'')?,
            '\\' => match chars.next()? {
                'n' => '\n',
                'r' => '\r',
                other => other,
            },
            other => other,
        });
    }
    Some((name.to_ascii_lowercase(), value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_written_value_is_read_back(value in "\\PC*|[\n\rn '=\\\\]*") {
            let line = format!("TimeZone = '{}'", super::super::escape(&value));
            prop_assert_eq!(setting(&line), Some(("timezone".to_owned(), value)));
        }
    }
}
