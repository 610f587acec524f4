//! Commands that describe the cluster: `list`, `topology`, `explain`, `events`, `timeline` and `lost`.

pub mod events;
pub mod explain;
pub mod lost;
pub mod members;
pub mod monitoring;
pub mod timeline;
