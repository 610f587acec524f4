//! Writes YAML as PyYAML's `safe_dump` does: keys sorted, and quotes around text that YAML 1.1 reads as another type.

use super::resolve;
use libyaml_safer::{Emitter, Encoding, Error, Event, MappingStyle, ScalarStyle, SequenceStyle};
use serde_json::Value;

/// PyYAML's default: a long text is folded at the first blank after this column.
const WIDTH: usize = 80;

/// Block style with sorted keys, ending in a newline.
pub fn to_string(value: &Value) -> String {
    to_string_wide(value, WIDTH)
}

/// [`to_string`], folding at another column.
pub fn to_string_wide(value: &Value, width: usize) -> String {
    document(value, Style::Block, width)
}

/// One line in flow style with sorted keys: `{clonefrom: true, nofailover: true}`.
pub fn to_flow(value: &Value) -> String {
    let text = document(value, Style::Flow, usize::MAX);
    text.trim_end_matches('\n').to_owned()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Style {
    Block,
    Flow,
}

fn document(value: &Value, style: Style, width: usize) -> String {
    let mut bytes = Vec::new();
    let mut emitter = Emitter::new();
    emitter.set_output_string(&mut bytes);
    emitter.set_unicode(true);
    emitter.set_width(i32::try_from(width).unwrap_or(i32::MAX));
    let mut write = || {
        emitter.emit(Event::stream_start(Encoding::Utf8))?;
        emitter.emit(Event::document_start(None, &[], true))?;
        node(&mut emitter, value, style)?;
        emitter.emit(Event::document_end(true))
    };
    write().expect("the events are well nested, and the output is in memory");
    String::from_utf8_lossy(&bytes).into_owned()
}

fn node(out: &mut Emitter<'_>, value: &Value, style: Style) -> Result<(), Error> {
    let plain = |text: &str| Event::scalar(None, None, text, true, false, ScalarStyle::Plain);
    let (mapping, sequence) = match style {
        Style::Block => (MappingStyle::Block, SequenceStyle::Block),
        Style::Flow => (MappingStyle::Flow, SequenceStyle::Flow),
    };
    match value {
        Value::Null | Value::Bool(_) => out.emit(plain(&value.to_string())),
        Value::Number(number) => out.emit(plain(&float_text(number))),
        Value::String(text) => out.emit(string(text, style)),
        Value::Array(items) => {
            out.emit(Event::sequence_start(None, None, true, sequence))?;
            items.iter().try_for_each(|item| node(out, item, style))?;
            out.emit(Event::sequence_end())
        }
        Value::Object(map) => {
            let mut pairs: Vec<_> = map.iter().collect();
            pairs.sort_by_key(|(key, _)| *key);
            out.emit(Event::mapping_start(None, None, true, mapping))?;
            for (key, value) in pairs {
                out.emit(string(key, style))?;
                node(out, value, style)?;
            }
            out.emit(Event::mapping_end())
        }
    }
}

fn string(text: &str, style: Style) -> Event {
    // Only double quotes keep a line break on one line, and show the Unicode ones.
    let needs_escapes =
        text.contains(['\u{2028}', '\u{2029}']) || (style == Style::Flow && text.contains('\n'));
    let quotes = match needs_escapes {
        true => ScalarStyle::DoubleQuoted,
        false => ScalarStyle::Any,
    };
    let may_be_plain = !text.is_empty() && !resolve::is_special(text);
    Event::scalar(None, None, text, may_be_plain, true, quotes)
}

/// Python writes `1e+16` as `1.0e+16` so that YAML 1.1 reads a float again.
fn float_text(number: &serde_json::Number) -> String {
    let shown = crate::value::python_number(number);
    match shown.split_once('e') {
        Some((mantissa, exponent)) if !mantissa.contains('.') => {
            format!("{mantissa}.0e{exponent}")
        }
        _ => shown,
    }
}
