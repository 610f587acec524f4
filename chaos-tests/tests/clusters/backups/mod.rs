//! The backups that the agents make, the recovery from them, and copies. These tests need pgBackRest.

mod copies;
mod failing_s3;
mod outage;
mod recovery;
mod reports;
mod repository;
mod service;
mod stalled_archive;
mod upkeep;
