//! The I/O of backups and of the WAL archive. The decisions are in [`garden_backup`] and [`proto::archive`].

pub(crate) mod archive;
pub(crate) mod copy;
pub(crate) mod recovery;
pub mod repository;
pub(crate) mod schedule;
