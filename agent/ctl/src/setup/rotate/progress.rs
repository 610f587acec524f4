//! This host, and the record of the rotation in `/hosts`.

use crate::access::cluster::Cluster;
use crate::access::session::Session;
use crate::args::{Global, Group};
use crate::error::{CtlResult, says};
use crate::setup::host::{self, CONFIG};
use crate::setup::{files, roster};
use proto::dcs::hosts::{Host, Hosts, Rotation};
use serde_json::Value;
use std::collections::BTreeSet;

/// This host, with its present secrets.
pub struct Here {
    /// Its name and address.
    pub me: Host,
    /// Its `patroni.yml`.
    pub config: Value,
    /// The clients.
    pub session: Session,
}

impl Here {
    /// Reads the configuration.
    pub fn open() -> CtlResult<Self> {
        if !files::exists(CONFIG)? {
            return says(
                format!("there is no {CONFIG}"),
                "run this step on a host of the cluster",
            );
        }
        let config = host::local_config()?.doc().clone().into();
        Ok(Self {
            me: host::identity(&config)?,
            config,
            session: Session::open(&Global::of_file(CONFIG))?,
        })
    }

    /// A text in the configuration, by its JSON pointer.
    pub fn text(&self, pointer: &str) -> Option<&str> {
        self.config.pointer(pointer)?.as_str()
    }

    /// Reads the cluster.
    pub async fn cluster(&self) -> CtlResult<Cluster> {
        self.session.cluster_or(None, Group { group: None }).await
    }
}

/// The last rotation. Fails if no host has prepared one.
pub fn read(cluster: &Cluster) -> CtlResult<Rotation> {
    roster::hosts(cluster)?.rotation.map_or_else(none, Ok)
}

fn none<T>() -> CtlResult<T> {
    says(
        "no host has prepared a rotation",
        "nothing was changed. Run `gardenctl rotate begin`, and then `gardenctl rotate prepare` on each host",
    )
}

/// Changes the record of this rotation, unless `change` fails. Returns the new one.
pub async fn update(
    cluster: &Cluster,
    id: &str,
    change: impl Fn(&mut Rotation) -> CtlResult<()>,
) -> CtlResult<Rotation> {
    let of_hosts = |hosts: &mut Hosts| {
        let rotation = hosts.rotation.as_mut().filter(|it| it.id == id);
        rotation.map_or_else(none, &change)
    };
    let hosts = roster::update(cluster, of_hosts).await?;
    hosts.rotation.map_or_else(none, Ok)
}

/// Records that a host has made a step.
pub async fn note(
    cluster: &Cluster,
    id: &str,
    host: &Host,
    step: fn(&mut Rotation) -> &mut BTreeSet<String>,
) -> CtlResult<Rotation> {
    let insert = |rotation: &mut Rotation| {
        step(rotation).insert(host.name.clone());
        Ok(())
    };
    update(cluster, id, insert).await
}

/// The names of the members that have not made a step; `None` if all have.
pub fn lacking(cluster: &Cluster, done: &BTreeSet<String>) -> Option<String> {
    let names = roster::members(cluster).into_iter().map(|host| host.name);
    let names: Vec<String> = names.filter(|name| !done.contains(name)).collect();
    (!names.is_empty()).then(|| names.join(", "))
}
