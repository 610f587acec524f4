//! Delays the responses of a server on the loopback address.

use anyhow::{Result, ensure};
use chaos_tests::ports;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until};

/// Starts a relay to this port, and returns its address.
pub async fn start(port: u16, delay_ms: Arc<AtomicU64>) -> Result<String> {
    let listener = TcpListener::bind(ports::loopback(0)).await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, port, delay_ms.clone()));
        }
    });
    Ok(address)
}

/// Passes requests on at once, and every response after the delay.
async fn relay(client: TcpStream, port: u16, delay_ms: Arc<AtomicU64>) -> Result<()> {
    let server = TcpStream::connect(ports::loopback(port)).await?;
    let ((mut requests, mut to_client), (mut responses, mut to_server)) =
        (client.into_split(), server.into_split());
    let (queue, mut delayed) = tokio::sync::mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    let receive = async {
        loop {
            let mut bytes = Vec::with_capacity(1 << 16);
            let closed = responses.read_buf(&mut bytes).await? == 0;
            let delay = Duration::from_millis(delay_ms.load(Ordering::Relaxed));
            queue.send((Instant::now() + delay, bytes))?;
            if closed {
                // The queued responses must still be delivered.
                return std::future::pending().await;
            }
        }
    };
    let deliver = async {
        while let Some((at, bytes)) = delayed.recv().await {
            sleep_until(at).await;
            ensure!(!bytes.is_empty(), "closed");
            to_client.write_all(&bytes).await?;
        }
        Ok(())
    };
    tokio::select! {
        sent = tokio::io::copy(&mut requests, &mut to_server) => Ok(sent.map(drop)?),
        received = receive => received,
        delivered = deliver => delivered,
    }
}
