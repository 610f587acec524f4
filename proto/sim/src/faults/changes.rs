//! Changes during the operation of a cluster: its settings, the names, tags and software of its members, and an etcd
//! that is restored from a snapshot.

use super::super::clock::{MS, SEC};
use super::super::network::{ETCD, Plane};
use super::super::world::{Ev, Node, World};
use super::effects::count;
use super::{Fault, Kind};
use proto::ids::MemberName;
use serde_json::{Value, json};

impl World {
    pub(super) fn change(&mut self, fault: &Fault, n: usize, begins: bool) {
        let pick = |values: &[Value]| values[fault.dice as usize % values.len()].clone();
        match fault.kind {
            Kind::Ttl => self.change_setting("ttl", json!(60), begins),
            Kind::FailsafeMode => {
                let mode = pick(&[json!(true), json!(false), Value::Null]);
                self.change_setting("failsafe_mode", mode, begins);
            }
            Kind::SyncMode => {
                let mode = pick(&[json!(true), json!(false), json!("quorum")]);
                self.change_setting("synchronous_mode", mode, begins);
            }
            Kind::Patience => {
                let mut garden = self.doc.get("garden").cloned().unwrap_or_default();
                garden["patience"] = pick(&[1, 3, 6, 15].map(Value::from));
                self.change_setting("garden", garden, begins);
            }
            Kind::FailoverTag if fault.dice % 3 == 2 => {
                self.tag(n, "failover_priority", json!(if begins { 2 } else { 1 }))
            }
            Kind::FailoverTag => self.tag(n, "nofailover", json!(begins)),
            Kind::NoSync => self.tag(n, "nosync", json!(begins)),
            Kind::Renamed if !begins => self.rename(n),
            Kind::Patroni => self.exchange_software(n, begins),
            Kind::Joins if begins && self.nodes.len() < ETCD => {
                let n = self.nodes.len();
                self.nodes.push(Node::new(&mut self.rng));
                self.after(MS, Ev::AgentStart { n });
            }
            Kind::DiskLost => self.replace_disk(n, begins),
            Kind::OlderDisk | Kind::OlderData if begins => self.snapshot_disk(n),
            Kind::OlderDisk => self.revert_machine(n),
            Kind::OlderData => self.revert_data_directory(n),
            Kind::StartedByHand if begins => self.start_by_hand(n),
            Kind::StartedAlone => self.start_without_agent(n, fault.dice, begins),
            Kind::ClusterPromoted if begins => self.promote_cluster(),
            Kind::Cloned => self.clone_machine(n, begins),
            Kind::EtcdRestored if begins => self.snapshot = Some(self.store.clone()),
            Kind::EtcdRestored => self.restore_etcd(),
            _ => {}
        }
    }

    /// Changes a setting. The operator reverts it when the fault ends.
    fn change_setting(&mut self, key: &str, value: Value, begins: bool) {
        let first = self.first_doc.get(key).cloned().unwrap_or_default();
        self.set_config(key, if begins { value } else { first });
    }

    fn tag(&mut self, n: usize, tag: &str, value: Value) {
        let node = &mut self.nodes[n];
        node.tags.0.insert(tag.to_owned(), value);
        if let Some(agent) = node.agent.as_mut() {
            agent.s.tags = node.tags.clone();
        }
    }

    /// The machine fails. The operator replaces its disk, but only while another member is the primary.
    fn replace_disk(&mut self, n: usize, begins: bool) {
        if !begins && !self.nodes[n].powered && self.leader().is_ok() {
            self.trace.reach("disk-replaced");
            let node = &mut self.nodes[n];

            node.disk = crate::postgres::Disk::empty();
        }
        self.power(n, begins);
    }

    /// Renames a member. The new name keeps the number of the machine.
    fn rename(&mut self, n: usize) {
        let node = &self.nodes[n];
        if node.agent.is_none() && !node.pg.lives() {
            self.trace.reach("member-renamed");
            let was_renamed = self.names[n].as_str().starts_with('r');
            let letter = if was_renamed { 's' } else { 'r' };
            self.names[n] = MemberName::new(format!("{letter}{n}"));
        }
    }

    /// A standby reboots as a member that follows only Patroni's rules, and later as garden-agent
    /// again. An operator adds such a member only to a healthy cluster (`docs/explanation/guarantees.md`).
    fn exchange_software(&mut self, n: usize, begins: bool) {
        let healthy = self.hits.len() == 1 && self.unsettled().is_none();
        let node = &self.nodes[n];
        if node.patroni == begins || (begins && (!healthy || node.pg.writable())) {
            return;
        }
        self.trace.reach("patroni-joins-or-leaves");
        let powered = node.powered;
        self.power(n, true);
        self.nodes[n].patroni = begins;
        if powered {
            self.power(n, false);
        }
    }

    /// The machine is isolated, and a copy of its disk starts under the same name at another address. The copy is
    /// removed when the fault ends.
    fn clone_machine(&mut self, n: usize, begins: bool) {
        self.cut(Plane::Etcd, n, ETCD, 0, begins);
        let copy = self.nodes.len() - usize::from(!begins);
        if begins && copy == 1 {
            let mut node = Node::new(&mut self.rng);
            node.disk = self.nodes[n].disk.clone();
            node.is_copy = true;
            self.nodes.push(node);
            self.key_taken();
            self.names[copy] = self.names[n].clone();
            self.cut(Plane::Agent, n, copy, 0, true);
            self.cut(Plane::Pg, n, copy, 0, true);
            let wait = self.rng.u64(MS..8 * SEC);
            self.after(wait, Ev::AgentStart { n: copy });
        } else if !begins && self.nodes[copy].is_copy {
            count(&mut self.nodes[copy].kept_down, true);
            self.power(copy, true);
            // The operator who discards the copy also removes its timelines from the archive, or the original could not
            // start.
            self.keep_archive_of(n);
        }
    }

    /// A restored etcd has a new cluster id, and gives the leases of the snapshot their whole length again.
    fn restore_etcd(&mut self) {
        let Some(snapshot) = self.snapshot.take() else {
            return;
        };
        self.etcd_goes_back(&snapshot);
        self.store.restore(snapshot);
        for (id, at) in self.store.extend_all(self.now) {
            self.expect_expiry(id, at);
        }
        let stored = self.store.get("config");
        if let Some(doc) = stored.and_then(|entry| serde_json::from_str(&entry.value).ok()) {
            self.config_is(doc);
        }
    }
}
