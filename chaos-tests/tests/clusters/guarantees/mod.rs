//! Sequences of ordinary faults in which a commit could be lost, or no member could lead. The tests check what a client
//! sees: which server accepts writes, and which rows it has.
//!
//! Members are counted from zero, so member 0 is node1, the first leader.

mod auto_reinit;
mod backups;
mod crashes;
mod divergence;
mod elections;
mod etcd_elections;
mod failsafe;
mod full_leaders;
mod giving_way;
mod host_names;
mod local_logins;
mod lost_etcd;
mod moved_data;
mod older_disks;
mod pause;
mod reads;
mod refusals;
mod removal;
mod requests;
mod senders;
mod shutdowns;
mod silent_leaders;
pub mod steps;
mod stranded;
mod survivors;
mod takeovers;
mod tested_backups;
mod unattended;

use serde_json::{Value, json};

fn quorum() -> Value {
    json!({ "synchronous_mode": "quorum" })
}

fn synchronous() -> Value {
    json!({ "synchronous_mode": true })
}
