//! What the commands work with: the configuration, etcd, the agents and the poolers.

pub mod backups;
pub mod certificates;
pub mod cluster;
pub mod contacts;
pub mod expired_keys;
pub mod held;
pub mod order;
pub mod patience;
pub mod poolers;
pub mod preparation;
pub mod profiles;
pub mod progress;
pub mod records;
pub mod requester;
pub mod requests;
pub mod session;
pub mod site_notes;
pub mod turn;
pub mod wait;
