//! The driver of PostgreSQL, with real servers.

#[path = "../common/postgres.rs"]
mod postgres;

mod archive;
mod habits;
mod jobs;
mod owner;
mod position;
mod promotion;
mod reloads;
mod requests;
mod rows;
mod scripts;
mod timelines;
mod words;
