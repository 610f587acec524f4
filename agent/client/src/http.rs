//! A small HTTP/1.1 client for the REST API of members, and for webhooks. Each request has a connection of its own, except for a URL that
//! is polled several times a second.

use crate::tls::{ClientFiles, ClientTls, TlsError, explain, validity};
use base64::Engine as _;
use garden_config::CtlConfig;
use garden_config::secret::Secret;
use garden_guardian::clock;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{AUTHORIZATION, CONNECTION, HOST, HeaderMap, HeaderValue, UPGRADE, USER_AGENT};
use hyper::{Method, Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use proto::time::{MonoTime, human};
use rustls_pki_types::ServerName;
use std::collections::BTreeMap;
use std::io::ErrorKind::InvalidData;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A connection, with or without TLS.
pub trait Stream: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send {}
impl<S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send> Stream for S {}

/// Size limit of a response, far above any document of the REST API.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// A connection that has been idle for longer than this is not reused, because a firewall may have dropped it.
const KEEP_FOR: Duration = Duration::from_secs(2);

/// How requests are sent.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HttpOptions {
    /// Basic authentication.
    pub authentication: Option<(String, Secret)>,
    /// TLS for `https` URLs.
    pub tls: ClientTls,
}

impl HttpOptions {
    /// The options for requests from one agent to another.
    pub fn between_agents(ctl: &CtlConfig) -> Self {
        let tls = ClientTls::between_agents(ctl);
        Self {
            authentication: ctl.authentication.clone(),
            tls,
        }
    }

    /// The options for requests from `gardenctl`.
    pub fn for_operator(ctl: &CtlConfig) -> Self {
        let tls = ClientTls::for_operator(ctl);
        Self {
            authentication: ctl.authentication.clone(),
            tls,
        }
    }
}

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The URL is not `http(s)://host[:port]/path`.
    #[error("not a URL of a member: {0:?}")]
    Url(String),
    /// The connection failed, so no request was sent. Safe to retry.
    #[error("connect to {address}")]
    Connect {
        /// Host and port.
        address: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The connection broke before the answer was complete; the request may have been carried out.
    #[error("no complete answer")]
    Broken(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The server did not switch to the requested protocol.
    #[error("the server answers {0}")]
    NotUpgraded(StatusCode),
    /// No complete response arrived within the timeout.
    #[error("no answer within {}", human(*.0))]
    Timeout(Duration),
    /// The request timed out although the host accepted a new connection. Only [`HttpClient::poll`]
    /// distinguishes this case from other timeouts.
    #[error("no answer within {}", human(*.0))]
    Stalled(Duration),
}

/// An HTTP response with any status code.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// Status.
    pub status: StatusCode,
    /// Headers.
    pub headers: HeaderMap,
    /// Body.
    pub body: Bytes,
    /// From when until when the certificate of the server is valid, in seconds since 1970; `None` without TLS.
    pub validity: Option<(u64, u64)>,
}

impl HttpResponse {
    /// The body as text; bytes that are not UTF-8 are replaced.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    pub fn json(&self) -> Result<serde_json::Value, serde_json::Error> {
        serde_json::from_slice(&self.body)
    }
}

/// The client. Cheap to clone.
#[derive(Clone)]
pub struct HttpClient {
    tls: ClientFiles,
    authorization: Option<HeaderValue>,
    /// The connections that [`Self::poll`] reuses, by URL, each with the time of its last response.
    kept: Arc<Mutex<BTreeMap<String, (Connection, MonoTime)>>>,
}

impl HttpClient {
    /// Reads the certificates that the options name.
    pub fn new(options: &HttpOptions) -> Result<Self, TlsError> {
        let login = options.authentication.as_ref();
        let authorization = login.and_then(|(user, password)| basic(user, password.reveal()));
        Ok(Self {
            tls: ClientFiles::new("ctl", options.tls.clone(), Vec::new())?,
            authorization,
            kept: Arc::default(),
        })
    }

    /// Sends one request and reads the response. `limit` is the overall timeout.
    pub async fn request(
        &self,
        method: Method,
        url: &str,
        body: Option<String>,
        limit: Duration,
    ) -> Result<HttpResponse, HttpError> {
        match tokio::time::timeout(limit, self.exchange(method, url, body)).await {
            Ok(result) => result,
            Err(_) => Err(HttpError::Timeout(limit)),
        }
    }

    /// Sends one request to a server that is no member, with these headers. A user and a password in the URL become
    /// basic authentication, and the errors may quote the URL.
    pub async fn request_outside(
        &self,
        method: Method,
        url: &str,
        headers: &[(&'static str, &'static str)],
        body: Option<String>,
        limit: Duration,
    ) -> Result<StatusCode, HttpError> {
        let mut target = Target::parse(url)?;
        let mut login = None;
        if let Some((user, address)) = target.authority.clone().rsplit_once('@') {
            let (user, password) = user.split_once(':').unwrap_or((user, ""));
            let [user, password] =
                [user, password].map(|text| percent_decode_str(text).decode_utf8_lossy());
            (login, target.authority) = (basic(&user, &password), address.to_owned());
        }
        let mut request = self.build(method, &target, body)?;
        request
            .headers_mut()
            .extend(login.map(|value| (AUTHORIZATION, value)));
        for (name, value) in headers {
            request
                .headers_mut()
                .insert(*name, HeaderValue::from_static(value));
        }
        let exchange = async { self.connect(url, &target).await?.send(request).await };
        let response = tokio::time::timeout(limit, exchange).await;
        Ok(response.map_err(|_| HttpError::Timeout(limit))??.status)
    }

