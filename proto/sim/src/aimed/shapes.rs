//! The clusters that targeted schedules run on. All have the default `garden.patience`.

use super::Shape;

pub const PLAIN: Shape = Shape {
    preset: None,
    nodes: 3,
    sync: "off",
    strict: false,
    count: 1,
    native: true,
    quorum_failover: false,
    patience: 4,
    failsafe: false,
    start_timeout: 300,
    rewind: true,
    wipe: true,
    backoff: 0,
    failsafe_off: false,
};

pub const FENCED: Shape = Shape {
    sync: "quorum",
    quorum_failover: true,
    ..PLAIN
};

pub const FAILSAFE: Shape = Shape {
    failsafe: true,
    ..PLAIN
};

/// The cluster holds its lock on an etcd lease, as with Patroni.
pub const COMPATIBLE: Shape = Shape {
    native: false,
    ..PLAIN
};

/// A member that has diverged is neither rewound nor reinitialized.
pub const FENCED_UNREPAIRED: Shape = Shape {
    rewind: false,
    wipe: false,
    ..FENCED
};

/// A crashed primary is replaced without waiting for its recovery.
pub const FENCED_AT_ONCE: Shape = Shape {
    start_timeout: 0,
    ..FENCED
};

pub const SYNCHRONOUS: Shape = Shape {
    sync: "on",
    ..PLAIN
};

pub const STRICT: Shape = Shape {
    strict: true,
    ..SYNCHRONOUS
};

pub const QUORUM: Shape = Shape {
    sync: "quorum",
    ..PLAIN
};
