//! Replication: streams, synchronous standbys, slots and the archive.

mod slots;

pub use slots::slots;

mod asynchronous;

use super::Patient;
use super::notes::{Concern, Notes};
use garden_report::diagnosis::Check;
use garden_report::overview::problems;
use garden_report::rest::preflight::Topic;
use proto::config::SyncMode;
use proto::core::judge::defaults;
use proto::dcs::ReplicationState;
use proto::ids::MemberName;
use proto::wal::megabytes;

/// Whether the standbys receive WAL, and how far they are behind.
pub fn streams(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Replication;
    let cluster = patient.cluster;
    let reports = patient.reports();
    for (name, report) in reports.members {
        notes.extend(problems::replay_paused(report).map(|problem| problem.of(name)));
    }
    if cluster.leader().is_none() {
        notes.add(
            CHECK,
            Concern::Unchecked,
            "there is no leader to stream from",
        );
        return;
    }
    standby_leader(patient, notes, CHECK);
    notes.keep(problems::foreign_senders(&patient.facts()));
    let written = cluster.view.status.optime.unwrap_or_default();
    for (name, record) in cluster.standbys().filter(|(_, record)| record.is_running()) {
        let trouble = match &record.replication_state {
            Some(ReplicationState::Streaming) => None,
            Some(state) => Some(format!(
                "{name} does not stream from the leader ({}): `gardenctl explain {name}` says why",
                state.as_str()
            )),
            None => Some(match not_streaming(patient, name) {
                Some(why) => format!("{name} receives no WAL: {why}"),
                None => format!("{name} receives no WAL: `gardenctl explain {name}` says why"),
            }),
        };
        if let Some(text) = trouble {
            notes.warn(CHECK, text).of(name);
        }
        let lag = record
            .position()
            .map_or(0, |position| written.bytes_ahead_of(position));
        // Report lag only for streaming standbys. The others were already reported above as not
        // streaming.
        let streams = record.streams();
        if streams && lag > cluster.config.maximum_lag_on_failover {
            notes.warn(
                CHECK,
                format!("{name} is {} MB behind the leader. If this lasts, check its disk and its network", megabytes(lag).max(1)),
            ).of(name);
        }
    }
    notes.else_pass(
        CHECK,
        patient.statuses().evidence,
        "all running standbys stream and are close to the leader",
    );
}

/// Whether the leader of a standby cluster receives WAL.
fn standby_leader(patient: &Patient<'_>, notes: &mut Notes, check: Check) {
    let cluster = patient.cluster;
    if let (Some(_), Some((name, record))) =
        (&cluster.config.standby_cluster, cluster.leader_member())
        && record.is_running()
    {
        let expects_stream = cluster
            .config
            .standby_cluster
            .as_ref()
            .is_some_and(|source| source.host.is_some());
        match (&record.replication_state, patient.trouble(name)) {
            (state, why) if state.is_none() || (expects_stream && !record.streams()) => {
                let why = why.unwrap_or_else(|| format!("check standby_cluster and the link to the source; `gardenctl explain {name}` says more"));
                notes.fail(
                    check,
                    format!(
                        "the standby leader {name} does not stream from the source cluster: {why}"
                    ),
                );
            }
            (_, Some(why)) => {
                notes.warn(check, format!("the standby leader {name}: {why}"));
            }
            (_, None) => {}
        }
    }
}

/// The reason that a member reports for not streaming, with advice.
fn not_streaming(patient: &Patient<'_>, name: &MemberName) -> Option<String> {
    let trouble = patient.trouble(name)?;
    let why = trouble.split_once("not streaming: ");
    Some(why.map_or(trouble.as_str(), |(_, why)| why).to_owned())
}

