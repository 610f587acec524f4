//! Commands that describe the cluster: `list`, `topology`, `explain`, `timeline` and `lost`.

pub mod explain;
pub mod lost;
pub mod members;
pub mod monitoring;
pub mod timeline;
