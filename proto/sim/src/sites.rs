//! Clusters in two sites. The machines with even numbers are in one, and etcd is in neither.

use crate::faults::{Fault, Kind};
use crate::run::presets::{DEFAULTS, Preset, USUAL};
use crate::run::{Plan, Shape};
use crate::world::World;
use proto::config::CrossSite;
use proto::core::seen::{Job, StopReason};

pub const PREFER_REMOTE: Preset = Preset {
    name: "prefer_remote",
    dynamic: r#"{"synchronous_cross_site": "prefer_remote"}"#,
    ..USUAL
};

pub const REMOTE_ONLY: Preset = Preset {
    name: "remote_only",
    dynamic: r#"{"synchronous_cross_site": "remote_only"}"#,
    ..USUAL
};

pub const PREFER_LOCAL: Preset = Preset {
    name: "prefer_local",
    dynamic: r#"{"synchronous_cross_site": "prefer_local"}"#,
    ..USUAL
};

pub const LOCAL_ONLY: Preset = Preset {
    name: "local_only",
    dynamic: r#"{"synchronous_cross_site": "local_only"}"#,
    ..USUAL
};

pub const BALANCED: Preset = Preset {
    name: "balanced",
    dynamic: r#"{"synchronous_cross_site": "balanced"}"#,
    ..USUAL
};

pub const ANY_SITE: Preset = Preset {
    name: "any site",
    dynamic: r#"{"synchronous_cross_site": "any"}"#,
    ..USUAL
};

/// A preset for each value of the setting.
pub const PRESETS: [&Preset; 6] = [
    &PREFER_REMOTE,
    &REMOTE_ONLY,
    &PREFER_LOCAL,
    &LOCAL_ONLY,
    &BALANCED,
    &ANY_SITE,
];

impl Plan {
    /// One of `one_in` synchronous clusters with the default settings gets sites, and perhaps a fourth member.
    pub fn with_sites(mut self, one_in: u64) -> Self {
        let rng = &mut fastrand::Rng::with_seed(self.seed ^ 0x517e);
        let is_plain = [Some(&DEFAULTS), Some(&USUAL)].contains(&self.shape.preset);
        if one_in == 0 || rng.u64(0..one_in) > 0 || !is_plain || self.shape.sync == "off" {
            return self;
        }
        self.shape.nodes += usize::from(self.shape.nodes == 3 && rng.bool());
        // A healthy cluster must have as many remote standbys as it wants.
        let wants_two =
            self.shape.count > 1 || self.faults.iter().any(|f| f.kind == Kind::NodeCount);
        let only = rng.bool() && (!wants_two || self.shape.nodes > 3);
        self.shape.preset = Some(if only { &REMOTE_ONLY } else { &PREFER_REMOTE });
        self.shape.strict |= only && rng.bool();
        self.shape.rewind = true;
        if only && !wants_two && rng.bool() {
            // Each site needs a standby besides the leader.
            self.shape.nodes = self.shape.nodes.max(4);
            self.shape.preset = Some(&LOCAL_ONLY);
        } else if !only {
            let presets = [&PREFER_REMOTE, &PREFER_LOCAL, &BALANCED, &ANY_SITE];
            self.shape.preset = rng.choice(presets);
        }
        self
    }

    /// One of `one_in` running clusters gets one more switchover without a candidate, which mostly names a site.
    pub fn with_switchover(mut self, one_in: u64) -> Self {
        let rng = &mut fastrand::Rng::with_seed(self.seed ^ 0x5_517e);
        if rng.u64(0..one_in) == 0 && !self.birth && self.shape.nodes > 1 {
            let window = self.faults.iter().map(|fault| fault.at).max().unwrap_or(0);
            let fault = Fault::random(rng, Kind::Switchover, self.shape.nodes, window);
            self.faults.push(fault);
        }
        self
    }

