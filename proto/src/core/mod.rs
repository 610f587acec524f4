//! The decision function: `decide(observation, memory, settings) -> (decision, memory)`.
//!
//! ```text
//!  Observation ──┐
//!  Memory ───────┼──▶ decide ──▶ Decision { reason, actions, wake_at } + Memory
//!  Settings ─────┘
//! ```
//!
//! Decisions are level-triggered: they depend on the current state, never on which event arrived. A lost or duplicated
//! event therefore only causes a delay.
//!
//! There are three layers, and each imports only from those below it: [`seen`] has the facts, [`judge`] says what they
//! mean, and `rules` says what to do. [`decision`] and [`reason`], the results, are between the last two.

pub mod decision;
pub mod judge;
pub mod reason;
mod rules;
pub mod seen;

pub use decision::{Action, Decision};
pub use judge::protocol::{PROTOCOL, capabilities};
pub use reason::Reason;
pub use rules::decide::decide;
pub use rules::invariants::{Violation, check};
pub use seen::{Memory, Observation};

#[cfg(test)]
pub(crate) use rules::fixture::settings;
