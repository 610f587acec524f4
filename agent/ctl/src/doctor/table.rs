//! The output of `doctor`.

use crate::output::table::{Column, Sheet};
use crate::output::terminal::{Screen, Tone};
use crate::sayn;
use garden_report::diagnosis::{self, Check, Diagnosis, Finding, Level};
use serde_json::json;
use std::io::IsTerminal;

/// Every finding, for the formats that programs read.
pub fn documents(findings: &[Finding]) -> Sheet {
    let row = |one: &Finding| {
        vec![
            json!(one.check.name()),
            json!(one.level.name()),
            json!(![Level::Inapplicable, Level::Unchecked].contains(&one.level)),
            json!(one.text()),
            json!(one.member),
        ]
    };
    Sheet {
        columns: ["check", "result", "checked", "finding", "member"]
            .map(Column::left)
            .into(),
        rows: findings.iter().map(row).collect(),
        tone: None,
    }
}

/// Prints the table. `names` lists the members.
pub fn print(scope: &str, names: &str, diagnosis: &Diagnosis, all: bool) {
    let mut unchecked = Vec::from_iter(diagnosis.unchecked().into_iter().map(Check::name));
    unchecked.sort_unstable();
    let mut findings = diagnosis.findings.clone();
    if findings
        .iter()
        .all(|finding| finding.level < Level::Unchecked)
        && !all
    {
        let checked = findings
            .iter()
            .filter(|finding| finding.level == Level::Ok)
            .count();
        let but = match findings.len() - checked {
            0 => String::new(),
            count => format!(" Checks that could not be made: {count}."),
        };
        crate::prose!(
            "No problems found in cluster {scope} ({names}); --all shows what was checked ({checked}).{but}"
        );
    }
    // Scripts search the output for passed checks, too.
    if !all && std::io::stdout().is_terminal() {
        findings.retain(|finding| finding.level > Level::Ok);
    }
    diagnosis::sort(&mut findings);
    if !findings.is_empty() {
        let caption = format!("Cluster: {scope}");
        sayn!(
            "{}",
            table(&findings).draw(Some(&caption), Screen::of_output())
        );
    }
    // `migrate-node` reads this line.
    if !unchecked.is_empty() {
        let names = unchecked.join(", ");
        crate::prose!("Checks that were refused or not answered, and may hide a problem: {names}.");
    }
}

fn table(findings: &[Finding]) -> Sheet {
    let row = |finding: &Finding| {
        let (level, check) = (finding.level.name(), finding.check.name());
        vec![json!(level), json!(check), json!(finding.text())]
    };
    Sheet {
        columns: vec![
            Column::left("Result"),
            Column::left("Check"),
            Column::text("Finding"),
        ],
        rows: findings.iter().map(row).collect(),
        tone: Some(|_, text| match text {
            "OK" => Some(Tone::Good),
            "WARN" => Some(Tone::Notice),
            "FAIL" => Some(Tone::Bad),
            _ => None,
        }),
    }
}
