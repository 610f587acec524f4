//! A network link that can be cut. Its connections then hang without an error, and deliver their data when it returns.

use crate::ports::loopback;
use anyhow::Result;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// The relays of one link.
#[derive(Debug, Default)]
pub struct Link(watch::Sender<bool>);

impl Link {
    /// Cuts or repairs the link.
    pub fn cut(&self, cut: bool) {
        self.0.send_replace(cut);
    }

    /// Returns a port that leads to `port` across this link.
    pub(super) async fn to(&self, port: u16) -> Result<u16> {
        let listener = TcpListener::bind(loopback(0)).await?;
        let (entrance, cut) = (listener.local_addr()?.port(), self.0.subscribe());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, port, cut.clone()));
            }
        });
        Ok(entrance)
    }
}

async fn relay(mut client: TcpStream, port: u16, mut cut: watch::Receiver<bool>) -> Result<()> {
    cut.wait_for(|cut| !cut).await?;
    let mut server = TcpStream::connect(loopback(port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (client, server) = (client.split(), server.split());
    tokio::select! {
        ended = copy(client.0, server.1, cut.clone()) => ended,
        ended = copy(server.0, client.1, cut) => ended,
    }
}

async fn copy(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    mut cut: watch::Receiver<bool>,
) -> Result<()> {
    let mut bytes = Vec::with_capacity(1 << 16);
    loop {
        bytes.clear();
        let read = from.read_buf(&mut bytes).await;
        cut.wait_for(|cut| !cut).await?;
        if read? == 0 {
            return Ok(());
        }
        to.write_all(&bytes).await?;
    }
}
