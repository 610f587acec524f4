//! Makes this host a member of etcd.
//!
//! A host enters a running etcd as a learner, and gets its vote only when it has caught up. So a `join` that fails or is
//! killed never costs etcd its quorum. Each step is chosen from etcd's list of members, so any step can be repeated.

use crate::access::cluster::ETCD_LIMIT;
use crate::access::session::Session;
use crate::args::Global;
use crate::error::{CtlResult, chain, says};
use crate::say;
use crate::setup::bundle::{Bundle, Etcd};
use crate::setup::files::{self, Access};
use crate::setup::host::etcd::{self, DATA, ENV, Start};
use crate::setup::host::systemd::{self, ETCD};
use crate::setup::host::{self, CONFIG};
use crate::setup::peers;
use garden_client::etcd::EtcdClient;
use garden_client::etcd::membership::Peer;
use garden_report::rest::cluster::host_and_port;
use proto::dcs::hosts::{Host, Hosts};
use std::time::{Duration, Instant};

/// How long a first member looks for an etcd that the other hosts have formed already.
const LOOK_LIMIT: Duration = Duration::from_secs(3);

/// How long it may take to add the learner, and again to promote it. A learner copies at most 8 GB.
const STEP_LIMIT: Duration = Duration::from_secs(180);

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(500);

/// Whether this host's member was started before.
fn has_started() -> CtlResult<bool> {
    Ok(systemd::runs(ETCD.name)? || !files::entries(DATA)?.is_empty())
}

/// Checks that the host may join, and returns whether it runs a member of etcd.
pub async fn check(bundle: &Bundle, client: &EtcdClient) -> CtlResult<bool> {
    let (me, is_founder) = (&bundle.host, matches!(bundle.etcd, Etcd::Founder { .. }));
    // The hosts of a new cluster may join in any order.
    let is_first = bundle.is_first();
    let snapshot = match client
        .read(if is_first { LOOK_LIMIT } else { ETCD_LIMIT })
        .await
    {
        Ok(snapshot) => snapshot,
        Err(_) if is_first => return Ok(is_founder),
        Err(err) => {
            return says(
                format!("failed to {}", chain(&err)),
                "nothing was changed. Check that a majority of etcd runs, and that this host may reach its port 2379",
            );
        }
    };
    let hosts = Hosts::read(&snapshot).or_else(|why| {
        says(
            format!("/hosts in etcd is damaged: {why}"),
            "delete that key",
        )
    })?;
    if hosts.replaced.contains(me) {
        return says(
            format!("{me} was replaced, so this bundle is no longer valid"),
            "nothing was changed. `gardenctl add` writes a new one",
        );
    }
    if !is_first && !hosts.added.contains(me) && !files::exists(CONFIG)? {
        return says(
            format!("the cluster does not expect {me}"),
            "nothing was changed. Repeat the `gardenctl replace` or `add` that has written this bundle, until it succeeds",
        );
    }
    match bundle.etcd {
        Etcd::Elsewhere => Ok(false),
        Etcd::Founder { .. } | Etcd::IfNeeded => may_enter(me, client).await,
    }
}

/// Whether the host is or becomes a member of the running etcd. Fails if etcd would refuse it.
async fn may_enter(me: &Host, client: &EtcdClient) -> CtlResult<bool> {
    let (own, others): (Vec<Peer>, Vec<Peer>) = client
        .peers(ETCD_LIMIT)
        .await?
        .into_iter()
        .partition(|peer| peers::is_on(peer, me));
    match (own.first(), has_started()?) {
        (Some(_), true) => return Ok(true),
        (Some(own), false) if own.client_urls.is_empty() => return Ok(true),
        (None, true) => {
            return says(
                format!("{DATA} has the data of a member that etcd has removed"),
                "nothing was changed. Run `systemctl stop garden-etcd`, move that directory away, and repeat the command",
            );
        }
        (None, false) if !peers::lacks_one(peers::voters(&others).count()) => return Ok(false),
        (_, false) => {}
    }
    let silent = peers::silent(client, &others).await;
    if !silent.is_empty() {
        return says(
            format!(
                "etcd takes no new member while its member {} does not respond",
                peers::names(&silent)
            ),
            "nothing was changed. Start that member, or remove its host with `gardenctl replace`",
        );
    }
    Ok(true)
}

