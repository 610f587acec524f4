//! The agent's drivers and programs against real PostgreSQL, etcd and HAProxy servers.
//!
//! Each test has a network of its own (`deploy/lib/isolate`), so all tests can use the same ports.

// Fixtures.
mod again;
mod ctl_support;
mod guardian;
mod pki;
mod postgres;

mod bad_input;
mod ctl_runs;
mod generate_config;
mod guardian_fencing;
mod guardian_log;
mod guardian_orders;
mod guardian_supervise;
mod haproxy;
mod patroni;
mod postgres_facts;
mod real_etcd;
mod real_postgres;
mod tls_certificates;
mod tls_postgres;
mod validate;
