//! `switchover` and `failover`.

use crate::access::cluster::Cluster;
use crate::access::progress::Progress;
use crate::access::requester::requester;
use crate::access::session::Session;
use crate::args::{Failover, Switchover};
use crate::error::{CtlError, CtlResult, declined, says};
use crate::output::console::{self, confirm, prompt};
use crate::reports::members;
use crate::roll::survey;
use crate::{failed, outcome, say, sayn};
use garden_client::http::{HttpError, HttpResponse};
use garden_config::value::python_repr;
use garden_report::overview::differences;
use garden_report::overview::way_out::{self, Goal, MayLose};
use garden_report::rest::json::to_text;
use garden_report::rest::live::SILENT;
use garden_report::rest::stamp::Stamp;
use hyper::Method;
use proto::config::Tags;
use proto::core::judge::{damage, failsafe};
use proto::dcs::{FailoverRecord, Key, MemberRecord, Op, RequestOptions, Txn};
use proto::ids::MemberName;
use serde_json::{Map, Value, json};

/// The agent responds with 200 and these words if another member than the candidate has taken over.
const INSTEAD: &str = "\" instead of \"";

/// Whether the request is a switchover or a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Switchover,
    Failover,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Switchover => "switchover",
            Self::Failover => "failover",
        }
    }

    fn title(self) -> &'static str {
        match self {
            Self::Switchover => "Switchover",
            Self::Failover => "Failover",
        }
    }
}

/// The switchover or failover that the operator has requested.
struct OperatorRequest {
    kind: Kind,
    leader: Option<String>,
    candidate: Option<String>,
    scheduled: Option<Stamp>,
    old_primary_is_down: bool,
    now: bool,
    drop_logical_slots: bool,
    accept_damage: bool,
    by: String,
}

/// `switchover`.
pub async fn switchover(session: &Session, args: Switchover) -> CtlResult<()> {
    if args.preferred {
        return super::preferred::switchover(session, &args).await;
    }
    let scope = session.scope_or(args.cluster_name.as_deref())?;
    let mut cluster = members::read_and_show(session, scope, args.group).await?;
    let force = args.force.force;
    let leader = switchover_leader(&cluster, args.leader.clone(), force)?;
    let named = match &args.site {
        Some(site) => Some(best_of_site(&cluster, site)?),
        None => args.candidate.clone(),
    };
    let candidate = candidate(&cluster, Kind::Switchover, (named, None), force)?;
    examine(session, &mut cluster, candidate.as_deref(), &args).await?;
    let when = match (args.scheduled, force) {
        (Some(when), _) => when,
        (None, true) => String::from("now"),
        (None, false) => {
            let example = console::example_time();
            let question = format!("When should the switchover take place (e.g. {example} ) ");
            prompt(&question, Some("now"))?
        }
    };
    let scheduled = console::scheduled(&when)?;
    if scheduled.is_some() && cluster.config.pause {
        return says(
            "Can't schedule switchover in the paused state",
            format!(
                "leave out --scheduled, or end the pause first: {}",
                cluster.hint(Goal::EndOfPause)
            ),
        );
    }
    let request = OperatorRequest {
        kind: Kind::Switchover,
        leader: Some(leader),
        candidate,
        scheduled,
        old_primary_is_down: false,
        now: args.now,
        drop_logical_slots: args.drop_logical_slots,
        accept_damage: args.accept_damage,
        by: requester(None),
    };
    go(session, &cluster, request, force).await
}

