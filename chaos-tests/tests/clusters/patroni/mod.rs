//! Clusters beside the released Patroni: `./deploy/test --long patroni`.

mod defaults;
mod migration;
mod mixed;
mod other_store;
mod patroni_tools;
mod same_file;
mod side_by_side;
mod situations;
