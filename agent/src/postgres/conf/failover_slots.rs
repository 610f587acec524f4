//! Switches on PostgreSQL's synchronization of failover slots. An operator's own value of either setting stays.
//!
//! The worst cases:
//! * `hot_standby_feedback`: a long query on a standby holds back vacuum on the primary.
//! * `sync_replication_slots`: each standby retains the WAL of a forgotten slot, and uses one more connection to the
//!   primary. If `pg_hba` refuses that connection, PostgreSQL logs an error every few seconds. A copy that can no longer
//!   be synchronized cannot be dropped either, and retains WAL until the member is reinitialized.
//!
//! Neither makes a commit or a consumer wait. `synchronized_standby_slots` would, so that remains the operator's choice.

use super::guc::parse_bool;
use super::own_archive::Values;
use super::settings::Settings;

const FEEDBACK: &str = "hot_standby_feedback";
const SYNC: &str = "sync_replication_slots";

/// Adds the settings to those of the `server`, as far as their prerequisites hold. `own` is what PostgreSQL's other files
/// have. The agent's `primary_conninfo` always has the `dbname` that the synchronization needs.
pub(super) fn supply(server: &mut Settings, recovery: &Settings, own: &Values, version: u32) {
    let is_off = |name: &str| {
        let mut values = server.get(name).into_iter().chain(own.get(name));
        values.any(|text| parse_bool(text) == Some(false))
    };
    // PostgreSQL 19 switches logical decoding on by itself.
    let level = server.get("wal_level");
    let decodes = version >= 19 || level.is_some_and(|it| it.eq_ignore_ascii_case("logical"));
    if version < 17 || !decodes || is_off(FEEDBACK) || is_off(SYNC) {
        return;
    }
    // Also without an upstream, so that the first feedback to the next one already protects the copies.
    server.entry(FEEDBACK.into()).or_insert_with(|| "on".into());
    let has = |name: &str| recovery.get(name).is_some_and(|text| !text.is_empty());
    if has("primary_conninfo") && has("primary_slot_name") {
        server.entry(SYNC.into()).or_insert_with(|| "on".into());
    }
}