/// Requests the switchover of `--preferred`, and returns the response, or the refusal with advice. Nobody is waiting for
/// this switchover, so it is not written to etcd if the leader's agent does not respond.
pub(super) async fn to_preferred(
    session: &Session,
    cluster: &mut Cluster,
    candidate: &MemberName,
    args: &Switchover,
) -> CtlResult<Result<String, (String, String)>> {
    examine(session, cluster, Some(candidate.as_str()), args).await?;
    let request = OperatorRequest {
        kind: Kind::Switchover,
        leader: cluster.leader().map(ToString::to_string),
        candidate: Some(candidate.to_string()),
        scheduled: None,
        old_primary_is_down: false,
        now: args.now,
        drop_logical_slots: args.drop_logical_slots,
        accept_damage: args.accept_damage,
        by: requester(Some("preferred")),
    };
    if !args.force.force {
        console::note(&format!("the candidate is {candidate}"));
        confirm_request(cluster, &request)?;
    }
    let answer = ask(session, cluster, &request).await?;
    let (code, body) = (answer.status.as_u16(), answer.text());
    let result = if is_undecided(&body) {
        "result unknown"
    } else {
        "failed"
    };
    Ok(match code == 200 && !body.contains(INSTEAD) {
        true => Ok(body),
        false => Err((
            format!("Switchover {result}, details: {code}, {body}"),
            advice(cluster, &request, &body),
        )),
    })
}

/// Refuses a switchover that would do harm, and prints what it would change.
async fn examine(
    session: &Session,
    cluster: &mut Cluster,
    candidate: Option<&str>,
    args: &Switchover,
) -> CtlResult<()> {
    let named = candidate.filter(|name| !name.is_empty());
    let harm = damage::refusal_of_request(&cluster.view, named.map(MemberName::from).as_ref());
    if let Some(why) = harm.filter(|_| !args.accept_damage) {
        return says(why, "nothing was changed");
    }
    if !args.now {
        let profiles = async { Ok(session.profiles_for_switchover(cluster, named).await) };
        let ((), profiles) = tokio::try_join!(refuse_last_stop(session, cluster), profiles)?;
        cluster.profiles = profiles;
        super::routes::refuse_unrouted(session, cluster, candidate).await?;
    }
    if !args.drop_logical_slots {
        refuse_lost_slots(cluster)?;
    }
    print_differences(cluster, candidate);
    Ok(())
}

/// Fails if the leader is known not to start again, as a restart and `roll` do.
async fn refuse_last_stop(session: &Session, cluster: &Cluster) -> CtlResult<()> {
    let leader = cluster.leader_member();
    let Some((name, record)) = leader.filter(|(_, record)| record.is_running()) else {
        return Ok(());
    };
    match survey::known_obstacle(session, record).await {
        None => Ok(()),
        Some(obstacle) => says(
            format!(
                "PostgreSQL on {name} would not start again, so it was not stopped: {obstacle}"
            ),
            "correct that first, or add --now to switch over and be left without this member",
        ),
    }
}

/// Fails if the leader has logical slots that it does not offer to the standbys. It would not refuse the switchover
/// itself. Those are the slots of a database whose name is not UTF-8, to which no agent can connect.
fn refuse_lost_slots(cluster: &Cluster) -> CtlResult<()> {
    let slots = differences::unmanaged_slots(&cluster.facts()).join(", ");
    if slots.is_empty() {
        return Ok(());
    }
    says(
        format!("the switchover would lose these logical slots: {slots}"),
        "the agents cannot copy them. To lose them, add --drop-logical-slots",
    )
}

fn print_differences(cluster: &Cluster, candidate: Option<&str>) {
    let facts = cluster.facts();
    let found = match candidate {
        None | Some("") => differences::all(&facts),
        Some(name) => differences::if_it_led(&facts, &name.into()),
    };
    for text in found
        .into_iter()
        .map(|one| one.text)
        .chain(differences::of_any_change(&facts))
    {
        console::note(&text);
    }
}

