//! `GET /garden/heartbeats`: upgrades the connection to carry the leader's heartbeats. Heartbeats keep this member from
//! suspecting a leader failure, so the access rules are those of `POST /failsafe`.

use super::answer::Answer;
use super::shared::Shared;
use crate::lease::peers::HEARTBEATS;
use axum::extract::{Request, State};
use axum::http::header::UPGRADE;
use hyper_util::rt::TokioIo;
use std::sync::Arc;

/// Maximum number of heartbeat connections: one for the leader, and a few that are about to close, such as the previous
/// leader's.
pub(super) const CONNECTIONS_MAX: usize = 4;

pub(super) async fn open(State(shared): State<Arc<Shared>>, mut request: Request) -> Answer {
    let wanted = request.headers().get(UPGRADE);
    if wanted.is_none_or(|protocol| protocol != HEARTBEATS) {
        let why = format!(
            "this endpoint is for the leader's heartbeats and requires Upgrade: {HEARTBEATS}"
        );
        return Answer::page_because(426, why).with("upgrade", HEARTBEATS);
    }
    let Ok(permit) = shared.heartbeats.clone().try_acquire_owned() else {
        return Answer::page_because(503, "this member has too many heartbeat connections");
    };
    let upgraded = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        if let Ok(upgraded) = upgraded.await {
            let me = shared.published().settings.me.clone();
            let stream = Box::new(TokioIo::new(upgraded));
            // Close the connection on a reload, so that the leader learns whether its credentials are still accepted.
            tokio::select! {
                () = shared.state.etcd.listen(&me, stream) => {}
                () = shared.reloaded() => {}
            }
        }
        drop(permit);
    });
    Answer::bare(101)
        .with("connection", "upgrade")
        .with("upgrade", HEARTBEATS)
}
