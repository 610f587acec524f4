//! `upgrade` and `restore`: both replace the data of the whole cluster.
//!
//! ```text
//! survey ─▶ plan ─▶ Prepare ─▶ Stop ═ commit ═▶ Start ─▶ Done ─▶ Finish
//!                      ▲        │ failure         └── --back: Stop ═ commit ═▶ Start ─▶ Done
//!                      └─ Undo ◀┘
//! ```
//!
//! The stage is stored in `/procedure`, and every step can be repeated, so the same command continues from any host.
//! The commit is one etcd transaction, which changes the stage together with the cluster's identity.
//! [`proto::procedure::next`] chooses the work, and this module carries it out.

mod agents;
mod clients;
mod course;
pub(crate) mod plan;
mod restore;
mod run;
mod start;
mod status;
mod stop;
mod upgrade;

pub use restore::{goal, restore};
pub use run::primary;
pub use status::{outage, unfinished};
pub use upgrade::upgrade;