/// Checks synchronous replication: commits are not blocked, and `/sync` names the current leader and existing standbys.
pub fn synchronous(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Commits;
    let (view, config) = (&patient.cluster.view, &patient.cluster.config);
    if config.synchronous_mode == SyncMode::Off {
        return notes.pass(CHECK, patient.keys(), asynchronous::describe(config, view));
    }
    let sync = &view.sync;
    let blocked = problems::commits_blocked(&patient.facts());
    // In strict mode the leader keeps the name of its last standby, and the finding about the commits has the advice.
    let is_corrected = blocked.is_none();
    if let Some(problem) = blocked {
        notes.keep([problem]);
    } else if sync.standbys.is_empty() && defaults::is_single(config, view) {
        let text =
            "the cluster has one member; commits will wait for a standby once it has a second";
        return notes.pass(CHECK, patient.keys(), text);
    } else if sync.standbys.is_empty()
        && patient.cluster.leader().is_some()
        && defaults::tags_exclude_all_standbys(view)
    {
        notes.fail(
            CHECK,
            "each standby has the tag nosync or streams from one that has, so none can take over from a lost leader: \
             remove that tag, or run `gardenctl edit-config --set synchronous_mode=false`",
        );
    } else if sync.standbys.is_empty() && patient.cluster.leader().is_some() {
        notes.warn(
            CHECK,
            "there is no synchronous standby, so a failover may lose commits: bring a standby back",
        );
    }
    if let (Some(keeper), Some(leader)) = (&sync.leader, patient.cluster.leader())
        && keeper != leader
    {
        notes.warn(
            CHECK,
            format!("/sync in etcd is from {keeper}, but {leader} leads. If this lasts, see the log of {leader}"),
        );
    }
    let waited_for = sync.standbys.iter();
    for standby in waited_for.filter(|_| is_corrected && patient.cluster.leader().is_some()) {
        let mut members = patient.cluster.members();
        if !members.any(|(name, _)| name.same_standby(standby)) {
            notes.warn(
                CHECK,
                format!("commits wait for {standby}, which is no longer a member. The leader corrects that within seconds"),
            );
        }
    }
    notes.else_pass(
        CHECK,
        patient.statuses().evidence,
        format!("commits wait for {}", sync.standbys.join(", ")),
    );
}

/// Reports a timeline in the WAL archive that no leader has created. Standbys avoid that timeline
/// by setting `recovery_target_timeline` to a number.
pub fn timeline_in_archive(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::ArchivedWal;
    let mut reports = patient.reports().members.into_iter();
    let bound = reports.find_map(|(member, report)| Some((member, report.target_timeline?)));
    if let Some((member, timeline)) = bound {
        let place = match patient.cluster.config.standby_cluster {
            Some(_) => " in the source cluster",
            None => "",
        };
        notes.warn(
            CHECK,
            format!(
                "{member} follows timeline {timeline} instead of the latest, because the archive has a newer timeline that no leader created: \
                 a server was promoted manually, or a restore was undone. A restore to the latest timeline follows that server, until \
                 `gardenctl switchover`{place} begins a new timeline"
            ),
        );
    }
    let trials = patient.trials();
    let (facts, mut is_explained) = (patient.facts(), false);
    for (name, documents) in trials.members {
        if facts.repository_fails(name) {
            is_explained = true;
            continue;
        }
        let problems = documents.problems.iter().flatten();
        for problem in problems.filter(|problem| problem.topic == Topic::Archive) {
            notes
                .warn(CHECK, format!("{name}: {}", problem.text))
                .of(name);
        }
    }
    // The check of the backups reports the cause.
    if is_explained {
        return;
    }
    let evidence = trials.evidence.and(patient.slots().evidence);
    notes.else_pass(
        CHECK,
        evidence,
        "no member has found an archived timeline that no leader created",
    );
}

/// Reports failures of WAL archiving, because unarchived WAL accumulates until the disk is full.
pub fn archive(patient: &Patient<'_>, notes: &mut Notes) {
    const CHECK: Check = Check::Archive;
    let (reports, hosts) = (patient.reports(), patient.hosts().members);
    let facts = patient.facts();
    for (name, report) in reports.members {
        let trouble = problems::archive(report).filter(|_| !facts.repository_fails(name));
        let said = hosts.get(name).and_then(|host| host.archive_error.as_ref());
        notes.extend(trouble.map(|mut problem| {
            problem
                .fact
                .extend(said.map(|said| format!(": {}", said.trim_end_matches('.'))));
            problem.of(name)
        }));
    }
    notes.keep(problems::archive_gap(&facts));
    let idle = facts.leader().filter(|name| {
        facts
            .profiles
            .get(*name)
            .is_some_and(|profile| !profile.archives)
    });
    let profiles = patient.profiles();
    let evidence = profiles.evidence.and(reports.evidence);
    let archiver = profiles
        .members
        .iter()
        .find(|(_, profile)| profile.archives);
    match (idle, archiver) {
        (Some(leader), Some((other, _))) => {
            let text = format!(
                "the leader {leader} archives no WAL, although {other} would. Set archive_mode and archive_command for all \
                 members with `gardenctl edit-config`, run `gardenctl roll`, and take a new backup"
            );
            notes.fail(CHECK, text);
        }
        // The check of the backups reports that, unless the owner has switched it off.
        (Some(_), None) if super::backups::of_leader(patient).is_some_and(|state| state.check) => {}
        (Some(_), None) => notes.else_pass(CHECK, evidence, "WAL archiving is off on all members"),
        (None, _)
            if facts
                .leader()
                .is_some_and(|name| facts.repository_fails(name)) => {}
        (None, _) => notes.else_pass(
            CHECK,
            evidence,
            "no member reports a failure of WAL archiving",
        ),
    }
}
