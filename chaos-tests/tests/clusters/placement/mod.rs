//! Where the synchronous standbys and the leader are: `synchronous_cross_site`, and `switchover --preferred`.

mod across_sites;
mod leaders_site;
mod preferred;
