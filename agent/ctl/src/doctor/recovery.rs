//! Reports a setting that keeps clients waiting after a crash.

use super::Patient;
use super::notes::Notes;
use garden_report::diagnosis::Check;

/// Many files spell out Patroni's default of `primary_start_timeout`, which then counts as the owner's choice.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    let (cluster, config) = (patient.cluster, &patient.cluster.config);
    let could_hand_over = config.is_synchronous()
        && cluster.standbys().count() >= 2
        && cluster
            .members()
            .all(|(_, record)| record.capabilities.is_some());
    if could_hand_over
        && config.primary_start_timeout_chosen
        && config.primary_start_timeout > config.native.patience.duration()
    {
        let text = format!(
            "primary_start_timeout (or master_start_timeout) is set, so after a crash clients wait up to {} s for the \
             recovery. Remove it with `gardenctl edit-config`. A standby can then take over at once without losing a \
             commit, if two standbys run that may be synchronous for each other, and the old leader can rejoin \
             automatically (use_pg_rewind or remove_data_directory_on_diverged_timelines, without \
             garden.rewind_needs_approval)",
            config.primary_start_timeout.as_secs()
        );
        notes.warn(Check::CrashRecovery, text);
    }
}
