//! The settings that users run: the defaults, and those of published configuration files.

/// The settings of a configuration file that affect decisions. The kind of commits is drawn separately.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Preset {
    pub name: &'static str,
    /// The dynamic configuration, as JSON.
    pub dynamic: &'static str,
    /// `use_pg_rewind`.
    pub rewind: bool,
    /// Both `remove_data_directory_*` settings.
    pub wipe: bool,
}

pub const DEFAULTS: Preset = Preset {
    name: "defaults",
    dynamic: r#"{"ttl": 30}"#,
    rewind: false,
    wipe: false,
};

/// Most files write out the default times and add only `use_pg_rewind`.
pub const USUAL: Preset = Preset {
    name: "defaults with pg_rewind",
    rewind: true,
    ..DEFAULTS
};

pub const SHORT_START: Preset = Preset {
    name: "primary_start_timeout 5",
    dynamic: r#"{"primary_start_timeout": 5}"#,
    ..USUAL
};

/// For three members: the remote primary is the fourth machine.
pub const STANDBY_CLUSTER: Preset = Preset {
    name: "standby cluster",
    dynamic: r#"{"standby_cluster": {"host": "n3", "port": 5432}}"#,
    ..USUAL
};

/// A new cluster, with a wait that the faults outlast.
pub const AUTO_REINIT: Preset = Preset {
    name: "auto_reinit",
    dynamic: r#"{"garden": {"auto_reinit": true, "auto_reinit_after": 2}}"#,
    ..USUAL
};

pub const AUTO_REINIT_ONLY: Preset = Preset {
    name: "auto_reinit without pg_rewind",
    rewind: false,
    ..AUTO_REINIT
};

pub const SPILO: Preset = Preset {
    name: "like Spilo",
    dynamic: r#"{"maximum_lag_on_failover": 33554432}"#,
    ..USUAL
};

pub const FILES: &[Preset] = &[
    STANDBY_CLUSTER,
    USUAL,
    SHORT_START,
    SPILO,
    Preset {
        name: "like Pigsty",
        dynamic: r#"{"primary_start_timeout": 10, "primary_stop_timeout": 30, "failsafe_mode": true}"#,
        wipe: true,
        ..USUAL
    },
    Preset {
        name: "like Autobase",
        dynamic: r#"{"maximum_lag_on_failover": 10485760, "master_start_timeout": 300, "failsafe_mode": true}"#,
        ..USUAL
    },
    Preset {
        name: "automatic reinitialization",
        wipe: true,
        ..USUAL
    },
    Preset {
        name: "permanent slots",
        dynamic: r#"{"master_start_timeout": 300, "slots": {"backup": {"type": "physical"},
            "changes": {"type": "logical", "database": "app", "plugin": "pgoutput"}}}"#,
        ..USUAL
    },
    Preset {
        name: "permanent slots of members",
        dynamic: r#"{"slots": {"n0": {"type": "physical"}, "n1": {"type": "physical"}, "n2": {"type": "physical"}}}"#,
        ..USUAL
    },
    Preset {
        name: "ttl 60",
        dynamic: r#"{"ttl": 60, "loop_wait": 5, "master_start_timeout": 300, "master_stop_timeout": 300}"#,
        ..USUAL
    },
];
