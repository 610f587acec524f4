//! Sets up hosts with systemd, and changes which hosts a cluster has.
//!
//! ```text
//! init, also for a restore ────── ► NAME.bundle ──► join, on that host
//! replace, add (on a running host) ──┘ │
//!                                      └─► /hosts in etcd ──► follow, on the other hosts
//! ```
//!
//! Every command makes its checks before its first change, and every change can be repeated, so an interrupted command
//! is simply run again. No command logs in to another host, and none stores the authority's key on a host.
//!
//! `rotate` replaces the secrets. `install` and `make_certs` offer the parts singly, for hosts with a configuration of their own.

mod authority;
mod bundle;
mod check_kept;
mod files;
mod follow;
mod hba;
mod host;
mod in_use;
mod init;
mod install;
mod join;
mod kept;
mod make_certs;
mod names;
mod patch;
mod peers;
mod renewal;
mod replace;
mod roster;
mod rotate;
mod survey;

pub use bundle::Bundle;
pub use check_kept::check_kept;
pub use follow::follow_cluster;
pub use in_use::secrets_in_use;
pub use init::init;
pub use install::install;
pub use join::join;
pub use make_certs::make_certs;
pub use patch::{follow_patches, outdated_units, patch};
pub use replace::{add, replace, retire};
pub use rotate::rotate;
