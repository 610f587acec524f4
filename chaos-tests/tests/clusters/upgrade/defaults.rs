//! The defaults of commits and rewinds, after an upgrade from version 0.5.0.

use super::{cluster_with, released};
use crate::defaults::adoption::with_and_without_each_key;

with_and_without_each_key!(cluster_with(&released(), &[0, 1, 2]));
