//! The driver of PostgreSQL, with real servers.

mod archive;
mod causes;
mod closed;
mod compression;
mod habits;
mod jobs;
mod lost;
mod own_files;
mod owner;
mod position;
mod progress;
mod promotion;
mod quiet;
mod reinit;
mod reloads;
mod requests;
mod rows;
mod same_number;
mod scripts;
mod sessions;
mod source_check;
mod starts;
mod stops;
mod timelines;
mod wal_bound;
mod words;
