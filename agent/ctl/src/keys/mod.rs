//! Commands that show or change the keys in etcd.

pub mod adopt_upgrade;
pub mod copy_keys;
pub mod dsn;
pub mod edit;
pub mod forget;
mod numbers;
pub mod overridden;
pub mod show;
pub mod unapplied;
