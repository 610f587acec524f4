//! Real clusters with real faults. `.config/nextest.toml` defines which of these tests each command runs.
//!
//! Each test has a network of its own (`deploy/lib/isolate`), so all tests can use the same ports.

mod archive;
mod backups;
mod bootstrap;
mod calm;
mod configuration;
mod crash_restart;
mod damage;
mod defaults;
mod disks;
mod doctor;
mod doors;
mod emergencies;
mod etcd_outage;
mod events;
mod failover;
mod guarantees;
mod large;
mod log_phrases;
mod lost;
mod monitoring;
mod networked;
mod one_primary;
mod pages;
mod patroni;
mod pause;
mod placement;
mod poolers;
mod procedures;
mod proxies;
mod quiet_lease;
mod relay;
mod restore;
mod routing;
mod rows;
mod search_path;
mod secrets;
mod sites;
mod slots;
mod slow_clients;
mod slow_host;
mod switchover;
mod synchronous;
mod upgrade;
mod verdicts;
