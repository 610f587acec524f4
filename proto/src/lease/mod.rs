//! The leader's lease: how it is extended, and until when it counts. Callers supply the time and perform the I/O.

pub mod record;
