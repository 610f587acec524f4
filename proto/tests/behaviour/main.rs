//! Rows of the behaviour table, each as one decision: what a member sees, and what it orders. The real
//! clusters of `chaos-tests/tests/clusters/rows` show the same with processes.

extern crate garden_proto as proto;

mod bootstrap;
mod callbacks;
mod cloning;
mod failsafe;
mod fixture;
mod following;
mod handover;
mod hanging;
mod heartbeats;
mod hold;
mod journal;
mod leading;
mod lost_etcd;
mod member_list;
mod members;
mod old_store;
mod owner;
mod pause;
mod promised_time;
mod requests;
mod rewound;
mod slots;
mod standby_cluster;
mod timelines;
mod unattended;
mod upgraded;
