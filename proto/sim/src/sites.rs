//! Clusters in two sites. The machines with even numbers are in one, and etcd is in neither.

use crate::faults::Kind;
use crate::run::presets::{DEFAULTS, Preset, USUAL};
use crate::run::{Plan, Shape};
use crate::world::World;
use proto::config::CrossSite;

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

    fn commits_need_both_sites(&self) -> bool {
        self.config.synchronous_cross_site == CrossSite::RemoteOnly
            && self.config.is_synchronous()
            && self.config.synchronous_mode_strict
    }

    /// Whether the sites of the `fit` members allow commits.
    pub(crate) fn has_enough_sites(&self, fit: &[usize]) -> bool {
        let serves = |n: usize| {
            let pg = &self.nodes[n].pg;
            pg.writable() || pg.conn.is_some() || !self.has_diverged(n)
        };
        !self.commits_need_both_sites()
            || (0..2).all(|site| fit.iter().any(|n| n % 2 == site && serves(*n)))
    }

    /// S25: another site has the commit that `n` acknowledges.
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
        if !self.commits_need_both_sites() || self.faults.iter().any(|f| excuses.contains(&f.kind))
        {
            return;
        }
        let place = (self.commits[commit].branch, self.commits[commit].lsn);
        if !(0..self.nodes.len()).any(|m| m % 2 != n % 2 && self.node_holds(m, place)) {
            let name = &self.names[n];
            self.fail(format!(
                "S25: {name} acknowledged commit {commit}, which no other site has"
            ));
        }
    }
}
