//! What is known: what a member sees at one moment, and what it remembers. Plain data.

mod auto_reinit;
mod clean_stop;
mod jobs;
mod leftover;
mod memory;
mod observation;
mod peers;
mod phase;
mod poolers;
mod postgres;
mod remembered;
mod requests;
mod sync_state;

pub use auto_reinit::*;
pub use clean_stop::*;
pub use jobs::*;
pub use leftover::*;
pub use memory::*;
pub use observation::*;
pub use peers::*;
pub use phase::*;
pub use poolers::*;
pub use postgres::*;
pub use remembered::*;
pub use requests::*;
pub use sync_state::*;
