//! The rules that turn an observation into actions.
//!
//! The modules are listed from the lowest layer up. Each imports only from earlier groups, so branches do not depend on
//! each other.

// What a decision works with.
mod context;

// Single steps that several branches take.
mod steps;

// Pauses the poolers during planned changes of the primary.
mod hold;

// Prepares a planned stop of the primary.
mod preparation;

// Multi-step procedures that several branches share.
mod handover;
mod inherit;
mod rejoin;
mod requests;

// The branches, among which `decide` chooses.
mod down;
mod empty;
mod follow;
mod give_way;
mod lead;
mod lease_goal;
mod race;
mod reverted;

// A leader keeps leading while it prepares its shutdown.
mod shutdown;

// Work that runs in every decision, before or after the branch that `decide` chooses.
mod auto_reinit;
mod finished;
mod health;
mod housekeeping;

pub(super) mod decide;
pub(super) mod invariants;

#[cfg(test)]
pub(crate) mod fixture;
#[cfg(test)]
mod pause_tests;
