//! The connection that carries the leader's heartbeats, one JSON document per line, and the
//! receiving member's side of it.

use crate::clock;
use garden_client::http::Stream;
use proto::core::judge::vouching::{Answer, Heartbeat};
use proto::ids::MemberName;
use proto::lease::heartbeat::Listener;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

const MESSAGE_BYTES_MAX: usize = 4096;

/// If a message cannot be sent within this time, the receiver is not reading.
const SEND_LIMIT: Duration = Duration::from_secs(1);

/// One end of the connection.
pub(super) struct Line {
    stream: Box<dyn Stream>,
    /// Received bytes that do not form a complete message yet.
    unread: Vec<u8>,
}

impl Line {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        Self {
            stream,
            unread: Vec::with_capacity(256),
        }
    }

    /// Sends a message; `None` if the connection has failed.
    pub(super) async fn send(&mut self, message: &impl Serialize) -> Option<()> {
        let mut bytes = serde_json::to_vec(message).ok()?;
        bytes.push(b'\n');
        let sent = async {
            self.stream.write_all(&bytes).await?;
            self.stream.flush().await
        };
        timeout(SEND_LIMIT, sent).await.ok()?.ok()
    }

    /// The next message. `None` at the end of the connection, or if the message is not a `T`.
    /// Cancel-safe.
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

/// Handles the heartbeats that a member receives.
pub(crate) trait Receiver: Sync {
    /// Evaluates a heartbeat with [`Listener::receive`]. Returns the response, if one is wanted; `None` closes the
    /// connection.
    fn receive(
        &self,
        listener: &mut Listener,
        me: &MemberName,
        heartbeat: &Heartbeat,
    ) -> Option<Option<Answer>>;

    /// This leader's connection has ended.
    fn closed(&self, leader: &MemberName);
}

/// Reports the end of the connection, also when its future is dropped.
struct Listening<'a>(Listener, &'a dyn Receiver);

impl Drop for Listening<'_> {
    fn drop(&mut self) {
        if let Some(leader) = self.0.leader() {
            self.1.closed(leader);
        }
    }
}

/// Receives the leader's heartbeats and responds as `me`, until the connection closes or times out.
pub(crate) async fn listen(stream: Box<dyn Stream>, me: &MemberName, receiver: &dyn Receiver) {
    let mut line = Line::new(stream);
    let mut listening = Listening(Listener::new(clock::now()), receiver);
    while let Ok(Some(heartbeat)) = timeout(listening.0.limit(), line.receive()).await {
        match receiver.receive(&mut listening.0, me, &heartbeat) {
            None => break,
            Some(Some(answer)) if line.send(&answer).await.is_none() => break,
            Some(_) => {}
        }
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
    async fn a_connection_ends_at_the_first_invalid_message() {
        assert_eq!(received(b"1\n23456\n7\n8").await, [1, 23456, 7]);
        assert_eq!(received(b"1\nGET /\n2\n").await, [1]);
        let endless = [&b"1\n"[..], &[b' '; 2 * MESSAGE_BYTES_MAX], b"2\n"].concat();
        assert_eq!(received(&endless).await, [1]);
    }
}
