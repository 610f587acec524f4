//! Simulated clusters: written scenarios, random schedules, and known mistakes that the schedules must find.

mod advice;
mod calm;
mod checkpointer;
mod coincidences;
mod damage;
mod defaults;
mod fixed;
mod foreigners;
mod giving_way;
mod hold;
mod large;
mod lasting;
mod leftovers;
mod mutations;
mod older_disks;
mod random;
mod refusals;
mod scenarios;
mod settings;
mod shutdowns;
mod sites;
mod slots;
mod slow_host;
mod source_check;
mod unlisted;
mod unlogged;
mod voters;

/// A run allocates a few hundred thousand small pieces and frees them on the same thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
