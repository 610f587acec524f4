//! Shortens the generated page of `gardenctl`: an argument that several commands share is described once.

/// The number of commands from which an identical row counts as shared.
const SHARED_FROM: usize = 5;

/// The first two lines of each table.
const HEAD: &str = "| argument | default | |\n|---|---|---|";

/// Moves the shared rows into one table before the first command. Each command still names its shared arguments.
pub fn without_repeats(page: &str) -> String {
    let is_shared = |row: &&str| page.lines().filter(|line| line == row).count() >= SHARED_FROM;
    let mut shared: Vec<&str> = Vec::new();
    let mut paragraphs = Vec::new();
    for paragraph in page.split("\n\n") {
        let Some(rows) = paragraph.strip_prefix(HEAD) else {
            paragraphs.push(paragraph.to_owned());
            continue;
        };
        let mut names = Vec::new();
        let mut own = Vec::new();
        for row in rows.trim().lines() {
            // A name has one shared meaning. A command with another meaning keeps its row.
            if is_shared(&row) && !shared.iter().any(|known| name(known) == name(row)) {
                shared.push(row);
            }
            if shared.contains(&row) {
                names.push(name(row));
            } else {
                own.push(row);
            }
        }
        if !names.is_empty() {
            paragraphs.push(format!(
                "[Shared](#shared-arguments): {}.",
                names.join(", ")
            ));
        }
        if !own.is_empty() {
            paragraphs.push(format!("{HEAD}\n{}", own.join("\n")));
        }
    }
    let table = format!("### Shared arguments\n\n{HEAD}\n{}", shared.join("\n"));
    paragraphs.insert(1, table);
    paragraphs.join("\n\n")
}

/// The first cell of a row.
fn name(row: &str) -> &str {
    row.trim_start_matches("| ")
        .split(" | ")
        .next()
        .unwrap_or_default()
}
