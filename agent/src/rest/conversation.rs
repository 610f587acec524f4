//! Accepts and serves connections, with TLS and with timeouts for slow clients.

use super::answer::Unanswered;
use super::connections::{Connections, Place, Slot};
use super::lenient_http::Careful;
use super::shared::{Caller, Shared};
use crate::clock;
use axum::Router;
use axum::body::Body;
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderValue, Method, Request, Response, Uri, Version, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use nix::sys::socket::{setsockopt, sockopt};
use rustls::ServerConfig;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long a client may take to send the request line and headers. With keep-alive, this includes the idle time
/// before.
const HEAD_LIMIT: Duration = Duration::from_secs(10);

/// Maximum random addition to [`HEAD_LIMIT`], so that thousands of clients that connected together are not
/// disconnected, and do not reconnect, all at once.
const HEAD_LIMIT_SPREAD: Duration = Duration::from_secs(5);

/// How long a TLS handshake may take.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// The maximum size of the request line and headers.
pub(super) const HEAD_BYTES_MAX: usize = 128 << 10;

/// The pause after a connection could not be accepted, mostly because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The state of a task that accepts connections.
#[derive(Clone)]
pub(super) struct Door {
    pub(super) shared: Arc<Shared>,
    pub(super) router: Router,
    pub(super) connections: Arc<Connections>,
    pub(super) tls: watch::Receiver<Option<Arc<ServerConfig>>>,
    pub(super) kill: CancellationToken,
    pub(super) tasks: TaskTracker,
}

pub(super) fn open(door: &Door, listeners: Vec<TcpListener>) -> JoinSet<()> {
    let mut accepting = JoinSet::new();
    for listener in listeners {
        accepting.spawn(accept(door.clone(), listener));
    }
    accepting
}

async fn accept(door: Door, listener: TcpListener) {
    loop {
        match listener.accept().await {
            Ok((stream, address)) => match door.connections.enter() {
                Some(place) => {
                    drop(
                        door.tasks
                            .spawn(connection(door.clone(), stream, address, place)),
                    )
                }
                None => tracing::warn!("REST: too many requests at once, refused {address}"),
            },
            Err(err) => {
                tracing::warn!("REST: could not accept a connection: {err}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// The connection is to be closed without a response.
#[derive(Debug, thiserror::Error)]
#[error("closed without an answer, on purpose")]
struct NoAnswer;

/// Hands one request to the router.
async fn answer(
    router: &TowerToHyperService<Router>,
    slot: &Slot,
    caller: Caller,
    mut request: Request<Incoming>,
) -> Result<Response<Body>, NoAnswer> {
    slot.busy.store(true, Ordering::Relaxed);
    let began = clock::now();
    let (head, last) = (request.method() == Method::HEAD, is_last(&request));
    let asked = tracing::event_enabled!(tracing::Level::DEBUG).then(|| {
        let (method, uri, version) = (request.method(), request.uri(), request.version());
        format!("\"{method} {uri} {version:?}\"")
    });
    *request.uri_mut() = with_one_slash(request.uri());
    request.extensions_mut().insert(caller);
    let mut response = match router.call(request).await {
        Ok(response) => response,
        Err(never) => never,
    };
    slot.busy.store(false, Ordering::Relaxed);
    if let Some(asked) = asked {
        let (who, code) = (caller.address, response.status().as_u16());
        let took = clock::now().since(began).as_secs_f64() * 1000.0;
        tracing::debug!("API thread: {who} - - {asked} {code} - latency: {took:.3} ms");
    }
    if response.extensions().get::<Unanswered>().is_some() {
        return Err(NoAnswer);
    }
    if head {
        // For HEAD, `Content-Length` would have to be that of the GET response, which axum does not know.
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    if last {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    }
    Ok(response)
}

/// Whether the connection is closed after the response. As in Patroni, it is closed unless the
/// client requests keep-alive: simple clients (`nc`, `/dev/tcp`, small monitoring agents) read
/// until the connection closes, even with HTTP/1.1.
fn is_last(request: &Request<Incoming>) -> bool {
    request.version() == Version::HTTP_11 && !request.headers().contains_key(header::CONNECTION)
}

/// Normalizes `//primary` to `/primary` before routing.
fn with_one_slash(uri: &Uri) -> Uri {
    let path = uri.path();
    if !path.starts_with("//") {
        return uri.clone();
    }
    let query = uri.query().map(|query| format!("?{query}"));
    let path = format!(
        "/{}{}",
        path.trim_start_matches('/'),
        query.unwrap_or_default()
    );
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = PathAndQuery::try_from(path).ok();
    Uri::from_parts(parts).unwrap_or_else(|_| uri.clone())
}

/// Enables TCP keepalive, to detect a dead client within seconds. The options are not essential, so errors are ignored.
fn guard_socket(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    let _ = setsockopt(stream, sockopt::KeepAlive, &true);
    let _ = setsockopt(stream, sockopt::TcpKeepIdle, &3);
    let _ = setsockopt(stream, sockopt::TcpKeepInterval, &2);
    let _ = setsockopt(stream, sockopt::TcpKeepCount, &3);
    let _ = setsockopt(stream, sockopt::TcpUserTimeout, &10_000);
}

async fn connection(door: Door, stream: TcpStream, address: SocketAddr, place: Place) {
    guard_socket(&stream);
    let address = address.ip().to_canonical();
    let tls = door.tls.borrow().clone();
    let Some(config) = tls else {
        let caller = Caller {
            address,
            secure: false,
            certificate: false,
        };
        return converse(door, stream, caller, place).await;
    };
    let handshake = TlsAcceptor::from(config).accept(stream);
    let stream = tokio::select! {
        () = place.slot.close.cancelled() => return,
        () = door.shared.stop.cancelled() => return,
        done = tokio::time::timeout(HANDSHAKE_LIMIT, handshake) => match done {
            Ok(Ok(stream)) => stream,
            Ok(Err(err)) => return tracing::debug!("REST: TLS handshake with {address}: {err}"),
            Err(_) => return tracing::debug!("REST: no TLS handshake from {address} in time"),
        },
    };
    let certificate = stream.get_ref().1.peer_certificates().is_some();
    converse(
        door,
        stream,
        Caller {
            address,
            secure: true,
            certificate,
        },
        place,
    )
    .await;
}

/// Serves one connection until it ends, takes too long, or has to make room for another.
async fn converse<S>(door: Door, stream: S, caller: Caller, place: Place)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let slot = &place.slot;
    let router = TowerToHyperService::new(door.router.clone());
    let service = service_fn(|request| answer(&router, slot, caller, request));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_LIMIT + HEAD_LIMIT_SPREAD.mul_f32(fastrand::f32()))
        .max_buf_size(HEAD_BYTES_MAX)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(Careful::new(stream)), service)
        .with_upgrades();
    let mut connection = pin!(connection);
    let mut stopping = false;
    loop {
        tokio::select! {
            ended = connection.as_mut() => {
                if let Err(err) = ended {
                    tracing::debug!("REST: connection of {}: {err}", caller.address);
                }
                return;
            }
            () = slot.close.cancelled() => return,
            () = door.kill.cancelled() => return,
            () = door.shared.stop.cancelled(), if !stopping => {
                stopping = true;
                connection.as_mut().graceful_shutdown();
            }
        }
    }
}
