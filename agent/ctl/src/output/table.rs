//! Rows and columns, and the formats in which they are printed.

use crate::args::Format;
use crate::output::terminal::{Screen, Tone, wrapped};
use garden_config::value::python_text;
use garden_config::yaml;
use garden_report::rest::json::to_text;
use garden_report::text::printable;
use serde_json::{Map, Value};
use std::borrow::Cow;
use unicode_width::UnicodeWidthChar;

/// Minimum width of a wrapped column.
const BROKEN_MIN: usize = 20;

/// Column after which PyYAML folds a long text here.
const YAML_WIDTH: usize = 200;

/// A column.
#[derive(Clone, Debug)]
pub struct Column {
    /// The heading of the column in a table.
    pub title: Cow<'static, str>,
    /// The key of the column in TSV, JSON and YAML.
    pub key: Cow<'static, str>,
    /// Numbers are aligned to the right.
    pub right: bool,
    /// The cells may be wrapped if the screen is too narrow.
    pub breaks: bool,
}

impl Column {
    /// A left-aligned column with the same name in all formats.
    pub const fn left(name: &'static str) -> Self {
        Self {
            title: Cow::Borrowed(name),
            key: Cow::Borrowed(name),
            right: false,
            breaks: false,
        }
    }

    /// A right-aligned column with the same name in all formats.
    pub const fn right(name: &'static str) -> Self {
        Self {
            title: Cow::Borrowed(name),
            key: Cow::Borrowed(name),
            right: true,
            breaks: false,
        }
    }

    /// A left-aligned column whose text may be wrapped.
    pub fn text(name: &'static str) -> Self {
        Self {
            breaks: true,
            ..Self::left(name)
        }
    }

    /// A left-aligned column whose name is known only at run time.
    pub fn named(name: String) -> Self {
        Self {
            title: Cow::Owned(name.clone()),
            key: Cow::Owned(name),
            right: false,
            breaks: false,
        }
    }
}

/// The colour of a cell, by the key of its column and its text.
pub type ToneOf = fn(&str, &str) -> Option<Tone>;

/// Rows and columns. A null cell is empty. In a table, a mapping is shown as YAML, and a list has a line for each item.
/// No value adds a line or a field: control characters are escaped.
#[derive(Clone, Debug, Default)]
pub struct Sheet {
    /// Columns.
    pub columns: Vec<Column>,
    /// The rows, each with one cell for each column.
    pub rows: Vec<Vec<Value>>,
    /// How cells are coloured on a terminal.
    pub tone: Option<ToneOf>,
}

/// What is printed in JSON and YAML for a cell without a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Empty {
    /// An empty string.
    Keep,
    /// The key is omitted.
    Drop,
    /// `null`.
    Null,
}

impl Sheet {
    /// Renders the rows in a format, including the final newline.
    pub fn render(&self, format: Format, empty: Empty) -> String {
        match format {
            Format::Pretty => self.table(None),
            Format::Tsv => self.tsv("\t"),
            Format::Json => format!("{}\n", to_text(&self.documents(empty))),
            Format::Yaml | Format::Yml => {
                // The output ends with an empty line, as that of `patronictl` does.
                format!(
                    "{}\n",
                    yaml::to_string_wide(&self.documents(empty), YAML_WIDTH)
                )
            }
        }
    }

    fn documents(&self, empty: Empty) -> Value {
        let document = |row: &Vec<Value>| {
            let pairs = self.columns.iter().zip(row);
            let filled = pairs.filter(|(_, cell)| empty != Empty::Drop || !is_empty(cell));
            let pair = |(column, cell): (&Column, &Value)| {
                let cell = if cell.is_null() && empty != Empty::Null {
                    Value::from("")
                } else {
                    cell.clone()
                };
                (column.key.clone().into_owned(), cell)
            };
            Value::Object(filled.map(pair).collect::<Map<_, _>>())
        };
        self.rows.iter().map(document).collect()
    }

    /// Header and rows, with `delimiter` between the fields and no quotes.
    pub fn tsv(&self, delimiter: &str) -> String {
        let header: Vec<String> = self
            .columns
            .iter()
            .map(|column| printable(&column.key))
            .collect();
        format!("{}\n{}", header.join(delimiter), self.tsv_rows(delimiter))
    }

    /// [`Self::tsv`] without the header.
    pub fn tsv_rows(&self, delimiter: &str) -> String {
        let line = |row: &Vec<Value>| {
            let cells: Vec<String> = row.iter().map(|cell| printable(&flat(cell))).collect();
            cells.join(delimiter) + "\n"
        };
        self.rows.iter().map(line).collect()
    }

    /// The table without colours or wrapping. The caption overwrites the beginning of the top border.
    pub fn table(&self, caption: Option<&str>) -> String {
        self.draw(caption, Screen::default())
    }

