//! What the values in etcd mean.
//!
//! Parsing is lenient, because a value may come from another version, another program, or an operator with an editor. A
//! value that cannot be read gives an error text, never a panic; the caller decides whether it counts as absent or
//! blocks further action. Writers write exactly Patroni's form: no blanks, the same order of fields.

mod cluster;
mod history;
mod hold;
mod joined;
mod lease;
mod member;
mod request;
mod slots;
mod sync;

use crate::wal::Lsn;
pub use cluster::*;
pub use history::*;
pub use hold::*;
pub use joined::*;
pub use lease::*;
pub use member::*;
pub use request::*;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
pub use slots::*;
use std::fmt;
use std::str::FromStr;
pub use sync::*;

fn object(text: &str) -> Result<Map<String, Value>, String> {
    match serde_json::from_str(text) {
        Ok(Value::Object(map)) => Ok(map),
        Ok(_) => Err(String::from("expected a JSON object")),
        Err(err) => Err(problem("expected a JSON object", err)),
    }
}

/// Formats a parse error. The found text is truncated, because the parser quotes it whole and it may be a megabyte
/// long.
fn problem(expected: &str, found: impl fmt::Display) -> String {
    const SHOWN_MAX: usize = 80;
    let found: String = found.to_string().chars().take(SHOWN_MAX).collect();
    format!("{expected}: {found}")
}

fn text(map: &Map<String, Value>, key: &str) -> Option<String> {
    map.get(key)?.as_str().map(str::to_owned)
}

fn number(map: &Map<String, Value>, key: &str) -> Option<u64> {
    match map.get(key)? {
        Value::Number(n) => n.as_u64(),
        Value::String(s) => s.trim().parse().ok(),
        _ => None,
    }
}

fn lsn(map: &Map<String, Value>, key: &str) -> Option<Lsn> {
    number(map, key).map(Lsn).and_then(Lsn::some)
}

macro_rules! wire_words {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum $name { $($(#[$vdoc])* $variant,)+ }

        impl $name {
            /// The text on the wire.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text,)+ }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result { f.write_str(self.as_str()) }
        }

        impl FromStr for $name {
            type Err = ();
            fn from_str(text: &str) -> Result<Self, ()> {
                match text { $($text => Ok(Self::$variant),)+ _ => Err(()) }
            }
        }
    };
}

wire_words! {
    /// `state` in the member key and in REST. The order of the variants determines their numbers in
    /// the Prometheus metrics.
    PgState {
        /// `initdb` is running.
        Initdb = "initializing new cluster",
        /// `initdb` failed.
        InitdbFailed = "initdb failed",
        /// A custom bootstrap command is running.
        CustomBootstrap = "running custom bootstrap script",
        /// The custom bootstrap command failed.
        CustomBootstrapFailed = "custom bootstrap failed",
        /// A base backup or another replica method is running.
        CreatingReplica = "creating replica",
        /// Accepts connections.
        Running = "running",
        /// The postmaster is running but does not accept connections yet.
        Starting = "starting",
        /// Starting for the first time after a custom bootstrap.
        BootstrapStarting = "starting after custom bootstrap",
        /// The postmaster did not come up.
        StartFailed = "start failed",
        /// A restart is under way.
        Restarting = "restarting",
        /// A restart failed.
        RestartFailed = "restart failed",
        /// A stop is under way.
        Stopping = "stopping",
        /// Stopped on purpose.
        Stopped = "stopped",
        /// Stopping PostgreSQL did not complete.
        StopFailed = "stop failed",
        /// PostgreSQL exited unexpectedly.
        Crashed = "crashed",
    }
}

wire_words! {
    /// `role` in the member key and in REST. `master` of older members is read as `primary`.
    PgRole {
        /// PostgreSQL runs as a primary, or is about to.
        Primary = "primary",
        /// In recovery.
        Replica = "replica",
        /// Leads a standby cluster.
        StandbyLeader = "standby_leader",
        /// Was a primary and was stopped.
        Demoted = "demoted",
        /// No data directory.
        Uninitialized = "uninitialized",
        /// Promotion was requested, but PostgreSQL is still in recovery.
        Promoted = "promoted",
    }
}