/// `failover`.
pub async fn failover(session: &Session, args: Failover) -> CtlResult<()> {
    let scope = session.scope_or(args.cluster_name.as_deref())?;
    let cluster = members::read_and_show(session, scope, args.group).await?;
    let force = args.force.force;
    if let Some(site) = &args.site
        && cluster
            .members()
            .all(|(_, record)| record.site != args.site)
    {
        return says(
            format!("Site {site} does not exist in cluster {}", cluster.scope),
            "`gardenctl list` shows the site of each member",
        );
    }
    let wanted = (args.candidate, args.site.as_deref());
    let candidate = candidate(&cluster, Kind::Failover, wanted, force)?;
    let name = candidate.as_deref().unwrap_or_default();
    // A member that is not in `/sync` may lack commits that were acknowledged.
    let asynchronous = cluster.config.is_synchronous() && !cluster.view.sync.involves(&name.into());
    let question = format!("Are you sure you want to failover to the asynchronous node {name}?");
    if asynchronous && !force && !confirm(&question)? {
        return declined("Aborting failover");
    }
    super::routes::warn_unrouted(&cluster, name);
    if damage::is_damaged(&cluster.view, &name.into()) {
        tracing::warn!("{name} has damaged pages, so some queries will fail on it");
    }
    if may_lose_synchronous_commits(&cluster, name) {
        tracing::warn!(
            "this failover may lose the last commits, because another member may have WAL that {name} lacks"
        );
    }
    let request = OperatorRequest {
        kind: Kind::Failover,
        leader: None,
        candidate,
        scheduled: None,
        old_primary_is_down: args.old_primary_is_down,
        now: false,
        drop_logical_slots: false,
        accept_damage: false,
        by: requester(None),
    };
    if cluster.leader().is_none() {
        refuse_second_primary(&cluster, &request)?;
    }
    go(session, &cluster, request, force).await
}

/// A working leader hands over all its WAL. Without one, only the candidate that `explain` names can be known to be complete.
fn may_lose_synchronous_commits(cluster: &Cluster, name: &str) -> bool {
    let facts = cluster.facts();
    let is_complete = way_out::failover(&facts).is_some_and(|(candidate, step)| {
        candidate.as_str() == name && step.may_lose < MayLose::Synchronous
    });
    let loses = !way_out::has_primary(&facts) && !is_complete;
    loses && cluster.config.is_synchronous()
}

/// Refuses a failover without the leader's cooperation if it could leave two primaries. The
/// candidate's agent makes the same check, unless the candidate runs Patroni or an older agent.
fn refuse_second_primary(cluster: &Cluster, request: &OperatorRequest) -> CtlResult<()> {
    let checked = request.kind == Kind::Failover && !request.old_primary_is_down;
    let candidate = request.candidate.as_deref().filter(|_| checked);
    let risk = |name: &str| failsafe::second_primary(&cluster.view, &cluster.config, &name.into());
    match candidate.and_then(risk) {
        Some(why) => says(why, "nothing was changed"),
        None => Ok(()),
    }
}

fn switchover_leader(cluster: &Cluster, named: Option<String>, force: bool) -> CtlResult<String> {
    let Some(current) = cluster.leader().map(MemberName::as_str) else {
        return says(
            "This cluster has no leader",
            format!(
                "`gardenctl explain` says why. To restore writes: {}",
                cluster.hint(Goal::Writes)
            ),
        );
    };
    let named = match (named, force) {
        (Some(named), _) => named,
        (None, true) => current.to_owned(),
        (None, false) => {
            let standby = cluster.config.standby_cluster.is_some();
            prompt(
                if standby { "Standby Leader" } else { "Primary" },
                Some(current),
            )?
        }
    };
    if named == current {
        return Ok(named);
    }
    says(
        format!(
            "Member {named} is not the leader of cluster {}",
            cluster.scope
        ),
        format!("the leader is {current}; --leader can be left out"),
    )
}

