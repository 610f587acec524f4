//! Generates the tables of the configuration page, in which each key appears once.

use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The sections that have a table of their own, and the name of that table. The first match counts.
const SECTIONS: [(&str, &str); 8] = [
    ("postgresql.authentication.superuser.", "login"),
    ("postgresql.authentication.replication.", "login"),
    ("postgresql.authentication.rewind.", "login"),
    ("garden.pooler_authentication.", "login"),
    ("bootstrap.dcs.garden.backup.", "backup"),
    ("garden.backup.", "backup"),
    ("bootstrap.dcs.garden.", "garden-dynamic"),
    ("garden.", "garden-local"),
];

/// Adjacent keys with the same default and meaning.
struct Row {
    keys: Vec<String>,
    cells: String,
}

/// The tables by their names on the page.
pub fn tables() -> Vec<(&'static str, String)> {
    let mut tables: BTreeMap<&str, Vec<Row>> = BTreeMap::new();
    for described in garden_config::keys::all() {
        let path: &str = &described.path;
        let (table, key) = SECTIONS
            .iter()
            .find_map(|(prefix, table)| Some((*table, path.strip_prefix(prefix)?)))
            .unwrap_or(("keys", path));
        let default = match described.key.default {
            plain @ ("" | "required") => plain.to_owned(),
            text => format!("`{text}`"),
        };
        let key = format!("`{key}`");
        let cells = format!("{default} | {}", described.key.meaning);
        let rows = tables.entry(table).or_default();
        if rows
            .iter()
            .any(|row| row.cells == cells && row.keys.contains(&key))
        {
            continue;
        }
        match rows.last_mut() {
            Some(last) if last.cells == cells => last.keys.push(key),
            _ => rows.push(Row {
                keys: vec![key],
                cells,
            }),
        }
    }
    tables
        .into_iter()
        .map(|(name, rows)| (name, markdown(&rows)))
        .collect()
}

fn markdown(rows: &[Row]) -> String {
    let mut text = String::from("| key | default | meaning |\n|---|---|---|\n");
    for row in rows {
        writeln!(text, "| {} | {} |", row.keys.join(", "), row.cells).expect("text");
    }
    text
}
