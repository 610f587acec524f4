//! The connection that carries heartbeats, one JSON document a line, and the member's end of it.

use super::outbox::Outbox;
use super::view::View;
use super::{EtcdEvent, LeaseEvent};
use crate::clock;
use proto::core::judge::vouching::{Answer, Heartbeat};
use proto::core::seen::HeartbeatSeen;
use proto::ids::MemberName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// No message is longer.
const MESSAGE_BYTES_MAX: usize = 4096;

/// A member ends the connection when so many heartbeats in a row have not come.
const MISSED_MAX: u32 = 3;

/// The same before the first heartbeat has said how often they come, and whatever one says.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A message that cannot be sent within this time has a receiver that reads nothing.
const SEND_LIMIT: Duration = Duration::from_secs(1);

/// A connection, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// One end of the connection.
pub(super) struct Line {
    stream: Box<dyn Stream>,
    /// What was read, and is no whole message yet.
    unread: Vec<u8>,
}

impl Line {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        Self {
            stream,
            unread: Vec::with_capacity(256),
        }
    }

    /// `None` if the connection is of no use any more.
    pub(super) async fn send(&mut self, message: &impl Serialize) -> Option<()> {
        let mut bytes = serde_json::to_vec(message).ok()?;
        bytes.push(b'\n');
        let sent = async {
            self.stream.write_all(&bytes).await?;
            self.stream.flush().await
        };
        timeout(SEND_LIMIT, sent).await.ok()?.ok()
    }

    /// The next message. `None` at the end of the connection, and for anything else than a `T`. Cancel-safe.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                let message = serde_json::from_slice(self.unread.get(..end)?);
                self.unread.drain(..=end);
                return message.ok();
            }
            if self.unread.len() > MESSAGE_BYTES_MAX
                || self.stream.read_buf(&mut self.unread).await.ok()? == 0
            {
                return None;
            }
        }
    }
}

/// Who sends on a connection. However that ends, the member loop hears of it.
struct Sender<'a> {
    leader: Option<MemberName>,
    outbox: &'a Outbox,
}

impl Sender<'_> {
    fn tell(&self, seen: Option<HeartbeatSeen>) {
        if let Some(leader) = self.leader.clone() {
            let event = LeaseEvent::Heartbeat(leader, seen);
            self.outbox.send(EtcdEvent::Lease(event));
        }
    }
}

impl Drop for Sender<'_> {
    fn drop(&mut self) {
        self.tell(None);
    }
}

/// See [`super::Etcd::listen`].
pub(super) async fn listen(stream: Box<dyn Stream>, me: &MemberName, view: &View, outbox: &Outbox) {
    let mut line = Line::new(stream);
    let mut sender = Sender {
        leader: None,
        outbox,
    };
    let (mut last, mut limit) = (clock::now(), SILENCE_MAX);
    while let Ok(Some(heartbeat)) = timeout(limit, line.receive::<Heartbeat>()).await {
        let at = clock::now();
        // What has waited while this process stood still says nothing about now.
        let late = at.since(last) > limit;
        if late
            || *sender
                .leader
                .get_or_insert_with(|| heartbeat.leader.clone())
                != heartbeat.leader
        {
            break;
        }
        let next = Duration::from_millis(heartbeat.next_ms).min(SILENCE_MAX);
        (last, limit) = (at, (next * MISSED_MAX).min(SILENCE_MAX));
        let agrees = heartbeat.agrees_with(view.sight());
        if let Some(question) = heartbeat.question {
            let member = me.clone();
            let answer = Answer {
                member,
                question,
                agrees,
            };
            if line.send(&answer).await.is_none() {
                break;
            }
        }
        view.heartbeat(heartbeat.sight.is_some());
        match heartbeat.sight.filter(|_| agrees) {
            Some(sight) => view.agreed(sight, at),
            None => view.heard(None),
        }
        let lease_left = Duration::from_millis(heartbeat.lease_ms);
        sender.tell(Some(HeartbeatSeen {
            at,
            next,
            lease_left,
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn received(bytes: &[u8]) -> Vec<u32> {
        let (mut sender, receiver) = tokio::io::duplex(3);
        let bytes = bytes.to_vec();
        tokio::spawn(async move { sender.write_all(&bytes).await });
        let (mut line, mut all) = (Line::new(Box::new(receiver)), Vec::new());
        while let Some(number) = line.receive().await {
            all.push(number);
        }
        all
    }

    #[tokio::test]
    async fn a_line_ends_with_the_first_thing_that_is_no_message() {
        assert_eq!(received(b"1\n23456\n7\n8").await, [1, 23456, 7]);
        assert_eq!(received(b"1\nGET /\n2\n").await, [1]);
        let endless = [&b"1\n"[..], &[b' '; 2 * MESSAGE_BYTES_MAX], b"2\n"].concat();
        assert_eq!(received(&endless).await, [1]);
    }
}