    /// `GET` of a URL that is polled, with the overall timeout `limit`. The connection is reused, which saves a TLS
    /// handshake per request. If the server has closed the connection, a new one is opened.
    pub async fn poll(&self, url: &str, limit: Duration) -> Result<HttpResponse, HttpError> {
        self.poll_with(url, None, limit).await
    }

    /// As [`Self::poll`], with one more header: its name in lower case, and its value.
    pub async fn poll_with(
        &self,
        url: &str,
        header: Option<(&'static str, &'static str)>,
        limit: Duration,
    ) -> Result<HttpResponse, HttpError> {
        self.poll_watched(url, header, limit, &AtomicBool::new(false))
            .await
    }

    /// As [`Self::poll_with`], and sets `accepted` as soon as the server's kernel has accepted a new connection.
    pub async fn poll_watched(
        &self,
        url: &str,
        header: Option<(&'static str, &'static str)>,
        limit: Duration,
        accepted: &AtomicBool,
    ) -> Result<HttpResponse, HttpError> {
        let asked = tokio::time::timeout(limit, self.ask_again(url, header, accepted)).await;
        let (response, connection) =
            asked.map_err(|_| match accepted.load(Ordering::Relaxed) {
                true => HttpError::Stalled(limit),
                false => HttpError::Timeout(limit),
            })??;
        self.kept()
            .insert(url.to_owned(), (connection, clock::now()));
        Ok(response)
    }

    /// Opens a connection and switches it to `protocol` with an HTTP upgrade. `limit` is the overall timeout.
    pub async fn upgrade(
        &self,
        url: &str,
        protocol: &'static str,
        limit: Duration,
    ) -> Result<Box<dyn Stream>, HttpError> {
        let target = Target::parse(url)?;
        let mut request = self.build(Method::GET, &target, None)?;
        let headers = request.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static(protocol));
        let opened = async { self.connect(url, &target).await?.upgrade(request).await };
        let opened = tokio::time::timeout(limit, opened).await;
        opened.map_err(|_| HttpError::Timeout(limit))?
    }

    async fn ask_again(
        &self,
        url: &str,
        header: Option<(&'static str, &'static str)>,
        accepted: &AtomicBool,
    ) -> Result<(HttpResponse, Connection), HttpError> {
        let target = Target::parse(url)?;
        let mut request = self.build(Method::GET, &target, None)?;
        let keep = HeaderValue::from_static("keep-alive");
        request.headers_mut().insert(CONNECTION, keep);
        if let Some((name, value)) = header {
            request
                .headers_mut()
                .insert(name, HeaderValue::from_static(value));
        }
        let kept = self.kept().remove(url);
        if let Some((mut connection, _)) = kept
            && let Ok(response) = connection.send(request.clone()).await
        {
            return Ok((response, connection));
        }
        let stream = target.connect().await?;
        accepted.store(true, Ordering::Relaxed);
        let mut connection = self.begin(url, &target, stream).await?;
        Ok((connection.send(request).await?, connection))
    }

    fn kept(&self) -> MutexGuard<'_, BTreeMap<String, (Connection, MonoTime)>> {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        kept.retain(|_, (_, used)| clock::now().since(*used) < KEEP_FOR);
        kept
    }

    async fn exchange(
        &self,
        method: Method,
        url: &str,
        body: Option<String>,
    ) -> Result<HttpResponse, HttpError> {
        let target = Target::parse(url)?;
        let request = self.build(method, &target, body)?;
        self.connect(url, &target).await?.send(request).await
    }

    async fn connect(&self, url: &str, target: &Target) -> Result<Connection, HttpError> {
        self.begin(url, target, target.connect().await?).await
    }

    async fn begin(
        &self,
        url: &str,
        target: &Target,
        stream: TcpStream,
    ) -> Result<Connection, HttpError> {
        if !target.secure {
            return Connection::over(stream, None).await;
        }
        let name = ServerName::try_from(target.host.clone())
            .map_err(|_| HttpError::Url(url.to_owned()))?;
        let stream = TlsConnector::from(self.tls.current().await)
            .connect(name, stream)
            .await
            .map_err(|err| target.failed(std::io::Error::new(err.kind(), explain(&err))))?;
        let certificates = stream.get_ref().1.peer_certificates();
        let validity = certificates.and_then(|all| validity(all.first()?));
        Connection::over(stream, validity).await
    }

    fn build(
        &self,
        method: Method,
        target: &Target,
        body: Option<String>,
    ) -> Result<Request<Full<Bytes>>, HttpError> {
        let mut request = Request::builder()
            .method(method)
            .uri(&target.path)
            .header(HOST, &target.authority)
            .header(
                USER_AGENT,
                concat!("garden-agent/", env!("CARGO_PKG_VERSION")),
            )
            .header(CONNECTION, "close");
        if let Some(value) = &self.authorization {
            request = request.header(AUTHORIZATION, value);
        }
        request
            .body(Full::new(Bytes::from(body.unwrap_or_default())))
            .map_err(|_| HttpError::Url(target.path.clone()))
    }
}

