//! Tests of the agent that need no other server: the REST API on a fake etcd, damaged input, and generated pages.

mod docs;
mod fuzz;
mod log_phrases;
mod pg_hosts;
mod program;
mod rest_api;
mod schema;
mod stored;
