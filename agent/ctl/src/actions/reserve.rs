//! `release-reserve`. A full disk may have stopped etcd, too, so the command does not need it.

use crate::access::session::Session;
use crate::args::ReleaseReserve;
use crate::error::{CtlResult, chain, declined, says};
use crate::output::console::confirm;
use crate::say;
use futures_util::future::join_all;
use hyper::Method;
use proto::dcs::MemberRecord;
use proto::ids::MemberName;

const QUESTION: &str =
    "Applications that keep writing use up the released space. Have you stopped them?";

/// Lets each member that is short of space release its reserve. Fails unless all have room afterwards.
pub async fn release_reserve(session: &Session, args: ReleaseReserve) -> CtlResult<()> {
    let cluster = (session.look_or(args.cluster_name.as_deref(), args.group)).await?;
    let members = Vec::from_iter(cluster.members());
    if !members.is_empty() && !args.force.force && !confirm(QUESTION)? {
        return declined("Aborted, nothing was released");
    }
    let requests = members.iter().map(|(name, it)| ask(session, name, it));
    let results = join_all(requests).await;
    for ((name, _), Ok(text) | Err(text)) in members.iter().zip(&results) {
        say!("{name} {text}");
    }
    if members.is_empty() || results.iter().any(Result::is_err) {
        return says(
            format!(
                "not all members of {} are known to have room",
                cluster.scope
            ),
            "where the agent does not answer, remove the file DATA_DIR.garden/reserve yourself. Otherwise enlarge the disk, \
             or remove other files from it, but nothing in pg_wal",
        );
    }
    say!(
        "When a leader runs, drop or truncate tables. The reserve returns by itself when there is room."
    );
    Ok(())
}

/// The end of a sentence about this member.
async fn ask(
    session: &Session,
    name: &MemberName,
    record: &MemberRecord,
) -> Result<String, String> {
    let request = session.demand(name, record, Method::DELETE, "garden/reserve", None);
    let response = request.await;
    let response = response.map_err(|err| format!("does not answer: {}", chain(&err)))?;
    match response.status.as_u16() {
        200 => Ok(response.text()),
        409 | 503 => Err(response.text()),
        401 | 403 => {
            Err("refuses the request: correct the section ctl of the configuration".into())
        }
        501 => Err("runs Patroni or an older agent, which keeps no reserve".into()),
        code => Err(format!("has answered with status {code}")),
    }
}
