//! Formats result values as `patronictl query` does, which converts them to Python types. If Python has no type for a
//! value, or prints it unreadably (`<memory at 0x7f38…>`), PostgreSQL's text is used.

use super::datetimes;
use garden_config::value::{python_repr, python_text};
use serde_json::{Number, Value};
use tokio_postgres::types::{Kind, Type};

/// Marks a string that must appear unquoted in YAML. It is a Unicode noncharacter, and is removed before output.
const UNQUOTED: char = '\u{fdd0}';

/// An integer with at most this many digits is parsed from JSON without loss.
const DIGITS_MAX: usize = 18;

/// One value of a query result.
#[derive(Clone, Debug, PartialEq)]
pub enum Cell {
    /// A value that JSON can represent.
    Json(Value),
    /// Infinity, or not a number.
    Float(f64),
    /// A value that has a type in Python, but not in JSON.
    Typed(Typed),
    /// An array.
    List(Vec<Cell>),
}

/// The printed forms of a value whose type exists in Python but not in JSON ([`Cell::Typed`]).
#[derive(Clone, Debug, PartialEq)]
pub struct Typed {
    /// The text in a table: Python's `str()`.
    pub text: String,
    /// The text as an array element in a table: Python's `repr()`.
    pub repr: String,
    /// The text in JSON output. `patronictl` fails on such values.
    pub json: String,
    /// Whether YAML has a type for this value, so that it is written without quotes.
    pub yaml: bool,
}

impl Cell {
    /// Parses a value from the server. A value without a type stays text.
    pub fn read(text: Option<&str>, kind: Option<&Type>) -> Self {
        let Some(text) = text else {
            return Self::Json(Value::Null);
        };
        let typed = kind.and_then(|kind| typed(text, kind));
        typed.unwrap_or_else(|| Self::Json(Value::from(text)))
    }

    /// `str()` of Python.
    pub fn text(&self) -> String {
        match self {
            Self::Json(value) => python_text(value),
            Self::Typed(typed) => typed.text.clone(),
            Self::Float(_) | Self::List(_) => self.repr(),
        }
    }

    fn repr(&self) -> String {
        match self {
            Self::Json(value) => python_repr(value),
            Self::Typed(typed) => typed.repr.clone(),
            Self::Float(float) if float.is_nan() => String::from("nan"),
            Self::Float(float) => float.to_string(),
            Self::List(cells) => {
                let parts: Vec<String> = cells.iter().map(Self::repr).collect();
                format!("[{}]", parts.join(", "))
            }
        }
    }

    /// The value for JSON output.
    pub fn json(&self) -> Value {
        match self {
            Self::Json(value) => value.clone(),
            Self::Typed(typed) => Value::from(typed.json.as_str()),
            Self::Float(float) if float.is_nan() => Value::from("NaN"),
            Self::Float(float) if *float < 0.0 => Value::from("-Infinity"),
            Self::Float(_) => Value::from("Infinity"),
            Self::List(cells) => cells.iter().map(Self::json).collect(),
        }
    }

    /// The value for YAML output. The rendered document must pass through [`unquoted`].
    pub fn yaml(&self) -> Value {
        match self {
            Self::Typed(typed) if typed.yaml => Value::from(format!("{UNQUOTED}{}", typed.text)),
            Self::Float(float) => {
                let sign = if *float < 0.0 { "-" } else { "" };
                let name = if float.is_nan() { "nan" } else { "inf" };
                Value::from(format!("{UNQUOTED}{sign}.{name}"))
            }
            Self::List(cells) => cells.iter().map(Self::yaml).collect(),
            Self::Json(_) | Self::Typed(_) => self.json(),
        }
    }
}

/// Removes the markers that kept timestamps and special floats unquoted in YAML.
pub fn unquoted(text: &str) -> String {
    text.replace(UNQUOTED, "")
}

fn typed(text: &str, kind: &Type) -> Option<Cell> {
    let cell = match kind.kind() {
        Kind::Array(element) if is_read_in_arrays(element) => return list(text, element),
        Kind::Range(element) => return range(text, element),
        _ => kind,
    };
    Some(match *cell {
        Type::BOOL => Cell::Json(Value::Bool(text == "t")),
        Type::INT2 | Type::INT4 | Type::INT8 | Type::OID => {
            Cell::Json(Value::Number(text.parse::<Number>().ok()?))
        }
        Type::FLOAT4 | Type::FLOAT8 => {
            let float: f64 = text.parse().ok()?;
            Number::from_f64(float).map_or(Cell::Float(float), |n| Cell::Json(Value::Number(n)))
        }
        Type::NUMERIC => Cell::Typed(decimal(text)),
        Type::JSON | Type::JSONB => Cell::Json(json(text)?),
        Type::DATE => Cell::Typed(datetimes::date(text)?),
        Type::TIMESTAMP | Type::TIMESTAMPTZ => Cell::Typed(datetimes::timestamp(text)?),
        Type::TIME | Type::TIMETZ => Cell::Typed(datetimes::time(text)?),
        Type::INTERVAL => Cell::Typed(datetimes::interval(text)?),
        _ => return None,
    })
}

