//! The steps that are run on a cluster, and the samples that are taken after each step.

use super::adapt::{self, Place};
use super::etcd::Etcd;
use super::look::{self, Look};
use super::machine::{Machine, Programs};
use anyhow::{Context, Result};
use chaos_tests::ports::{self, Ports};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A new cluster has its first leader within this time, and its second member.
const START_LIMIT: Duration = Duration::from_secs(60);
/// Time limit for an agent to stop.
const STOP_LIMIT: Duration = Duration::from_secs(60);
/// A member has read its configuration again within this time.
const CYCLE: Duration = Duration::from_secs(15);
/// A standby that streams is named as the synchronous one within this time, if there is to be one. Patroni needs two
/// cycles for it.
const SYNC_LIMIT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(300);

/// What is in etcd.
type Keys = BTreeMap<String, String>;

/// The observations of one cluster, normalized for comparison.
#[derive(Default)]
pub struct Seen {
    /// One sample for each step.
    pub looks: Vec<(&'static str, Look)>,
    /// The problems that each node has logged.
    pub complaints: Vec<String>,
    /// Whether the second node has joined the first.
    pub streamed: bool,
}

struct Cluster<'a> {
    etcd: Etcd,
    machines: Vec<Machine<'a>>,
    seen: Seen,
}

/// Runs all steps on the cluster of one program. `which` is 0 for the first cluster.
pub fn run(
    text: &str,
    programs: &Programs,
    dir: &Path,
    all: &Ports,
    which: usize,
    networks: &[Arc<File>],
) -> Result<Seen> {
    std::fs::create_dir_all(dir)?;
    let typed = adapt::leaves(text)?;
    let first = u16::try_from(which * 2)?;
    let place = |member: u16, etcd: &str| Place {
        address: ports::host(all.postgres + first + member),
        nodes: [
            ports::host(all.postgres + first),
            ports::host(all.postgres + first + 1),
        ],
        postgres: all.postgres + first + member,
        rest: all.rest + first + member,
        etcd: etcd.to_owned(),
        root: dir.join(["a", "b"][usize::from(member)]),
        second: member == 1,
    };
    // etcd's certificate is made like that of a machine, for its own address.
    let hub = Place {
        address: ports::host(all.etcd),
        root: dir.join("e"),
        ..place(0, "")
    };
    super::machine::certificates(&hub.root, &hub)?;
    let etcd = Etcd::start(&typed, dir, which, &hub.root)?;
    let mut machines = Vec::new();
    for member in 0..2 {
        let network = networks
            .get(usize::from(first + member))
            .context("a network")?;
        machines.push(Machine::new(
            text,
            place(member, &etcd.address),
            programs,
            Arc::clone(network),
        )?);
    }
    let mut cluster = Cluster {
        etcd,
        machines,
        seen: Seen::default(),
    };
    cluster.play()?;
    let names = names(dir, all, first);
    Ok(cluster.seen.renamed(&names))
}

/// Placeholders for the paths, addresses and ports that necessarily differ between the two clusters.
fn names(dir: &Path, all: &Ports, first: u16) -> Vec<(String, String)> {
    let mut names = vec![
        (dir.join("a").display().to_string(), String::new()),
        (dir.join("b").display().to_string(), String::new()),
    ];
    for member in 0..2 {
        let port = all.postgres + first + member;
        names.push((
            ports::host(port).to_string(),
            format!("<node{}>", member + 1),
        ));
        names.push((port.to_string(), "<postgres>".into()));
        names.push(((all.rest + first + member).to_string(), "<rest>".into()));
    }
    names
}

impl Seen {
    fn renamed(self, names: &[(String, String)]) -> Self {
        let text = |text: &str| {
            names
                .iter()
                .fold(text.to_owned(), |text, (old, new)| text.replace(old, new))
        };
        let look = |look: Look| -> Look {
            look.into_iter()
                .map(|((place, item), value)| ((text(&place), text(&item)), text(&value)))
                .collect()
        };
        Self {
            looks: self
                .looks
                .into_iter()
                .map(|(step, found)| (step, look(found)))
                .collect(),
            complaints: self.complaints.iter().map(|line| text(line)).collect(),
            streamed: self.streamed,
        }
    }
}