/// Chooses the candidate in a site: a sound and synchronous standby if possible, and then the standby with
/// the most WAL.
fn best_of_site(cluster: &Cluster, site: &str) -> CtlResult<String> {
    let best = cluster
        .standbys()
        .filter(|(_, record)| record.site.as_deref() == Some(site) && record.is_running())
        .filter(|(name, record)| cluster.heard.may_lead(name, record))
        .max_by_key(|(name, record)| {
            (
                !record.damaged,
                cluster.view.sync.involves(name),
                record.position(),
            )
        });
    let Some((name, _)) = best else {
        return says(
            format!("No standby of site {site} can take over"),
            "`gardenctl list` shows the site and the state of each member",
        );
    };
    console::note(&format!("the candidate is {name}"));
    Ok(name.to_string())
}

/// Prompts for a candidate if none was named, only in `site` if there is one, and validates the candidate.
fn candidate(
    cluster: &Cluster,
    kind: Kind,
    (named, site): (Option<String>, Option<&str>),
    force: bool,
) -> CtlResult<Option<String>> {
    let eligible = |(name, record): &(&MemberName, &MemberRecord)| {
        Some(*name) != cluster.leader()
            && !Tags(record.tags.clone()).nofailover()
            && (site.is_none() || record.site.as_deref() == site)
    };
    let names: Vec<&str> = cluster
        .members()
        .filter(eligible)
        .map(|(name, _)| name.as_str())
        .collect();
    if names.is_empty() {
        let place = site.map_or_else(String::new, |site| format!(" in site {site}"));
        return says(
            format!("No candidates found to {} to", kind.name()),
            format!(
                "there is no other member{place}, or all have the tag nofailover: `gardenctl list` shows them"
            ),
        );
    }
    let candidate = match (named, force) {
        (None, false) => {
            let list = python_repr(&json!(names));
            Some(prompt(&format!("Candidate {list}"), Some(""))?)
        }
        (named, _) => named,
    };
    let choose = || format!("choose from: {}", names.join(", "));
    match candidate.as_deref().unwrap_or_default() {
        "" if kind == Kind::Failover => says(
            "Failover could be performed only to a specific candidate",
            format!("add --candidate NAME; {}", choose()),
        ),
        "" => Ok(candidate),
        name if cluster
            .leader()
            .is_some_and(|leader| leader.as_str() == name) =>
        {
            says(
                format!(
                    "Member {name} is already the leader of cluster {}",
                    cluster.scope
                ),
                choose(),
            )
        }
        name if !names.contains(&name) => says(
            format!(
                "Member {name} does not exist in cluster {} or is tagged as nofailover",
                cluster.scope
            ),
            choose(),
        ),
        _ => Ok(candidate),
    }
}

/// What happens to a request that was written to etcd directly.
fn after_fallback(cluster: &Cluster) -> &'static str {
    match cluster.leader() {
        Some(_) => {
            "the leader executes the request as soon as it reads etcd: watch it with `gardenctl list -W`. If its agent \
             was restarting, it refuses the request; repeat the command then"
        }
        None => {
            "there is no leader, so the candidate takes over as soon as it reads etcd: watch it with `gardenctl list -W`"
        }
    }
}

async fn go(
    session: &Session,
    cluster: &Cluster,
    request: OperatorRequest,
    force: bool,
) -> CtlResult<()> {
    if !force {
        confirm_request(cluster, &request)?;
    }
    let progress = Progress::start(format!("{} of {}", request.kind.name(), cluster.scope));
    let both: Vec<_> = [
        cluster.leader().map(MemberName::as_str),
        request.candidate.as_deref(),
    ]
    .into_iter()
    .flatten()
    .filter_map(|name| cluster.member(name))
    .collect();
    let asked = ask(session, cluster, &request);
    let answer = progress.during(session, &both, asked).await;
    let title = request.kind.title();
    let answer = match answer {
        Ok(answer) => answer,
        Err(err) => {
            tracing::error!("{}", err.cause());
            return through_etcd(cluster, &request).await;
        }
    };
    let (code, body) = (answer.status.as_u16(), answer.text());
    match code {
        200 | 202 => {
            say!("{} {body}", console::timestamp());
            if body.contains(INSTEAD) {
                outcome::fail();
            }
            crate::access::held::print(cluster).await;
            let mut now = cluster.read_again().await?;
            session.refresh(&mut now).await;
            sayn!("{}", members::table(&now));
            if let Some(old) = coming_back(cluster, &now) {
                console::note(&format!(
                    "{old} is rejoining as a standby; `gardenctl list` shows when it streams"
                ));
            }
        }
        _ if is_undecided(&body) => {
            failed!("{title} result unknown, details: {code}, {body}");
            console::hint(
                "the request may still be executed: check the leader with `gardenctl list` before you repeat it",
            );
        }
        _ => {
            failed!("{title} failed, details: {code}, {body}");
            console::hint(&advice(cluster, &request, &body));
        }
    }
    Ok(())
}