fn basic(user: &str, password: &str) -> Option<HeaderValue> {
    let pair = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
    let mut value = HeaderValue::from_str(&format!("Basic {pair}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// A parsed URL.
struct Target {
    secure: bool,
    host: String,
    port: u16,
    authority: String,
    path: String,
}

impl Target {
    fn parse(url: &str) -> Result<Self, HttpError> {
        let bad = || HttpError::Url(url.chars().take(200).collect());
        let uri: Uri = url.parse().map_err(|_| bad())?;
        let secure = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            _ => return Err(bad()),
        };
        let authority = uri.authority().ok_or_else(bad)?;
        let host = authority
            .host()
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        Ok(Self {
            secure,
            host,
            port: authority
                .port_u16()
                .unwrap_or(if secure { 443 } else { 80 }),
            authority: authority.to_string(),
            path: uri
                .path_and_query()
                .map_or_else(|| "/".into(), ToString::to_string),
        })
    }

    async fn connect(&self) -> Result<TcpStream, HttpError> {
        let found = crate::dns::lookup(&self.host, self.port).await;
        let found = found.map_err(|err| self.failed(err))?;
        let stream = TcpStream::connect(found.addresses.as_slice()).await;
        let stream = stream.map_err(|err| self.failed(found.failure(err)))?;
        // Without `TCP_NODELAY`, a small request may wait for the acknowledgement of the previous one.
        let _ = stream.set_nodelay(true);
        Ok(stream)
    }

    fn failed(&self, source: std::io::Error) -> HttpError {
        let address = self.address();
        HttpError::Connect { address, source }
    }

    fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

/// An open connection. It is closed when it is dropped.
struct Connection {
    sender: SendRequest<Full<Bytes>>,
    validity: Option<(u64, u64)>,
    /// The future that performs the connection's I/O; it never completes. It is polled only during
    /// a request, so that no background task outlives the request.
    driver: Pin<Box<dyn Future<Output = !> + Send>>,
}

/// Converts the error of an established connection. It may be a TLS error: with TLS 1.3, a client learns only after the
/// handshake that its certificate was refused.
fn broken(err: hyper::Error) -> HttpError {
    match tls_failure(&err) {
        Some(why) => HttpError::Broken(std::io::Error::new(InvalidData, why).into()),
        None => HttpError::Broken(err.into()),
    }
}

/// Why TLS has failed, if that is the cause of this error.
pub fn tls_failure(err: &dyn std::error::Error) -> Option<String> {
    let mut causes = std::iter::successors(err.source(), |cause| (*cause).source());
    let cause = causes.find_map(|cause| cause.downcast_ref::<std::io::Error>())?;
    (cause.kind() == InvalidData).then(|| explain(cause))
}

impl Connection {
    async fn over<S>(stream: S, validity: Option<(u64, u64)>) -> Result<Self, HttpError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (sender, connection) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(broken)?;
        let driver = Box::pin(async {
            if let Err(err) = connection.with_upgrades().await {
                tracing::debug!("connection to a member ended: {err}");
            }
            std::future::pending().await
        });
        Ok(Self {
            sender,
            validity,
            driver,
        })
    }

    async fn upgrade(
        mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<Box<dyn Stream>, HttpError> {
        let exchange = async {
            let response = self.sender.send_request(request).await.map_err(broken)?;
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                return Err(HttpError::NotUpgraded(response.status()));
            }
            hyper::upgrade::on(response).await.map_err(broken)
        };
        tokio::select! {
            biased;
            upgraded = exchange => Ok(Box::new(TokioIo::new(upgraded?))),
            never = &mut self.driver => never,
        }
    }

    async fn send(&mut self, request: Request<Full<Bytes>>) -> Result<HttpResponse, HttpError> {
        let exchange = async {
            let (head, body) = self.sender.send_request(request).await?.into_parts();
            Ok((head, Limited::new(body, ANSWER_BYTES_MAX).collect().await))
        };
        let (head, body) = tokio::select! {
            biased;
            answer = exchange => answer.map_err(broken)?,
            never = &mut self.driver => never,
        };
        Ok(HttpResponse {
            status: head.status,
            headers: head.headers,
            body: body.map_err(HttpError::Broken)?.to_bytes(),
            validity: self.validity,
        })
    }
}

/// The URL of another endpoint of the member with this `api_url`.
pub fn sibling_url(api_url: &str, path: &str) -> Result<String, HttpError> {
    let target = Target::parse(api_url)?;
    let scheme = if target.secure { "https" } else { "http" };
    Ok(format!(
        "{scheme}://{}/{}",
        target.authority,
        path.trim_start_matches('/')
    ))
}
