//! Models of the protocol for `stateright`. They use the production rules wherever those are functions: transactions
//! ([`etcd`] carries them out as data), judgement of the lock, renewal of the record, the guardian's clock, votes, and
//! the steps of synchronous replication.
//!
//! What keeps the models small:
//! - revisions are not numbers: a comparison either still holds or never will again ([`etcd::Sent`]);
//! - times are ages in ticks, capped where a greater age has no further effect;
//! - an idle agent represents any agent that is slow, frozen or isolated: no agent has to act, and only the guardian
//!   and the kernel are driven by time.

pub mod challenge;
pub mod etcd;
pub mod failsafe;
pub mod kit;
pub mod lease;
pub mod switch;
pub mod votes;
