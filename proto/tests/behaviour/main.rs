//! Tests of single decisions: what a member sees, and which actions it orders. The tests in
//! `chaos-tests/tests/clusters/rows` check the same behaviour on real clusters.

extern crate garden_proto as proto;

mod auto_reinit;
mod bootstrap;
mod callbacks;
mod clean_stop;
mod cloning;
mod damage;
mod failsafe;
mod fixture;
mod following;
mod giving_way;
mod handover;
mod hanging;
mod heartbeats;
mod hold;
mod invariants;
mod journal;
mod lasting_slots;
mod leading;
mod lost_etcd;
mod member_list;
mod members;
mod old_store;
mod older_data;
mod open_grant;
mod owner;
mod pause;
mod reads;
mod requests;
mod rewound;
mod senders;
mod slots;
mod standby_cluster;
mod stopped_leader;
mod timelines;
mod timing;
mod unattended;
mod unreadable_record;
mod unreadable_state;
mod upgraded;