/// Starts this host's member. Unless it forms a new etcd, this waits until it votes.
pub async fn enter(
    me: &Host,
    part: &Etcd,
    session: &Session,
    client: &EtcdClient,
) -> CtlResult<()> {
    let endpoints = &session.config().etcd.endpoints;
    let has_tls = endpoints.iter().any(|url| url.starts_with("https:"));
    etcd::add_user()?;
    systemd::put_unit(ETCD)?;
    systemd::systemctl(&["daemon-reload"])?;
    let forms = match part {
        Etcd::Founder { members, token } if client.read(LOOK_LIMIT).await.is_err() => {
            Some((members, token))
        }
        _ => None,
    };
    if !has_started()? {
        let env = match forms {
            Some((members, token)) => etcd::env(
                me,
                &etcd::entries(members, has_tls),
                Start::New(token),
                has_tls,
            ),
            None => match repeat("add a member to", async || {
                get_listed(me, has_tls, client).await
            })
            .await?
            {
                Some(members) => etcd::env(me, &members, Start::Existing, has_tls),
                None => return Ok(()),
            },
        };
        files::put(ENV, env, Access::group("etcd")?)?;
    }
    systemd::enable_and_start(ETCD.name)?;
    if forms.is_none() {
        repeat("give this host a vote in", async || {
            get_vote(me, client).await
        })
        .await?;
    }
    Ok(())
}

/// `join --etcd`: replaces this host's member after its data was lost.
pub async fn rejoin() -> CtlResult<()> {
    let session = Session::open(&Global::of_file(CONFIG))?;
    let name = session
        .local()
        .doc()
        .get("name")
        .and_then(|name| name.as_str());
    let Some((name, (address, _))) = name.zip(session.own_agent().and_then(host_and_port)) else {
        return says(
            format!("{CONFIG} lacks name or restapi.connect_address"),
            "set both",
        );
    };
    let me = Host {
        name: name.to_owned(),
        address,
    };
    super::checks::address(&me)?;
    host::must_have(etcd::PROGRAM, "etcd-server")?;
    systemd::must_be_off("etcd.service", "garden-etcd takes its place")?;
    let client = session.etcd_of(session.scope_or(None)?)?;
    client.read(ETCD_LIMIT).await?;
    if !may_enter(&me, &client).await? {
        return says(
            "etcd has enough members without this host",
            "nothing was changed",
        );
    }
    enter(&me, &Etcd::IfNeeded, &session, &client).await?;
    say!("Success: {} is a member of etcd", me.name);
    Ok(())
}

/// Repeats a step until it succeeds. etcd refuses changes for five seconds after each change.
async fn repeat<T>(what: &str, step: impl AsyncFn() -> Result<T, String>) -> CtlResult<T> {
    let began = Instant::now();
    loop {
        match step().await {
            Ok(done) => return Ok(done),
            Err(why) if began.elapsed() > STEP_LIMIT => {
                return says(
                    format!("failed to {what} etcd: {why}"),
                    "see `journalctl -u garden-etcd`, check that the hosts reach each other's port 2380, and repeat the command",
                );
            }
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// One attempt to be listed as a member that has not started. Returns all entries `NAME=PEER_URL`, or `None` if another
/// host has filled the place meanwhile.
async fn get_listed(
    me: &Host,
    has_tls: bool,
    client: &EtcdClient,
) -> Result<Option<Vec<String>>, String> {
    let all = client.peers(ETCD_LIMIT).await.map_err(|err| chain(&err))?;
    match all.iter().find(|peer| peers::is_on(peer, me)) {
        Some(own) if own.client_urls.is_empty() => {
            let entries = all.iter().flat_map(|peer| {
                let name = match peer.name.as_str() {
                    _ if peer.id == own.id => me.name.clone(),
                    "" => format!("{:x}", peer.id),
                    name => name.to_owned(),
                };
                peer.peer_urls
                    .iter()
                    .map(move |url| format!("{name}={url}"))
            });
            return Ok(Some(entries.collect()));
        }
        // It has lost its data, so it would forget its votes.
        Some(own) => {
            client.remove_peer(own.id).await?;
            say!("==> removed this host's former member from etcd");
        }
        None if !peers::lacks_one(peers::voters(&all).count()) => return Ok(None),
        None => {
            client.add_learner(&etcd::peer_url(me, has_tls)).await?;
            say!("==> added {} to etcd as a learner", me.name);
        }
    }
    Err(String::from("the list of members has not changed"))
}

/// One attempt to be a member that responds and votes.
async fn get_vote(me: &Host, client: &EtcdClient) -> Result<(), String> {
    let all = client.peers(ETCD_LIMIT).await.map_err(|err| chain(&err))?;
    let own = all.iter().find(|peer| peers::is_on(peer, me));
    let own = own.ok_or("etcd does not list this host")?;
    if !client.peer_responds(own).await {
        return Err(String::from("this host's member does not respond"));
    }
    if own.is_learner {
        client.promote_peer(own.id).await?;
        say!("==> {} has a vote in etcd", me.name);
    }
    Ok(())
}
