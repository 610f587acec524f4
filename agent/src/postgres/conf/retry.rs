//! Switches the agent's own `wal_retrieve_retry_interval` in `postgresql.conf` between its short and a long value.

use super::settings::RECONNECT;
use super::{ConfError, at, main_file, replace};
use garden_config::PostgresConfig;

/// The comment tells this value from one of the owner's.
const LONG: &str = "'30s' # while there is no leader";

/// Returns whether the file has changed; it does not if it has another value. Does blocking I/O.
pub(crate) fn set_long(pg: &PostgresConfig, is_long: bool) -> Result<bool, ConfError> {
    let (name, short) = RECONNECT;
    let short = format!("\n{name} = '{short}'\n");
    let long = format!("\n{name} = {LONG}\n");
    let (from, to) = if is_long {
        (short, long)
    } else {
        (long, short)
    };
    let main = main_file(pg);
    let text = std::fs::read_to_string(&main).map_err(at("read", &main))?;
    replace(pg, &main, &text.replace(&from, &to))
}
