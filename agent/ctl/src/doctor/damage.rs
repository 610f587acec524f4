//! Reports damaged pages. The members' keys say who has some, and only a protected route names the tables.

use super::Patient;
use super::notes::{Concern, Notes};
use garden_report::diagnosis::Check;
use garden_report::overview::damage;
use garden_report::rest::preflight::Topic;

/// One finding for each member that has damaged pages, or is still looking for them.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::DataPages;
    let (facts, trials) = (patient.facts(), patient.trials());
    for (name, record) in facts.members() {
        let reported = |topic| {
            let problems = trials.members.get(name)?.problems.as_ref()?;
            let problem = problems.iter().find(|problem| problem.topic == topic)?;
            Some(problem.text.as_str())
        };
        let tables = reported(Topic::Damage);
        // The key follows the agent's finding within seconds.
        match (damage::advice(&facts, name, record), tables) {
            (Some(advice), _) => {
                let fact = tables.unwrap_or(damage::FACT);
                let index = "For an index, REINDEX on the leader is enough";
                notes
                    .fail(CHECK, format!("{name}: {fact}. {advice}. {index}"))
                    .of(name);
            }
            (None, Some(fact)) => {
                notes.fail(CHECK, format!("{name}: {fact}")).of(name);
            }
            (None, None) => {}
        }
        if let Some(text) = reported(Topic::Scan) {
            notes
                .add(CHECK, Concern::Unchecked, format!("{name}: {text}"))
                .of(name);
        }
    }
    notes.else_pass(CHECK, patient.pages(), "no member has met a damaged page");
}