    /// The table for a screen. A wrappable column is narrowed until the table fits.
    pub fn draw(&self, caption: Option<&str>, screen: Screen) -> String {
        let mut rows: Vec<Vec<Cell>> = self
            .rows
            .iter()
            .map(|row| row.iter().map(Cell::new).collect())
            .collect();
        // Rows get separator lines only if a cell contains newlines, not if it is merely wrapped.
        let tall = rows.iter().flatten().any(|cell| cell.lines.len() > 1);
        self.fit(&mut rows, screen);
        let widths = self.widths(&rows);
        let bars: Vec<String> = widths.iter().map(|width| "-".repeat(width + 2)).collect();
        let rule = format!("+{}+\n", bars.join("+"));
        let header: Vec<Cell> = self
            .columns
            .iter()
            .map(|column| Cell::new(&Value::from(&*column.title)))
            .collect();
        let mut out = caption.map_or_else(|| rule.clone(), |text| captioned(&rule, text));
        out.push_str(&self.line(&header, &widths, Screen::default()));
        out.push_str(&rule);
        for (index, row) in rows.iter().enumerate() {
            if tall && index > 0 {
                out.push_str(&rule);
            }
            out.push_str(&self.line(row, &widths, screen));
        }
        out.push_str(&rule);
        out
    }

    /// The width of the table, in terminal columns.
    pub fn width(&self) -> usize {
        let rows = self.rows.iter();
        let rows: Vec<Vec<Cell>> = rows
            .map(|row| row.iter().map(Cell::new).collect())
            .collect();
        total(&self.widths(&rows))
    }

    fn widths(&self, rows: &[Vec<Cell>]) -> Vec<usize> {
        let widest = |(index, column): (usize, &Column)| {
            let cells = rows.iter().filter_map(|row| row.get(index));
            let lines = cells.flat_map(|cell| &cell.lines).map(|line| width(line));
            lines
                .chain([width(&printable(&column.title))])
                .max()
                .unwrap_or(0)
        };
        self.columns.iter().enumerate().map(widest).collect()
    }

    /// Wraps the first wrappable column if the table is wider than the screen.
    fn fit(&self, rows: &mut [Vec<Cell>], screen: Screen) {
        let widths = self.widths(rows);
        let breakable = self.columns.iter().position(|column| column.breaks);
        let (Some(limit), Some(index)) = (screen.width, breakable) else {
            return;
        };
        let own = widths.get(index).copied().unwrap_or(0);
        let others = total(&widths).saturating_sub(own);
        if others + own <= limit {
            return;
        }
        let room = limit.saturating_sub(others).max(BROKEN_MIN);
        for cell in rows.iter_mut().filter_map(|row| row.get_mut(index)) {
            let lines = cell.lines.iter().flat_map(|line| wrapped(line, room));
            cell.lines = lines.collect();
        }
    }

    /// One row, of as many lines as its tallest cell.
    fn line(&self, cells: &[Cell], widths: &[usize], screen: Screen) -> String {
        let height = cells.iter().map(|cell| cell.lines.len()).max().unwrap_or(1);
        let mut out = String::new();
        for at in 0..height {
            let parts = self.columns.iter().zip(widths).zip(cells);
            let parts = parts.map(|((column, full), cell)| {
                let text = cell.lines.get(at).map(String::as_str).unwrap_or_default();
                let blanks = " ".repeat(full.saturating_sub(width(text)));
                let (before, after) = if column.right {
                    (&*blanks, "")
                } else {
                    ("", &*blanks)
                };
                let tone = self.tone.and_then(|tone| tone(&column.key, &cell.text));
                format!(" {before}{}{after} ", screen.paint(tone, text))
            });
            out.push_str(&format!("|{}|\n", parts.collect::<Vec<_>>().join("|")));
        }
        out
    }
}

/// A cell as it is drawn.
struct Cell {
    text: String,
    lines: Vec<String>,
}

impl Cell {
    fn new(value: &Value) -> Self {
        let text = block(value);
        let lines = text.split('\n').map(str::to_owned).collect();
        Self { text, lines }
    }
}

/// The width of a table whose columns have these widths.
fn total(widths: &[usize]) -> usize {
    widths.iter().map(|width| width + 3).sum::<usize>() + 1
}

fn is_empty(cell: &Value) -> bool {
    match cell {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Object(map) => map.is_empty(),
        _ => false,
    }
}

/// A cell on one line.
fn flat(cell: &Value) -> String {
    match cell {
        Value::Null => String::new(),
        Value::Object(map) if map.is_empty() => String::new(),
        Value::Object(_) => yaml::to_flow(cell),
        other => python_text(other),
    }
}

