//! A member's part in `gardenctl upgrade` and `gardenctl restore`. Both replace the data of the whole cluster.
//!
//! The command decides the order of the steps, and keeps its stage in etcd. This module carries out one step at a time.
//! It changes the data directory only while the member is parked, and to the election a parked member is a stopped
//! agent.

mod archive;
mod commits;
mod config_files;
mod directories;
mod rehearsal;
mod restore;
mod review;
mod state;
mod steps;
mod survey;
mod upgrade;
mod worker;

pub use archive::archive_now;
pub use state::State;
pub use steps::{Order, position};
pub use survey::obstacles_to_a_restore;
pub use worker::{Progress, Worker};
