//! Reads the code blocks of a page, and finds out on which nodes their commands are to run.

/// Precedes a block that cannot run here. The reason follows.
const NOT_RUN: &str = "<!-- not run: ";
/// Precedes a block whose commands ask questions. The operator's answers follow, separated by commas.
const ANSWERS: &str = "<!-- answers: ";

/// A code block.
#[derive(Clone, Debug)]
pub struct Block {
    /// Page and line, for messages.
    pub place: String,
    /// `sh`, `yaml`, …
    pub language: String,
    /// Its text, without the indentation of a surrounding list.
    pub text: String,
    /// Why the block is not run.
    pub not_run: Option<String>,
    /// Lines for the standard input.
    pub answers: Vec<String>,
}

/// All blocks of a page.
pub fn of(page: &str, text: &str) -> Vec<Block> {
    let mut found = Vec::new();
    let mut reason = None;
    let mut answers = Vec::new();
    let mut lines = text.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        let begins = line.trim_start();
        if let Some(why) = begins.strip_prefix(NOT_RUN) {
            reason = Some(why.trim_end_matches(" -->").to_owned());
        } else if let Some(said) = begins.strip_prefix(ANSWERS) {
            let said = said.trim_end_matches(" -->").split(", ");
            answers = said.map(str::to_owned).collect();
        } else if let Some(language) = begins.strip_prefix("```") {
            let indent = line.len() - begins.len();
            let inside = lines.by_ref().map(|(_, line)| line);
            let inside = inside.take_while(|line| !line.trim_start().starts_with("```"));
            let inside = inside.map(|line| line.get(indent..).unwrap_or_default());
            found.push(Block {
                place: format!("{page}:{}", number + 1),
                language: language.to_owned(),
                text: inside.collect::<Vec<_>>().join("\n"),
                not_run: reason.take(),
                answers: std::mem::take(&mut answers),
            });
        } else if !begins.is_empty() {
            reason = None;
        }
    }
    found
}

/// Where commands are to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum On {
    /// On any node. The tests use the first one.
    Any,
    /// On any node, as soon as the cluster is healthy again.
    Settled,
    /// On this node.
    Node(String),
    /// On each node, one after the other.
    Each,
    /// On each standby, one after the other.
    EachStandby,
    /// On the leader.
    Leader,
    /// On the leader before the last switchover.
    OldLeader,
}

/// Splits a script into parts. A comment `# on …` says where the following lines run. A comment `# when …` means that
/// they run on any node, when the members are back.
pub fn parts(script: &str) -> Vec<(On, String)> {
    let mut parts = vec![(On::Any, String::new())];
    for line in script.lines() {
        if let Some(comment) = line.strip_prefix("# ") {
            let on = comment.split(['.', ',', ':']).next().unwrap_or_default();
            let on = match on.strip_prefix("on ") {
                None if on.starts_with("when ") => On::Settled,
                None | Some("any node") => On::Any,
                Some("each node") => On::Each,
                Some("each standby") => On::EachStandby,
                Some("the leader") => On::Leader,
                Some("the old leader") => On::OldLeader,
                Some(name) => On::Node(name.to_owned()),
            };
            parts.push((on, String::new()));
        } else if let Some((_, text)) = parts.last_mut() {
            text.push_str(line);
            text.push('\n');
        }
    }
    parts.retain(|(_, text)| !text.trim().is_empty());
    parts
}

#[test]
fn a_comment_says_where_commands_run() {
    let script = "pause\n# on each node, one after the other\nrestart\n# when all are back\nresume\n# on node2\nx";
    let wanted = [
        (On::Any, "pause\n"),
        (On::Each, "restart\n"),
        (On::Settled, "resume\n"),
        (On::Node("node2".to_owned()), "x\n"),
    ];
    assert_eq!(
        parts(script),
        wanted.map(|(on, text)| (on, text.to_owned()))
    );
}

#[test]
fn a_not_run_comment_applies_only_to_the_block_directly_below() {
    let page = "<!-- not run: it asks -->\n```sh\na\n```\ntext\n\n1. b\n\n   ```sh\n   c\n     d\n   ```\n";
    let blocks = of("page", page);
    let seen: Vec<_> = blocks
        .iter()
        .map(|b| (b.text.as_str(), b.not_run.as_deref()))
        .collect();
    assert_eq!(seen, [("a", Some("it asks")), ("c\n  d", None)]);
}
