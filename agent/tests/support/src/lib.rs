//! Fixtures that the agent's test programs and its benchmark share. Not shipped.
#![allow(missing_docs, reason = "fixtures are explained at their modules")]

pub mod clock;
pub mod etcd;
pub mod keeper;
pub mod programs;
pub mod rest;
