//! Whether anybody would be told of a problem.

use super::Patient;
use super::notes::Notes;
use garden_report::diagnosis::{self, Check};
use garden_report::notify::{Voice, latest_attempts};

const CHECK: Check = Check::Notifications;

/// Reports missing and failing receivers, and the agents whose runs of the checks fail.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    let voices = patient.voices();
    let all = || voices.members.iter().map(|(name, voice)| (*name, *voice));
    for (name, voice) in all() {
        notes.keep(
            voice
                .failure
                .as_ref()
                .map(|why| diagnosis::failed_run(name, why)),
        );
    }
    for (name, attempt) in latest_attempts(all()) {
        if let Some(error) = &attempt.error {
            let key = attempt.receiver.key();
            let text = format!(
                "{key} has failed on {name}: {error}. Correct that, and then run `gardenctl notify-test`"
            );
            notes.warn(CHECK, text);
        }
    }
    let names = |wanted: fn(&Voice) -> bool| {
        Vec::from_iter(
            all()
                .filter(|(_, voice)| wanted(voice))
                .map(|(name, _)| name.as_str()),
        )
    };
    let (speakers, mute) = (
        names(Voice::has_audience),
        names(|voice| !voice.has_audience()),
    );
    let is_watched = all().any(|(_, voice)| voice.is_watched);
    if !speakers.is_empty() && !mute.is_empty() && !is_watched {
        let text = format!(
            "without {}, nobody would be told of a problem: copy the section garden.notify to the file of {}, and run `gardenctl reload {}`",
            speakers.join(" and "),
            mute.join(" and "),
            patient.cluster.scope
        );
        notes.warn(CHECK, text);
    } else if speakers.is_empty()
        && !mute.is_empty()
        && !is_watched
        && voices.evidence.shortfall().is_none()
    {
        let text = "nobody would be told of a problem: set garden.notify.webhook or garden.notify.command in each member's file, \
                    or let Prometheus scrape the agents. If something else watches, set garden.notify.check to false there";
        notes.warn(CHECK, text);
    }
    let text = match speakers.is_empty() {
        true => "the metrics are scraped, or garden.notify.check is off",
        false => "the agents send messages, and no receiver has refused the last one",
    };
    notes.else_pass(CHECK, voices.evidence, text);
}
