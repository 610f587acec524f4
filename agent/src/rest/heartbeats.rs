//! `GET /garden/heartbeats`: the connection leaves HTTP, and carries the leader's heartbeats from then on. They keep this
//! member from doubting the leader, so only those may open it who may ask `POST /failsafe`.

use super::answer::Answer;
use super::shared::Shared;
use crate::lease::peers::HEARTBEATS;
use axum::extract::{Request, State};
use axum::http::header::UPGRADE;
use hyper_util::rt::TokioIo;
use std::sync::Arc;

/// One for the leader. The others are for connections that are about to end, such as that of the leader before.
pub(super) const CONNECTIONS_MAX: usize = 4;

pub(super) async fn open(State(shared): State<Arc<Shared>>, mut request: Request) -> Answer {
    let wanted = request.headers().get(UPGRADE);
    if wanted.is_none_or(|protocol| protocol != HEARTBEATS) {
        let why = format!("only the leader's agent asks for this, with Upgrade: {HEARTBEATS}");
        return Answer::page_because(426, why).with("upgrade", HEARTBEATS);
    }
    let Ok(permit) = shared.heartbeats.clone().try_acquire_owned() else {
        return Answer::page_because(503, "too many others send heartbeats to this member");
    };
    let upgraded = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        if let Ok(upgraded) = upgraded.await {
            let me = shared.published().settings.me.clone();
            let stream = Box::new(TokioIo::new(upgraded));
            // After a reload the leader has to log in again, and so learns whether it still can.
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
