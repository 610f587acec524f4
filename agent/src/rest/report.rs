//! `GET /garden`.

use super::answer::Answer;
use super::extract::Now;
use super::read::millis;
use super::shared::Shared;
use crate::clock;
use crate::postgres::conf::guc;
use axum::extract::State;
use garden_report::rest::json::to_text;
use garden_report::rest::member::Slot;
use garden_report::rest::status::sample;
use garden_report::rest::{MemberReport, Published, live, status_document};
use proto::core::judge::slots::{SlotInput, owner};
use proto::core::reason::advice;
use proto::core::seen::SlotRow;
use serde_json::json;
use std::sync::Arc;

/// What `gardenctl list` and `explain` show, with the status document, so that one
/// request is enough.
pub(super) async fn garden(State(shared): State<Arc<Shared>>, Now(published): Now) -> Answer {
    Answer::json(200, to_text(&of_member(&shared, &published).await))
}

/// The document of `GET /garden`.
pub(super) async fn of_member(shared: &Shared, published: &Published) -> MemberReport {
    let newer_postgres = super::maintenance::newer_postgres(shared, published).await;
    let now = clock::now();
    let left = published.leader_until.map(|until| millis(now.until(until)));
    let (settings, postgres) = (&published.settings, &shared.state.postgres);
    let advice = advice(
        &published.rule,
        published.cause,
        &settings.scope,
        settings.me.as_str(),
    );
    let mut refusing = shared.state.etcd.refusing_members();
    let view = published.view.as_deref().filter(|_| left.is_some());
    refusing.retain(|name, _| view.is_some_and(|view| view.members.contains_key(name)));
    let config = shared.config();
    let hold = (published.last_view.as_ref()).and_then(|view| view.hold.as_ref());
    MemberReport {
        name: Some(settings.me.clone()),
        scope: Some(settings.scope.clone()),
        version: Some(env!("CARGO_PKG_VERSION").into()),
        guardian_version: published.guardian_version.clone(),
        state: Some(published.state.as_str().into()),
        role: Some(published.role.as_str().into()),
        rule: Some(published.rule.clone()),
        reason: Some(published.reason.clone()),
        rule_seconds: shared.state.journal.age_seconds(),
        cause: published.cause.map(|cause| cause.id().into()),
        advice,
        lease_remaining_ms: left,
        held_back: published.unready.clone(),
        goal: published.goal.as_ref().map(|goal| json!(goal)),
        job: published.job.clone(),
        preparation: published.preparation.as_ref().map(ToString::to_string),
        replay_seconds: published.replay.seconds(),
        refused: published.refused.clone(),
        client_hold: hold.map(|entry| entry.record.clone()),
        refusing_members: Some(refusing).filter(|members| !members.is_empty()),
        checked_by: Some(shared.checkers.report(now)),
        not_reloaded: shared.state.not_reloaded.borrow().clone(),
        local_settings: unless_empty(&config.overrides.local),
        overridden: unless_empty(&config.overrides.differing),
        unread_rules: unless_empty(&config.unread_rules),
        newer_postgres,
        slots: slots(published),
        standby_flush_lsn: live::standby_flush_lsn(published),
        foreign_senders: Some(published.foreign_senders.clone()).filter(|names| !names.is_empty()),
        target_timeline: target_timeline(published),
        trouble: published.trouble,
        wraparound: postgres.vitals.with(|found| found.shortage),
        auto_reinit_ms: published.postgres.last_reinit.at().map(|at| at.0),
        commits_wait_seconds: published.unconfirmed.seconds(&published.postgres),
        commits_without_standby: published.commits_alone().then_some(true),
        longest_stall_ms: Some(millis(published.longest_stall)).filter(|ms| *ms > 0),
        cycle_us: Some(published.cycle_micros),
        published_age_ms: Some(millis(now.since(published.at))),
        view_revision: published.view.as_ref().map(|view| view.revision),
        status: Some(status_document(published)),
        failure: postgres.failure.text(),
        archiving: postgres.archiving.trouble(),
        archive_gap: postgres.archiving.gap(),
        left_out: unless_empty(&guc::left_out(postgres)),
        invalid_values: unless_empty(&guc::invalid_values(postgres)),
        not_applied: unless_empty(&published.newer_settings),
        copied_bytes: postgres.copied.bytes(),
        lost: Some(postgres.lost.public()),
        progress: postgres.progress.progress(),
        unreadable: Vec::new(),
    }
}

/// A primary keeps the setting from before its promotion, without effect.
fn target_timeline(published: &Published) -> Option<proto::wal::Timeline> {
    sample(published)
        .filter(|sample| sample.in_recovery)?
        .target_timeline
}

fn unless_empty(names: &[String]) -> Option<Vec<String>> {
    (!names.is_empty()).then(|| names.to_vec())
}

/// The replication slots of this member, and how much WAL they keep.
fn slots(published: &Published) -> Option<Vec<Slot>> {
    let sample = sample(published)?;
    let end = sample.flush_lsn.max(sample.receive_lsn);
    let settings = &published.settings;
    let input = published.view.as_deref().map(|view| SlotInput {
        me: &settings.me,
        tags: &settings.tags,
        view,
        sample,
        config: &settings.cluster,
    });
    let slot = |slot: &SlotRow| {
        let kept = slot.restart_lsn.some().map(|from| end.bytes_ahead_of(from));
        Slot {
            name: slot.name.clone(),
            active: slot.active,
            lost: slot.lost,
            kept_bytes: kept,
            logical: slot.logical,
            failover: slot.failover,
            temporary: slot.temporary,
            owner: input.map(|input| owner(&input, slot)),
        }
    };
    Some(sample.slots.iter().map(slot).collect())
}