    /// Machines of a cluster with strict `remote_only` are lost.
    pub fn remote_only_with_losses(seed: u64) -> Self {
        let rng = &mut fastrand::Rng::with_seed(seed ^ 0x2517e);
        let shape = Shape {
            strict: true,
            ..Shape::of(&REMOTE_ONLY, 3, ["quorum", "on"][rng.usize(0..2)])
        };
        Self::among(&[Kind::PowerLoss], shape, false, seed, rng)
    }
}

impl World {
    pub(crate) fn site_of(&self, n: usize) -> Option<String> {
        let has_sites = self.first_doc.contains_key(CrossSite::KEY);
        has_sites.then(|| ["east", "west"][n % 2].into())
    }

    /// The setting, if the cluster is in strict mode.
    fn binding_setting(&self) -> Option<CrossSite> {
        let is_strict = self.config.is_synchronous() && self.config.synchronous_mode_strict;
        is_strict.then_some(self.config.synchronous_cross_site)
    }

    /// Whether the sites of the `fit` members allow commits.
    pub(crate) fn has_enough_sites(&self, fit: &[usize]) -> bool {
        let serves = |n: usize| {
            let pg = &self.nodes[n].pg;
            pg.writable() || pg.conn.is_some() || !self.has_diverged(n)
        };
        let serving = |site| fit.iter().filter(|n| *n % 2 == site && serves(**n)).count();
        match self.binding_setting() {
            Some(CrossSite::RemoteOnly) => (0..2).all(|site| serving(site) > 0),
            // L13: the primary needs a neighbour, and without a primary any of them may be elected.
            Some(CrossSite::LocalOnly) => {
                let primary = fit.iter().find(|n| self.nodes[**n].pg.writable());
                let mut leaders = fit.iter().filter(|n| primary.is_none_or(|it| it == *n));
                leaders.all(|n| serving(n % 2) > 1)
            }
            _ => true,
        }
    }

    /// Fails the run if a leader stops for a switchover to a site, and its candidate is elsewhere.
    pub(crate) fn check_requested_site(&mut self, n: usize, job: &Job) {
        let agent = self.agent(n);
        let request = agent
            .o
            .dcs
            .view
            .as_ref()
            .and_then(|view| view.failover.as_ref());
        let (
            Job::Stop {
                why: StopReason::Switchover,
                ..
            },
            Some(request),
            Some(handover),
        ) = (job, request, &agent.m.handover)
        else {
            return;
        };
        let is_its = request.modified == handover.request;
        let Some(site) = request.site.clone().filter(|_| is_its) else {
            return;
        };
        let candidate = handover.candidate.as_ref().and_then(crate::shell::index_of);
        self.trace.reach("switchover-to-a-site");
        if candidate
            .and_then(|candidate| self.site_of(candidate))
            .as_ref()
            != Some(&site)
        {
            self.fail(format!(
                "n{n} stops for a switchover to site {site}, with the candidate {candidate:?}"
            ));
        }
    }

    /// S25: another site has the commit that `n` acknowledges. Under strict `local_only`, a neighbour has it.
    pub(crate) fn check_other_site(&mut self, n: usize, commit: usize) {
        use Kind::*;
        // The names were not chosen under this setting, or the disk that had the commit is gone.
        let excuses = [
            SyncMode,
            Patroni,
            StartedAlone,
            StartedByHand,
            PromotedByHand,
            DiskLost,
            OlderDisk,
            OlderData,
        ];
        let (site, who) = match self.binding_setting() {
            Some(CrossSite::RemoteOnly) => ((n + 1) % 2, "other site"),
            Some(CrossSite::LocalOnly) => (n % 2, "neighbour"),
            _ => return,
        };
        if self.faults.iter().any(|f| excuses.contains(&f.kind)) {
            return;
        }
        let place = (self.commits[commit].branch, self.commits[commit].lsn);
        if !(0..self.nodes.len()).any(|m| m != n && m % 2 == site && self.node_holds(m, place)) {
            let name = &self.names[n];
            self.fail(format!(
                "S25: {name} acknowledged commit {commit}, which no {who} has"
            ));
        }
    }
}