/// Parses a JSON value; `None` if an integer would lose digits, so that the value stays text.
fn json(text: &str) -> Option<Value> {
    let mut runs = text.split(|c: char| !c.is_ascii_digit());
    let value = serde_json::from_str(text).ok()?;
    let exact = runs.all(|run| run.len() <= DIGITS_MAX) || !has_float(&value);
    exact.then_some(value)
}

fn has_float(value: &Value) -> bool {
    match value {
        Value::Number(number) => number.is_f64(),
        Value::Array(items) => items.iter().any(has_float),
        Value::Object(map) => map.values().any(has_float),
        Value::Null | Value::Bool(_) | Value::String(_) => false,
    }
}

/// Formats like Python's `Decimal`, with an exponent if the first significant digit is in the seventh decimal place or
/// later.
fn decimal(text: &str) -> Typed {
    let shown = scientific(text).unwrap_or_else(|| text.to_owned());
    Typed {
        repr: format!("Decimal('{shown}')"),
        text: shown,
        json: text.to_owned(),
        yaml: false,
    }
}

fn scientific(text: &str) -> Option<String> {
    let (sign, number) = match text.strip_prefix('-') {
        Some(number) => ("-", number),
        None => ("", text),
    };
    let fraction = number.strip_prefix("0.")?;
    let digits = match fraction.trim_start_matches('0') {
        "" => "0",
        digits => digits,
    };
    let exponent = fraction.len() - digits.len() + 1;
    if exponent <= 6 {
        return None;
    }
    let (first, more) = digits.split_at(1);
    let point = if more.is_empty() { "" } else { "." };
    Some(format!("{sign}{first}{point}{more}E-{exponent}"))
}

/// The types whose arrays are lists in Python; other arrays stay as PostgreSQL writes them.
fn is_read_in_arrays(element: &Type) -> bool {
    [
        Type::BOOL,
        Type::BYTEA,
        Type::CHAR,
        Type::NAME,
        Type::INT2,
        Type::INT4,
        Type::INT8,
        Type::OID,
        Type::TEXT,
        Type::BPCHAR,
        Type::VARCHAR,
        Type::FLOAT4,
        Type::FLOAT8,
        Type::NUMERIC,
        Type::JSON,
        Type::JSONB,
        Type::DATE,
        Type::TIMESTAMP,
        Type::TIMESTAMPTZ,
        Type::TIME,
        Type::TIMETZ,
        Type::INTERVAL,
        Type::INET,
        Type::CIDR,
        Type::MACADDR,
    ]
    .contains(element)
}

/// An array: `{1,NULL,"a \"b\""}`, also in several dimensions, or with bounds before it: `[2:3]={1,2}`.
fn list(text: &str, element: &Type) -> Option<Cell> {
    let start = text.find('{')?;
    let mut rest = text.get(start..)?;
    items(&mut rest, element).map(Cell::List)
}

/// Takes `{…}` from the beginning of `rest`.
fn items(rest: &mut &str, element: &Type) -> Option<Vec<Cell>> {
    *rest = rest.strip_prefix('{')?;
    let mut found = Vec::new();
    loop {
        if let Some(after) = rest.strip_prefix('}') {
            *rest = after;
            return Some(found);
        }
        *rest = rest.strip_prefix(',').unwrap_or(rest);
        if rest.starts_with('{') {
            found.push(Cell::List(items(rest, element)?));
            continue;
        }
        let (word, quoted) = word(rest, &[',', '}'])?;
        let null = !quoted && word == "NULL";
        found.push(Cell::read((!null).then_some(&word), Some(element)));
    }
}

/// Consumes a word up to one of `ends`. Returns the unquoted word, and whether it was quoted.
fn word(rest: &mut &str, ends: &[char]) -> Option<(String, bool)> {
    let (mut word, mut quoted, mut inside) = (String::new(), false, false);
    let mut chars = rest.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => word.push(chars.next()?.1),
            '"' => (inside, quoted) = (!inside, true),
            c if !inside && ends.contains(&c) => {
                *rest = rest.get(at..)?;
                return Some((word, quoted));
            }
            c => word.push(c),
        }
    }
    None
}

