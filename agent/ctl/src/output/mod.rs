//! The terminal: prompts, colours, tables and differences.

pub mod console;
pub mod diff;
pub mod moment;
pub mod table;
pub mod terminal;
