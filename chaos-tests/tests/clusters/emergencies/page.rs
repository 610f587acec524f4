//! What the tools must print in each emergency: the message on the page, and those in `quotes.txt`.

use std::collections::BTreeMap;
use std::path::Path;

/// The tools that a section quotes, each at the beginning of a line.
const TOOLS: [&str; 4] = ["list", "explain", "doctor", "log"];

/// Stands for each of [`TOOLS`], so that a common message is quoted once.
const ALL: &str = "all";

/// How many lines of a log are printed.
const LINES: usize = 12;

/// One emergency on the page.
#[derive(Debug, Default)]
pub struct Section {
    /// A tool and its quoted output. `…` stands for anything.
    pub quotes: Vec<(String, String)>,
}

/// The sections by their headings.
///
/// # Panics
/// When a section does not quote each tool, or when the page and `quotes.txt` have different sections.
pub fn sections() -> BTreeMap<String, Section> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/how-to/emergencies.md");
    let text = std::fs::read_to_string(path).expect("the page");
    // The page quotes only `list`.
    let mut page = parse(&text.replace("```text\n", "```text\nlist "));
    let mut found = parse(include_str!("quotes.txt"));
    assert!(page.keys().eq(found.keys()), "the page has {page:?}");
    for (name, section) in &mut found {
        let on_page = page.remove(name).unwrap_or_default();
        section.quotes.extend(on_page.quotes);
        for tool in TOOLS {
            let quoted = section.quotes.iter().any(|(of, _)| of == tool);
            assert!(quoted, "{name} does not quote {tool}");
        }
    }
    found
}

fn parse(text: &str) -> BTreeMap<String, Section> {
    let mut found: BTreeMap<String, Section> = BTreeMap::new();
    let (mut name, mut inside) = (String::new(), false);
    for line in text.lines() {
        if let Some(heading) = line.strip_prefix("## ") {
            heading.clone_into(&mut name);
        } else if line.starts_with("```") {
            inside = !inside;
        } else if inside {
            let quotes = &mut found.entry(name.clone()).or_default().quotes;
            let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
            if word == ALL || TOOLS.contains(&word) {
                quotes.push((word.to_owned(), rest.trim().to_owned()));
            } else if let Some((_, quote)) = quotes.last_mut() {
                // A long sentence continues in the next line.
                quote.push(' ');
                quote.push_str(line.trim());
            }
        }
    }
    for section in found.values_mut() {
        for (of, quote) in std::mem::take(&mut section.quotes) {
            let tools = TOOLS.into_iter().filter(|tool| of == ALL || of == *tool);
            section
                .quotes
                .extend(tools.map(|tool| (tool.to_owned(), quote.clone())));
        }
    }
    found
}

/// Whether one line of the output has all parts of the quote in their order. Numbers may differ.
pub fn said(output: &str, quote: &str) -> bool {
    let quote = plain(quote);
    output.lines().map(plain).any(|line| {
        let mut rest = line.as_str();
        quote.split('…').map(str::trim).all(|part| {
            let after = rest.split_once(part).map(|(_, after)| after);
            rest = after.unwrap_or_default();
            after.is_some()
        })
    })
}

/// One blank between words, and `#` for each number that is not a part of a name.
fn plain(text: &str) -> String {
    let mut out = String::new();
    let mut before = ' ';
    for c in text
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
        .chars()
    {
        let number = c.is_ascii_digit() && !before.is_alphabetic();
        if !(number && before == '#') {
            out.push(if number { '#' } else { c });
        }
        before = if number { '#' } else { c };
    }
    out
}

/// The last lines of the agent. PostgreSQL writes into the same file here.
pub fn last_lines(log: &str) -> String {
    // Only the agent has a comma before the milliseconds.
    let of_agent = |line: &&str| line.get(19..20) == Some(",");
    let lines: Vec<&str> = log.lines().filter(of_agent).collect();
    let from = lines.len().saturating_sub(LINES);
    lines.get(from..).unwrap_or_default().join("\n")
}

#[test]
fn a_quote_is_found_whatever_its_numbers() {
    let output = "WARN | lease of node1 ends in 12 s, after 3.5 MB\nnode2: all is well";
    assert!(said(output, "lease of node1 ends … after 17.2 MB"));
    assert!(!said(output, "lease of node2 ends"));
    assert!(!said(output, "after … lease"));
    assert!(!said(output, "node1 … all is well"), "two lines");
}

#[test]
fn a_section_has_quotes_of_several_lines() {
    let text = "# x\n## A\n```text\nlist     one\n         two\nlog      three\n```\nlist four\n";
    let found = parse(text);
    let quotes = &found["A"].quotes;
    let quote = |tool: &str, text: &str| (tool.to_owned(), text.to_owned());
    assert_eq!(*quotes, [quote("list", "one two"), quote("log", "three")]);
}

#[test]
fn a_quote_of_all_is_required_of_each_tool() {
    let found = parse("## A\n```text\nall  one\n     two\n```\n");
    let wanted = TOOLS.map(|tool| (tool.to_owned(), "one two".to_owned()));
    assert_eq!(found["A"].quotes, wanted);
}
