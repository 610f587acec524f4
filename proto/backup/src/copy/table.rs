//! The name of a table, written as in SQL.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A table. The names are those in the catalog, without quotes. A missing part stands for any.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// The database.
    pub database: Option<String>,
    /// The schema.
    pub schema: Option<String>,
    /// The table's own name.
    pub name: String,
}

/// A text is neither `TABLE` nor `SCHEMA.TABLE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadName;

impl Table {
    /// Reads `TABLE` or `SCHEMA.TABLE`. As in SQL, a name without double quotes is folded to lower case.
    pub fn parse(text: &str, database: Option<&str>) -> Result<Self, BadName> {
        let (first, rest) = identifier(text.trim())?;
        let (schema, (name, rest)) = match rest.strip_prefix('.') {
            Some(second) => (Some(first), identifier(second)?),
            None => (None, (first, rest)),
        };
        let database = database.map(str::to_owned);
        let table = Self {
            database,
            schema,
            name,
        };
        rest.is_empty().then_some(table).ok_or(BadName)
    }

    /// The name for SQL. As a pattern of `pg_dump`, it matches only itself.
    pub fn quoted(&self) -> String {
        let parts = self.schema.iter().chain([&self.name]);
        let parts: Vec<String> = parts.map(|part| quote(part)).collect();
        parts.join(".")
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |name: &str| match identifier(name) {
            Ok((same, "")) if same == name => same,
            _ => quote(name),
        };
        if let Some(schema) = &self.schema {
            write!(f, "{}.", shown(schema))?;
        }
        write!(f, "{}", shown(&self.name))?;
        match &self.database {
            Some(database) => write!(f, " in database {}", shown(database)),
            None => Ok(()),
        }
    }
}

fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// The identifier at the beginning of `text`, and what follows it.
fn identifier(text: &str) -> Result<(String, &str), BadName> {
    let (name, rest) = match text.strip_prefix('"') {
        Some(inside) => {
            let (part, mut rest) = inside.split_once('"').ok_or(BadName)?;
            let mut name = part.to_owned();
            while let Some(more) = rest.strip_prefix('"') {
                let (part, after) = more.split_once('"').ok_or(BadName)?;
                (name, rest) = (format!("{name}\"{part}"), after);
            }
            (name, rest)
        }
        None => {
            let ends = |c: char| c.is_ascii() && !c.is_ascii_alphanumeric() && !"_$".contains(c);
            let (name, rest) = text.split_at(text.find(ends).unwrap_or(text.len()));
            (name.to_ascii_lowercase(), rest)
        }
    };
    match name.is_empty() {
        true => Err(BadName),
        false => Ok((name, rest)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_in_sql() {
        for (text, schema, name) in [
            ("Orders", None, "orders"),
            ("shop.Größe", Some("shop"), "größe"),
            (r#""My.Shop"."a ""b"" *""#, Some("My.Shop"), r#"a "b" *"#),
            (r#""""""#, None, "\""),
        ] {
            let table = Table::parse(text, None).expect(text);
            assert_eq!((table.schema.as_deref(), &*table.name), (schema, name));
            assert_eq!(Table::parse(&table.quoted(), None).as_ref(), Ok(&table));
            assert_eq!(Table::parse(&table.to_string(), None), Ok(table));
        }
    }

    #[test]
    fn anything_else_is_refused() {
        for text in ["", "a.", ".a", "a.b.c", "a b", "a;", "\"a", "\"\"", "a*"] {
            assert_eq!(Table::parse(text, None), Err(BadName), "{text}");
        }
    }
}
