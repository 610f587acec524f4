//! A primary and its standby without agents, for scripts that test the simulated PostgreSQL alone.

use super::clock::SEC;
use super::postgres::Run;
use super::run::Shape;
use super::world::World;
use proto::core::seen::Upstream;

/// The primary, and its standby.
pub const PRIMARY: usize = 0;
pub const STANDBY: usize = 1;

impl World {
    pub fn pair(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut world = Self::new(seed, 2, Shape::customised(&mut rng).document());
        (world.quiet, world.bare) = (true, true);
        for n in [PRIMARY, STANDBY] {
            world.nodes[n].kept_down = 1;
            world.spawn_guard(n);
        }
        world.make_cluster(PRIMARY);
        world.start_bare(PRIMARY, "");
        world.run_for(SEC);
        world.copy_from(STANDBY, PRIMARY);
        world.start_bare(STANDBY, "");
        while world.nodes[STANDBY].pg.conn.is_none() {
            world.run_for(SEC);
        }
        world
    }

    /// Starts the server as a primary or a standby, according to its files.
    pub fn start_bare(&mut self, n: usize, names: &str) {
        let standby = n == STANDBY;
        let upstream = if standby {
            self.bare_source()
        } else {
            Upstream::None
        };
        let started = self.start_postgres(n, standby, names.into(), upstream);
        assert_eq!(started, Ok(()), "nobody else starts it");
    }

    /// Where the standby streams from.
    pub fn bare_source(&self) -> Upstream {
        Upstream::Member {
            name: self.names[PRIMARY].clone(),
            conn_url: String::new(),
        }
    }

    /// Whether a commit that is made now returns within the given time.
    pub fn commit_returns(&mut self, n: usize, within: super::clock::T) -> bool {
        if self.nodes[n].pg.run != Run::Running {
            return false;
        }
        self.write(n);
        let commit = self.commits.len() - 1;
        self.run_for(within);
        self.commits[commit].acked_at.is_some()
    }
}
