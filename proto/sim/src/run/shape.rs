//! The kind of cluster that a schedule runs on.

use super::presets::{DEFAULTS, FILES, Preset, STANDBY_CLUSTER};
use proto::config::ClusterConfig;
use serde_json::{Map, Value, json};

/// What kind of cluster a seed gets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape {
    /// The settings apart from the kind of commits, which the other fields then only describe: see [`Shape::of`].
    /// Without a preset every field is written out, with a `ttl` of 20 s and no slots.
    pub preset: Option<&'static Preset>,
    pub nodes: usize,
    pub sync: &'static str,
    pub strict: bool,
    pub count: u32,
    pub native: bool,
    pub quorum_failover: bool,
    /// `garden.patience` in seconds.
    pub patience: u32,
    pub failsafe: bool,
    pub start_timeout: u32,
    pub rewind: bool,
    /// Whether a member may throw diverged data away by itself.
    pub wipe: bool,
    /// `primary_race_backoff` in seconds.
    pub backoff: u32,
    /// Unless `failsafe` is set, `failsafe_mode` is `false` instead of unset.
    pub failsafe_off: bool,
}

impl Shape {
    /// A cluster with these settings. `sync` is `off`, `on`, `quorum`, or `default` to leave the mode and strict mode out.
    pub fn of(preset: &'static Preset, nodes: usize, sync: &'static str) -> Self {
        let config = ClusterConfig::parse(&serde_json::from_str(preset.dynamic).unwrap());
        Self {
            preset: Some(preset),
            nodes,
            sync,
            strict: false,
            count: 1,
            native: config.native.record_lease,
            quorum_failover: config.native.quorum_failover,
            patience: 4,
            failsafe: config.failsafe_mode == Some(true),
            start_timeout: config.primary_start_timeout.as_secs() as u32,
            rewind: preset.rewind,
            wipe: preset.wipe,
            backoff: 0,
            failsafe_off: false,
        }
    }

    /// Of 20 clusters, 11 have the defaults, 5 the settings of a file, and 4 are [`Shape::customised`].
    pub fn random(rng: &mut fastrand::Rng) -> Self {
        let drawn = Self::customised(rng);
        let preset = match rng.u32(0..20) {
            0..11 => &DEFAULTS,
            11..16 => &FILES[rng.usize(0..FILES.len())],
            _ => return drawn,
        };
        if *preset == STANDBY_CLUSTER {
            return Self::of(preset, 3, "off");
        }
        Self {
            strict: drawn.strict,
            count: drawn.count,
            ..Self::of(preset, drawn.nodes, drawn.sync)
        }
    }

    /// A random combination of settings, including those of the `garden` section, which no file for Patroni has.
    pub fn customised(rng: &mut fastrand::Rng) -> Self {
        let nodes = [3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 2, 2, 2, 2, 5, 1][rng.usize(0..20)];
        let sync = match nodes {
            1 => "off",
            _ => ["off", "on", "quorum", "quorum"][rng.usize(0..4)],
        };
        Self {
            preset: None,
            nodes,
            sync,
            strict: sync != "off" && rng.u32(0..3) == 0,
            count: 1 + u32::from(nodes > 2 && rng.u32(0..4) == 0),
            native: rng.u32(0..5) > 0,
            quorum_failover: rng.u32(0..4) > 0,
            patience: [4, 4, 4, 1, 3, 6][rng.usize(0..6)],
            failsafe: rng.u32(0..8) == 0,
            start_timeout: [300, 5, 0][rng.usize(0..3)],
            rewind: rng.u32(0..6) > 0,
            wipe: rng.u32(0..10) > 0,
            backoff: if rng.u32(0..20) == 0 { 6 } else { 0 },
            failsafe_off: rng.u32(0..4) == 0,
        }
    }

    pub fn is_standby_cluster(&self) -> bool {
        self.preset == Some(&STANDBY_CLUSTER)
    }

    pub fn document(&self) -> Map<String, Value> {
        let mut doc = self.explicit_document();
        if self.sync == "default" {
            doc.retain(|key, _| !key.starts_with("synchronous_mode"));
        }
        doc
    }

    fn explicit_document(&self) -> Map<String, Value> {
        let mode = match self.sync {
            "on" => json!(true),
            "quorum" => json!("quorum"),
            _ => json!(false),
        };
        if let Some(preset) = self.preset {
            let mut doc: Map<String, Value> = serde_json::from_str(preset.dynamic).unwrap();
            doc.insert("synchronous_mode".into(), mode);
            doc.insert(
                "synchronous_mode_strict".into(),
                json!(self.strict && self.sync != "off"),
            );
            doc.insert("postgresql".into(), json!({"use_pg_rewind": self.rewind}));
            if self.sync != "off" {
                doc.insert("synchronous_node_count".into(), json!(self.count));
            }
            return doc;
        }
        let doc = json!({
            "ttl": 20,
            "loop_wait": 5,
            "retry_timeout": 5,
            "synchronous_mode": mode,
            "synchronous_mode_strict": self.strict,
            "synchronous_node_count": self.count,
            "primary_start_timeout": self.start_timeout,
            "failsafe_mode": if self.failsafe || self.failsafe_off { json!(self.failsafe) } else { Value::Null },
            "primary_race_backoff": self.backoff,
            "postgresql": {"use_slots": false, "use_pg_rewind": self.rewind},
            "garden": {
                "patience": self.patience,
                "record_lease": self.native,
                "quorum_failover": self.quorum_failover,
            },
        });
        doc.as_object().cloned().unwrap_or_default()
    }
}

impl std::fmt::Display for Shape {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} nodes, sync {}", self.nodes, self.sync)?;
        let patience = format!("patience {}s", self.patience);
        let traits = [
            (true, self.preset.map_or("customised", |preset| preset.name)),
            (self.patience != 4, &patience),
            (self.strict, "strict"),
            (!self.native, "by /leader"),
            (self.failsafe, "failsafe on"),
            (!self.failsafe && self.failsafe_off, "failsafe off"),
        ];
        let mut present = traits.iter().filter(|(is, _)| *is);
        present.try_for_each(|(_, name)| write!(f, ", {name}"))
    }
}