/// A cell of a table: a mapping takes a line for each pair.
fn block(cell: &Value) -> String {
    match cell {
        Value::Object(map) if !map.is_empty() => yaml::to_string_wide(&escaped(cell), YAML_WIDTH)
            .trim_end()
            .to_owned(),
        Value::Array(items) => Vec::from_iter(items.iter().map(block)).join("\n"),
        other => printable(&flat(other)),
    }
}

/// The value with all its texts escaped. YAML itself would continue a text with a line break on further lines.
fn escaped(value: &Value) -> Value {
    match value {
        Value::String(text) => Value::from(printable(text)),
        Value::Array(items) => items.iter().map(escaped).collect(),
        Value::Object(map) => {
            let pairs = map
                .iter()
                .map(|(key, value)| (printable(key), escaped(value)));
            Value::Object(pairs.collect())
        }
        other => other.clone(),
    }
}

/// Writes the caption into the top border, keeping both corners.
fn captioned(rule: &str, caption: &str) -> String {
    let rule: Vec<char> = rule.trim_end().chars().collect();
    let room = rule.len().saturating_sub(2);
    let caption: Vec<char> = format!(" {} ", printable(caption))
        .chars()
        .take(room)
        .collect();
    let rest = rule.iter().skip(1 + caption.len());
    let text: String = rule.iter().take(1).chain(&caption).chain(rest).collect();
    format!("{text}\n")
}

/// Columns that a text takes on a terminal: East Asian wide characters two, combining marks none.
pub fn width(text: &str) -> usize {
    text.chars().map(|c| c.width().unwrap_or(1)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn sheet(rows: Vec<Vec<Value>>) -> Sheet {
        Sheet {
            columns: vec![
                Column::left("Member"),
                Column::right("TL"),
                Column::left("Tags"),
            ],
            rows,
            tone: None,
        }
    }

    #[test]
    fn a_multiline_cell_puts_separators_between_all_rows() {
        let rows = vec![
            vec![
                json!("a"),
                json!(5),
                json!({"nofailover": true, "clonefrom": true}),
            ],
            vec![json!("名前"), Value::Null, Value::Null],
        ];
        let shown = sheet(rows).table(Some("Cluster: x (y)"));
        assert_eq!(
            shown,
            "+ Cluster: x (y) ----------------+\n\
             | Member | TL | Tags             |\n\
             +--------+----+------------------+\n\
             | a      |  5 | clonefrom: true  |\n\
             |        |    | nofailover: true |\n\
             +--------+----+------------------+\n\
             | 名前   |    |                  |\n\
             +--------+----+------------------+\n"
        );
    }

    #[test]
    fn an_empty_table_keeps_its_borders_and_a_long_caption_is_truncated() {
        assert_eq!(
            sheet(Vec::new()).table(Some("Cluster: much-too-long (uninitialized)")),
            "+ Cluster: much-too-l+\n\
             | Member | TL | Tags |\n\
             +--------+----+------+\n\
             +--------+----+------+\n"
        );
    }

    #[test]
    fn empty_cells_are_kept_or_dropped() {
        let sheet = sheet(vec![vec![json!("é"), Value::Null, json!({"a": 1})]]);
        let json = |empty| sheet.render(Format::Json, empty);
        assert_eq!(
            json(Empty::Drop),
            "[{\"Member\": \"\\u00e9\", \"Tags\": {\"a\": 1}}]\n"
        );
        assert_eq!(
            json(Empty::Keep),
            "[{\"Member\": \"\\u00e9\", \"TL\": \"\", \"Tags\": {\"a\": 1}}]\n"
        );
        assert_eq!(sheet.tsv("\t"), "Member\tTL\tTags\né\t\t{a: 1}\n");
        let lines = self::sheet(vec![vec![json!("a\tb\r\nc"), json!(1), Value::Null]]);
        assert_eq!(lines.tsv_rows("\t"), "a\\tb\\r\\nc\t1\t\n");
        assert_eq!(
            sheet.render(Format::Yaml, Empty::Drop),
            "- Member: é\n  Tags:\n    a: 1\n\n"
        );
    }
    #[test]
    fn only_text_columns_are_wrapped_on_a_narrow_screen() {
        let sheet = Sheet {
            columns: vec![Column::left("Check"), Column::text("Finding")],
            rows: vec![
                vec![json!("a"), json!("twenty letters and a few more")],
                vec![json!("b"), json!("short")],
            ],
            tone: None,
        };
        assert_eq!(sheet.width(), 41);
        let screen = Screen {
            width: Some(34),
            colours: false,
        };
        assert_eq!(
            sheet.draw(None, screen),
            "+-------+----------------------+\n\
             | Check | Finding              |\n\
             +-------+----------------------+\n\
             | a     | twenty letters and a |\n\
             |       | few more             |\n\
             | b     | short                |\n\
             +-------+----------------------+\n"
        );
        assert_eq!(sheet.draw(None, Screen::default()), sheet.table(None));
    }
}
