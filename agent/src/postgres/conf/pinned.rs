//! Keeps the address in `primary_conninfo` as it is while the standby streams, because any change disconnects it.
//!
//! The worst case: the stream ends while DNS is down, and PostgreSQL waits for one lookup before it uses the address.

use super::{escape, main_file};
use crate::postgres::context::PgContext;
use garden_client::disk::{on_disk, read_small};

/// A connection string without the address that `connect::hosts` has appended, and that address.
fn split(conninfo: &str) -> (&str, &str) {
    let start = conninfo.rfind(" host=");
    let parts = start.and_then(|at| conninfo.split_at_checked(at));
    let pinned = parts.filter(|(_, address)| address.contains(" hostaddr="));
    pinned.unwrap_or((conninfo, ""))
}

/// `wanted`, or the connection in use if they differ only in the address.
pub(super) async fn unless_streaming(ctx: &PgContext, wanted: String) -> String {
    let path = main_file(&ctx.config().postgresql);
    let Some(Ok(Some(file))) = on_disk(move || read_small(&path)).await else {
        return wanted;
    };
    let file = String::from_utf8_lossy(&file);
    let value = |line: &str| {
        let value = line.strip_prefix("primary_conninfo = '")?;
        value.strip_suffix('\'').map(str::to_owned)
    };
    let written = file.lines().find_map(value).unwrap_or_default();
    let ((server, address), (used_server, used_address)) = (split(&wanted), split(&written));
    if escape(server) == used_server && address != used_address && ctx.stream.defers() {
        return format!("{server}{used_address}");
    }
    wanted
}