/// Formats a range as `[1, 5)`, with `None` for an unbounded side.
fn range(text: &str, element: &Type) -> Option<Cell> {
    let bounds = text.strip_prefix(['[', '('])?;
    let mut rest = bounds;
    let (lower, _) = word(&mut rest, &[','])?;
    rest = rest.strip_prefix(',')?;
    let (upper, _) = word(&mut rest, &[']', ')'])?;
    let side = |bound: &str| Cell::read((!bound.is_empty()).then_some(bound), Some(element)).text();
    let open = text.get(..1)?;
    Some(Cell::Typed(Typed {
        text: format!("{open}{}, {}{rest}", side(&lower), side(&upper)),
        repr: text.to_owned(),
        json: text.to_owned(),
        yaml: false,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The expected texts are the output of the released `patronictl`. `ctl_runs/query.rs` compares with that program,
    /// if installed.
    #[test]
    fn values_are_formatted_as_in_python() {
        for (text, kind, expected) in [
            ("t", Type::BOOL, "True"),
            ("100", Type::FLOAT8, "100.0"),
            ("-Infinity", Type::FLOAT8, "-inf"),
            ("1.50", Type::NUMERIC, "1.50"),
            ("0.000001", Type::NUMERIC, "0.000001"),
            ("-0.00000012", Type::NUMERIC, "-1.2E-7"),
            ("0.0000000", Type::NUMERIC, "0E-7"),
            (
                r#"{"b":1,"a":[1,null,"x"]}"#,
                Type::JSON,
                "{'b': 1, 'a': [1, None, 'x']}",
            ),
            (
                "{a,NULL,\"b c\",\"NULL\"}",
                Type::TEXT_ARRAY,
                "['a', None, 'b c', 'NULL']",
            ),
            ("{{1,2},{3,4}}", Type::INT4_ARRAY, "[[1, 2], [3, 4]]"),
            ("[2:3]={1,2}", Type::INT4_ARRAY, "[1, 2]"),
            ("{}", Type::INT4_ARRAY, "[]"),
            (
                "{1.5,NaN}",
                Type::NUMERIC_ARRAY,
                "[Decimal('1.5'), Decimal('NaN')]",
            ),
            (r#"{"a\"b","a\\b"}"#, Type::TEXT_ARRAY, r#"['a"b', 'a\\b']"#),
            (r#"{"{\"a\":1}"}"#, Type::JSONB_ARRAY, "[{'a': 1}]"),
            ("[1,)", Type::INT4_RANGE, "[1, None)"),
            ("empty", Type::INT4_RANGE, "empty"),
            (r"\x00ff", Type::BYTEA, r"\x00ff"),
            ("{a}", Type::UUID_ARRAY, "{a}"),
        ] {
            assert_eq!(
                Cell::read(Some(text), Some(&kind)).text(),
                expected,
                "{kind}"
            );
        }
        assert_eq!(Cell::read(None, Some(&Type::INT4)).text(), "None");
    }

    #[test]
    fn json_has_real_arrays_and_loses_no_digit() {
        let json = |text: &str, kind: &Type| Cell::read(Some(text), Some(kind)).json();
        assert_eq!(json("{1,NULL}", &Type::INT4_ARRAY), json!([1, null]));
        assert_eq!(json("[1.0]", &Type::JSONB), json!([1.0]));
        assert_eq!(
            json("[12345678901234567890123]", &Type::JSON),
            json!("[12345678901234567890123]")
        );
        assert_eq!(json("1.50", &Type::NUMERIC), json!("1.50"));
        assert_eq!(json("NaN", &Type::FLOAT8), json!("NaN"));
    }

    #[test]
    fn yaml_has_unquoted_timestamps_and_infinity() {
        let yaml = |text: &str, kind: &Type| {
            let value = Cell::read(Some(text), Some(kind)).yaml();
            unquoted(&garden_config::yaml::to_string(&json!({ "v": value })))
        };
        let moment = "2031-01-05 09:00:00.5+02";
        assert_eq!(
            yaml(moment, &Type::TIMESTAMPTZ),
            "v: 2031-01-05 09:00:00.500000+02:00\n"
        );
        assert_eq!(yaml(moment, &Type::TEXT), "v: '2031-01-05 09:00:00.5+02'\n");
        assert_eq!(yaml("{-Infinity}", &Type::FLOAT8_ARRAY), "v:\n- -.inf\n");
    }
}
