//! The connection to one etcd server: TCP, TLS by the rules of [`crate::tls`], HTTP/2, and the
//! token on every request. This module also determines why a connection fails, because gRPC says
//! little more than "transport error".

use super::error::{Fault, classify};
use super::login::Login;
use crate::http::Stream;
use crate::tls::{ClientFiles, explain};
use etcd_client::{Channel, Client, ConnectOptions};
use hyper::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use nix::sys::socket::{setsockopt, sockopt};
use proto::time::human;
use rustls_pki_types::ServerName;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::body::Body;
use tonic::transport::Endpoint;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Service};

/// An HTTP/2 ping is sent after a connection has been idle for this long, to detect a dead or hung
/// etcd server. While the cluster is changing, the agent's own checks detect such a server earlier.
/// The ping timeout, `PING_LIMIT`, is longer than an etcd election, so that an election does not
/// make thousands of members reread their keys and restart their watches.
const PING_EVERY: Duration = Duration::from_secs(40);
const PING_LIMIT: Duration = Duration::from_secs(15);

/// The ping interval behind a proxy, which may close a connection that is idle for as little as 20 or 30 s.
const PING_PROXY_EVERY: Duration = Duration::from_secs(16);

/// The kernel closes a connection when the other host has not acknowledged our data for this many
/// milliseconds. So a connection does not hang after a network failure, but a connection to a
/// server that is only slow stays open.
const TCP_USER_TIMEOUT_MS: u32 = 3_000;

/// Total timeout for the TCP connection attempts to all addresses of a host name.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);

/// Timeout of the TLS handshake.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(2);

/// The reason why the last connection to a server failed, as text for the log.
#[derive(Clone, Debug, Default)]
pub struct Finding(Arc<Mutex<Option<String>>>);

impl Finding {
    fn set(&self, text: String) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(text);
    }

    /// Returns and clears the reason.
    pub fn take(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// A client for one server. It connects with the first request, and again when the connection is lost.
pub async fn client(
    url: &str,
    by_proxy: bool,
    tls: Option<&ClientFiles>,
    login: &Arc<Login>,
    finding: &Finding,
) -> Result<Client, Fault> {
    let endpoint = Endpoint::from_shared(url.to_owned())
        .map_err(|err| Fault::Away(format!("{url} is not a valid server address: {err}")))?
        .http2_keep_alive_interval(if by_proxy {
            PING_PROXY_EVERY
        } else {
            PING_EVERY
        })
        .keep_alive_timeout(PING_LIMIT)
        .keep_alive_while_idle(false);
    let channel = endpoint.connect_with_connector_lazy(Connector {
        tls: tls.cloned(),
        finding: finding.clone(),
    });
    let login = login.clone();
    let channel = BoxCloneSyncService::new(LoggedIn { channel, login });
    let options = ConnectOptions::new().with_require_leader(true);
    let client = Client::from_channel(Channel::Custom(channel), Some(options)).await;
    client.map_err(|err| classify(&err))
}

/// A gRPC channel that adds etcd's authentication token to each request.
#[derive(Clone)]
struct LoggedIn {
    channel: tonic::transport::Channel,
    login: Arc<Login>,
}

type Boxed<T, E> = Pin<Box<dyn Future<Output = Result<T, E>> + Send>>;

impl Service<Request<Body>> for LoggedIn {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Boxed<Response<Body>, BoxError>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.channel.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(token) = self.login.token() {
            request.headers_mut().insert("token", token);
        }
        let answer = self.channel.call(request);
        Box::pin(async move { answer.await.map_err(Into::into) })
    }
}

/// Opens connections to an etcd server, and records the reason if a connection fails.
#[derive(Clone)]
struct Connector {
    tls: Option<ClientFiles>,
    finding: Finding,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<FirstAnswer>;
    type Error = io::Error;
    type Future = Boxed<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let opened = this.open(&uri).await;
            opened.map(TokioIo::new).inspect_err(|err| {
                this.finding.set(explain(err));
            })
        })
    }
}

impl Connector {
    async fn open(&self, uri: &Uri) -> io::Result<FirstAnswer> {
        let host = uri.host().unwrap_or_default();
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let secure = uri.scheme_str() == Some("https");
        let port = uri.port_u16().unwrap_or(if secure { 443 } else { 80 });
        let stream = connect(host, port).await?;
        // Without `TCP_NODELAY`, a small request may wait for the acknowledgement of the previous one. Errors are
        // ignored, because the connection also works without these options.
        let _ = stream.set_nodelay(true);
        let _ = setsockopt(&stream, sockopt::TcpUserTimeout, &TCP_USER_TIMEOUT_MS);
        let stream: Box<dyn Stream> = match self.tls.as_ref().filter(|_| secure) {
            None => Box::new(stream),
            Some(files) => {
                let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
                let handshake = TlsConnector::from(files.current().await).connect(name, stream);
                let secured = timeout(HANDSHAKE_LIMIT, handshake).await;
                Box::new(secured.map_err(|_| late("no TLS handshake", HANDSHAKE_LIMIT))??)
            }
        };
        Ok(FirstAnswer {
            stream,
            finding: Some(self.finding.clone()),
        })
    }
}

fn late(what: &str, limit: Duration) -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("{what} within {}", human(limit)),
    )
}

/// Connects to the first address of the host that answers. Each address gets its share of the time,
/// so that an unreachable address does not use up the whole timeout.
async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let found = crate::dns::lookup(host, port).await?;
    let addresses = &found.addresses;
    let share = CONNECT_LIMIT / u32::try_from(addresses.len()).unwrap_or(1).max(1);
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    for address in addresses {
        match timeout(share, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(err)) => last = err,
            Err(_) => last = late("no connection", share),
        }
    }
    Err(found.failure(last))
}

/// A stream that inspects the first bytes of the first response, to detect a server that does not speak HTTP/2.
struct FirstAnswer {
    stream: Box<dyn Stream>,
    /// Where to record a protocol mismatch; `None` once the first response has been inspected.
    finding: Option<Finding>,
}

/// An error message if these first bytes of a response show that the server does not speak HTTP/2.
fn not_http2(answer: &[u8]) -> Option<&'static str> {
    const TLS_ALERT: &[u8] = &[0x15, 0x03];
    if answer.starts_with(b"HTTP/1.") {
        Some(
            "the server answers in HTTP/1.1, but this program needs etcd's gRPC interface, which is HTTP/2: name the address \
             where etcd itself serves clients (--listen-client-urls), or have the proxy pass HTTP/2 or plain TCP",
        )
    } else if answer.starts_with(TLS_ALERT) {
        Some(
            "the server wants TLS: write https in front of the address, or set etcd3.protocol to https",
        )
    } else {
        None
    }
}

impl AsyncRead for FirstAnswer {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        if let Some(finding) = self.finding.take() {
            let answer = buffer.filled().get(before..).unwrap_or_default();
            match &read {
                // With TLS 1.3 a server refuses our certificate only after the handshake.
                Err(err) => finding.set(explain(err)),
                Ok(()) => {
                    if let Some(text) = not_http2(answer) {
                        finding.set(text.to_owned());
                    }
                }
            }
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for FirstAnswer {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