/// Whether the agent has stopped waiting for the result.
fn is_undecided(response: &str) -> bool {
    response.to_lowercase().contains("status unknown")
}

/// Makes the request if no agent has taken it.
async fn through_etcd(cluster: &Cluster, request: &OperatorRequest) -> CtlResult<()> {
    refuse_second_primary(cluster, request)?;
    tracing::warn!("Failing over to DCS");
    write_key(cluster, request).await?;
    say!(
        "{} Could not {} using Patroni api, falling back to DCS",
        console::timestamp(),
        request.kind.name()
    );
    sayn!("{}", members::table(cluster));
    console::hint(after_fallback(cluster));
    if request.scheduled.is_none() {
        super::fallback::await_new_leader(cluster, request.candidate.as_deref()).await;
    }
    Ok(())
}

/// Returns the old leader if its agent responds, and its PostgreSQL is not yet streaming from the new leader.
fn coming_back<'c>(before: &'c Cluster, now: &Cluster) -> Option<&'c MemberName> {
    let old = before.leader().filter(|old| now.leader() != Some(*old))?;
    let (_, record) = now.member(old.as_str())?;
    let streams = record.streams();
    let responds = record.state.as_deref() != Some(SILENT);
    (!streams && responds && now.leader().is_some()).then_some(old)
}

/// Advice after a refusal. The text of the refusal is not changed, because scripts match it.
fn advice(cluster: &Cluster, request: &OperatorRequest, refusal: &str) -> String {
    let scope = &cluster.scope;
    let candidate = request.candidate.as_deref().unwrap_or_default();
    if refusal.contains("does not match with sync_standby") {
        let able = cluster.view.sync.standbys.join(", ");
        return format!(
            "{candidate} is not synchronous: only {able} can take over without losing commits. `gardenctl failover \
             {scope} --candidate {candidate}` accepts the loss"
        );
    }
    if refusal.contains("can not find sync_standby") {
        return String::from(
            "no standby has all commits at the moment: `gardenctl list` shows when one is a Sync Standby",
        );
    }
    if refusal.contains("clients cannot be held") {
        return String::from("the leader is unchanged; `gardenctl doctor` checks the poolers");
    }
    if refusal.contains("cannot reach") {
        return String::from(
            "start that agent, or open its REST port to the other members; `gardenctl doctor` tries all pairs",
        );
    }
    if refusal.contains("was cancelled") {
        return String::from("the leader is unchanged");
    }
    if refusal.contains("leader name does not match") {
        return String::from("another member leads by now: `gardenctl list` shows which");
    }
    String::from(
        "`gardenctl explain` shows for each member whether it could take over, and why not",
    )
}

