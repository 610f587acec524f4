//! `notify-test`. The agents send, because only they have their user, their network and the limits of their unit.

use crate::access::session::{SILENCE_LIMIT, Session};
use crate::args::NotifyTest;
use crate::error::{CtlError, CtlResult, chain, says};
use crate::say;
use garden_report::notify::Attempt;
use hyper::Method;
use proto::dcs::MemberRecord;

/// Prints each receiver's result on each member. Fails unless all have accepted.
pub async fn notify_test(session: &Session, args: NotifyTest) -> CtlResult<()> {
    let cluster = session
        .look_or(args.cluster_name.as_deref(), args.group)
        .await?;
    let is_chosen = |name: &str| args.member.as_deref().is_none_or(|chosen| chosen == name);
    let members = Vec::from_iter(
        cluster
            .members()
            .filter(|(name, _)| is_chosen(name.as_str())),
    );
    if members.is_empty() {
        return says(
            format!("cluster {} has no such member", cluster.scope),
            format!("members: {}", cluster.names()),
        );
    }
    let mut has_failed = false;
    for (name, record) in members {
        let attempts = attempts(session, record).await;
        has_failed |= attempts
            .as_ref()
            .map_or(true, |all| all.iter().any(|one| one.error.is_some()));
        for Attempt {
            receiver, error, ..
        } in attempts.iter().flatten()
        {
            match error {
                None => say!("{name}: {} has accepted the test", receiver.key()),
                Some(why) => say!("{name}: {} has failed: {why}", receiver.key()),
            }
        }
        if let Err(why) = attempts {
            say!("{name}: {why}");
        }
    }
    match has_failed {
        true => Err(CtlError::Failed),
        false => Ok(()),
    }
}

async fn attempts(session: &Session, record: &MemberRecord) -> Result<Vec<Attempt>, String> {
    let response = session
        .request(
            record,
            Method::POST,
            Some("garden/notify"),
            None,
            SILENCE_LIMIT,
        )
        .await;
    let response = response.map_err(|err| format!("its agent does not answer: {}", chain(&err)))?;
    match response.status.as_u16() {
        200 => serde_json::from_slice(&response.body)
            .map_err(|err| format!("its response cannot be read: {err}")),
        401 | 403 => Err(
            "its agent refuses the request: correct the section ctl of the configuration".into(),
        ),
        409 => Err(response.text()),
        501 => Err("it runs Patroni or an older agent, which sends no messages".into()),
        code => Err(format!("its agent has answered with status {code}")),
    }
}