impl Cluster<'_> {
    fn play(&mut self) -> Result<()> {
        self.machines[0].start()?;
        let leads = self.until(START_LIMIT, |keys| leader(keys).is_some());
        if leads {
            self.machines[1].start()?;
            self.seen.streamed = self.until(START_LIMIT, |keys| streaming(keys) == 1);
            self.until(CYCLE, timelines_are_told);
            self.until(SYNC_LIMIT, synchronous_standby_is_named);
        }
        self.look("started", &[]);
        if leads && super::in_full() {
            self.operate()?;
        }
        self.stop()
    }

    /// A switchover, a change of the configuration, a reload, a restart of both members, and a reinitialization of the
    /// standby.
    fn operate(&mut self) -> Result<()> {
        let scope = adapt::at(&self.machines[0].leaves, "scope");
        let scope = scope.unwrap_or_default().to_owned();
        let old = self.leader();
        let said = self.ctl(&["switchover", "--force"])?;
        self.until(START_LIMIT, |keys| {
            leader(keys).is_some_and(|now| Some(now) != old.as_deref()) && streaming(keys) == 1
        });
        self.until(SYNC_LIMIT, synchronous_standby_is_named);
        // Patroni removes the slots of the old primary in its next cycle.
        self.until(CYCLE, |_| false);
        self.look("switched over", &[said]);
        let changed = self.ctl(&["edit-config", "--force", "-p", "work_mem=5MB"])?;
        let said = self.ctl(&["reload", &scope, "--force"])?;
        // A member reloads its file in its next cycle, and there is no signal to wait for.
        self.until(CYCLE, |_| false);
        self.look("reloaded", &[changed, said]);
        let said = self.ctl(&["restart", &scope, "--force"])?;
        let complete = |keys: &Keys| leader(keys).is_some() && streaming(keys) == 1;
        // Patroni reports in its next cycle that a standby has stopped streaming, and in a later one that it streams
        // again.
        self.until(CYCLE, |keys| streaming(keys) == 0);
        self.until(START_LIMIT, complete);
        self.until(SYNC_LIMIT, synchronous_standby_is_named);
        self.look("restarted", &[said]);
        let leads = self.leader();
        let mut standbys = self.machines.iter().map(|machine| machine.name.clone());
        let standby = standbys.find(|name| Some(name) != leads.as_ref());
        let said = self.ctl(&["reinit", &scope, &standby.unwrap_or_default(), "--force"])?;
        self.until(CYCLE, |keys| streaming(keys) == 0);
        self.until(START_LIMIT, complete);
        self.until(SYNC_LIMIT, synchronous_standby_is_named);
        self.until(CYCLE, timelines_are_told);
        // A new standby creates its slots after it has begun to stream, and etcd does not show that.
        self.until(CYCLE, |_| false);
        self.look("copied", &[said]);
        Ok(())
    }

    /// Stops both members, the standby first.
    fn stop(&mut self) -> Result<()> {
        let leads = self.leader();
        let machines = &mut self.machines;
        machines.sort_by_key(|machine| Some(&machine.name) == leads.as_ref());
        let mut last = Look::new();
        for machine in machines {
            let ended = machine.stop(STOP_LIMIT)?;
            let what = ("stop".to_owned(), machine.name.clone());
            last.insert(what, format!("ended in time: {ended}"));
            look::calls(machine, &mut last);
            self.seen.complaints.extend(look::complaints(machine));
        }
        self.seen.looks.push(("stopped", last));
        Ok(())
    }

    /// Runs the control tool on the first machine. Returns the command, its status, its output.
    fn ctl(&mut self, args: &[&str]) -> Result<(String, Option<i32>, String)> {
        let (status, output) = self.machines[0].ctl(args)?;
        // WAL positions in tables and timestamps of messages vary between runs.
        let lines = output
            .lines()
            .filter(|line| !line.starts_with(['+', '|', '@']));
        let lines = lines.map(|line| match line.starts_with("20") {
            true => line.splitn(3, ' ').last().unwrap_or_default(),
            false => line,
        });
        let output = lines.collect::<Vec<_>>().join("; ");
        Ok((args[0].to_owned(), status, output))
    }

    fn leader(&self) -> Option<String> {
        let keys = self.etcd.keys().ok()?;
        leader(&keys).map(str::to_owned)
    }

    fn look(&mut self, step: &'static str, said: &[(String, Option<i32>, String)]) {
        let mut found = Look::new();
        for (command, status, output) in said {
            let place = format!("control tool, {command}");
            found.insert((place.clone(), "status".into()), format!("{status:?}"));
            found.insert((place, "output".into()), output.clone());
        }
        look::cluster(&self.etcd, &mut found);
        for machine in &mut self.machines {
            look::server(machine, &mut found);
        }
        self.seen.looks.push((step, found));
    }

    fn until(&self, limit: Duration, fits: impl Fn(&Keys) -> bool) -> bool {
        let from = Instant::now();
        while from.elapsed() < limit {
            if self.etcd.keys().is_ok_and(|keys| fits(&keys)) {
                return true;
            }
            std::thread::sleep(PAUSE);
        }
        false
    }
}

/// The leader, once it says that it is a running primary.
fn leader(keys: &Keys) -> Option<&str> {
    let name = keys.get("leader")?;
    let member = keys.get(&format!("members/{name}"))?;
    let is = |text: &str| member.contains(text);
    (is("\"state\":\"running\"") && (is("\"role\":\"primary\"") || is("\"role\":\"master\"")))
        .then_some(name)
}

fn synchronous_standby_is_named(keys: &Keys) -> bool {
    let has = |key: &str, text: &str| keys.get(key).is_some_and(|value| value.contains(text));
    !has("config", "\"synchronous_mode\":true") || !has("sync", "\"sync_standby\":null")
}

/// A member publishes its timeline in its next cycle.
fn timelines_are_told(keys: &Keys) -> bool {
    let mut members = keys.iter().filter(|(key, _)| key.starts_with("members/"));
    members.all(|(_, value)| value.contains("\"timeline\":"))
}

fn streaming(keys: &Keys) -> usize {
    let members = keys.iter().filter(|(key, _)| key.starts_with("members/"));
    members
        .filter(|(_, value)| value.contains("\"replication_state\":\"streaming\""))
        .filter(|(_, value)| value.contains("\"state\":\"running\""))
        .count()
}