fn confirm_request(cluster: &Cluster, request: &OperatorRequest) -> CtlResult<()> {
    let (name, scope) = (request.kind.name(), &cluster.scope);
    let what = match &request.scheduled {
        Some(at) => format!("schedule {name} of cluster {scope} at {}", at.render('T')),
        None => format!("perform {name} in cluster {scope}"),
    };
    let whom = cluster.leader().map_or_else(String::new, |leader| {
        let site = |name: &str| cluster.member(name)?.1.site.as_deref();
        let sites = site(leader.as_str()).zip(request.candidate.as_deref().and_then(site));
        match sites.filter(|(old, new)| old != new) {
            Some((old, new)) => format!(
                ", demoting current leader {leader} in site {old} and switching to site {new}"
            ),
            None => format!(", demoting current leader {leader}"),
        }
    });
    if confirm(&format!("Are you sure you want to {what}{whom}?"))? {
        return Ok(());
    }
    declined(match request.scheduled {
        Some(_) => format!("Aborting scheduled {name}"),
        None => format!("Aborting {name}"),
    })
}

/// Sends the request to the leader's agent or, if there is no leader, to the candidate's agent. A failover does not wait
/// for a leader that does not respond, unless only that leader can rule out a second primary.
async fn ask(
    session: &Session,
    cluster: &Cluster,
    request: &OperatorRequest,
) -> CtlResult<HttpResponse> {
    let candidate = request
        .candidate
        .as_deref()
        .and_then(|name| cluster.member(name));
    let is_bypassed = |record: &MemberRecord| {
        request.kind == Kind::Failover
            && record.state.as_deref() == Some(SILENT)
            && refuse_second_primary(cluster, request).is_ok()
    };
    let leader = cluster
        .leader_member()
        .filter(|(_, record)| !is_bypassed(record));
    let Some((name, record)) = leader.or(candidate) else {
        return Err(CtlError::Member {
            member: request.candidate.clone().unwrap_or_default(),
            source: HttpError::Url(String::new()),
        });
    };
    let mut body = Map::new();
    body.insert("candidate".into(), json!(request.candidate));
    if let Some(leader) = &request.leader {
        body.insert("leader".into(), json!(leader));
    }
    if let Some(at) = &request.scheduled {
        body.insert("scheduled_at".into(), Value::from(at.render('T')));
    }
    if request.old_primary_is_down {
        body.insert("old_primary_is_down".into(), json!(true));
    }
    if request.now {
        body.insert("now".into(), json!(true));
    }
    if request.drop_logical_slots {
        body.insert("drop_logical_slots".into(), json!(true));
    }
    if request.accept_damage {
        body.insert("accept_damage".into(), json!(true));
    }
    if record.capabilities.is_some() {
        body.insert("wait".into(), json!(true));
        body.insert("by".into(), json!(request.by));
    }
    let send =
        |endpoint| session.demand(name, record, Method::POST, endpoint, Some(to_text(&body)));
    let answer = send(request.kind.name()).await?;
    // Very old versions of Patroni have only `/failover`.
    let unknown = answer.status.as_u16() == 501
        && answer
            .text()
            .contains("Server does not support this operation");
    if unknown && request.kind == Kind::Switchover {
        return send(Kind::Failover.name()).await;
    }
    Ok(answer)
}

/// Writes the request to etcd, as an agent would.
async fn write_key(cluster: &Cluster, request: &OperatorRequest) -> CtlResult<()> {
    let name = |name: &Option<String>| {
        name.as_deref()
            .filter(|name| !name.is_empty())
            .map(MemberName::from)
    };
    let at = request.scheduled.as_ref().map(|at| at.render('T'));
    let value = match name(&request.candidate) {
        Some(candidate) if request.old_primary_is_down => FailoverRecord::overriding(&candidate),
        candidate => FailoverRecord::value_with(
            name(&request.leader).as_ref(),
            candidate.as_ref(),
            at.as_deref(),
            RequestOptions {
                now: request.now,
                wait: false,
                drop_logical_slots: request.drop_logical_slots,
                accept_damage: request.accept_damage,
            },
        ),
    };
    let is_read = (cluster.members()).any(|(_, record)| record.capabilities.is_some());
    let value = FailoverRecord::signed(value, is_read.then_some(request.by.as_str()));
    let txn = Txn::always(vec![Op::put(Key::Failover, value)]);
    cluster.commit(&txn).await.map(|_| ())
}
