//! What is done about it: the branches of the decision, which order something.
//!
//! From bottom to top. A file uses only what stands in a group above its own, so no branch reaches into another.

// What a decision works with.
mod context;

// Single steps that several branches take.
mod steps;

// Holds clients for the planned changes among the courses and branches.
mod hold;

// Courses that several branches take part in.
mod handover;
mod inherit;
mod rejoin;
mod requests;

// The branches. `decide` says when each is asked.
mod down;
mod empty;
mod follow;
mod lead;
mod lease_goal;
mod race;
mod shutdown;

// What every decision does besides: before the branches, and after them.
mod finished;
mod health;
mod housekeeping;

pub(super) mod decide;

#[cfg(test)]
mod fixture;
