//! The results of request handlers, and their conversion to HTTP responses.

use super::shared::{Caller, Shared};
use axum::body::Body;
use axum::extract::{Extension, Request, State};
use axum::http::StatusCode;
use axum::http::header::{
    CONNECTION, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, HeaderValue, SERVER,
};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use garden_config::RestApiConfig;
use garden_report::rest::requests::Reply;
use std::sync::Arc;

/// The response to a request.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Answer {
    code: u16,
    shape: Shape,
    headers: Vec<(&'static str, String)>,
}

#[derive(Clone, Debug, PartialEq)]
enum Shape {
    /// A status line without a body.
    Bare,
    /// `application/json`.
    Json(String),
    /// `text/plain`, only the metrics.
    Plain(String),
    /// Plain text with the type `text/html`, as Patroni sends it.
    Text(String),
    /// An error page with this message and explanation. The connection is closed after the
    /// response.
    Page(String, Option<String>),
    /// The connection is closed without a response, so that `patronictl` writes its request to etcd
    /// itself.
    Nothing,
}

impl Answer {
    /// A status line alone.
    pub(super) fn bare(code: u16) -> Self {
        Self {
            code,
            shape: Shape::Bare,
            headers: Vec::new(),
        }
    }

    /// A JSON document.
    pub(super) fn json(code: u16, text: String) -> Self {
        Self {
            code,
            shape: Shape::Json(text),
            headers: Vec::new(),
        }
    }

    /// A `text/plain` response, used for the metrics.
    pub(super) fn plain(text: String) -> Self {
        Self {
            code: 200,
            shape: Shape::Plain(text),
            headers: Vec::new(),
        }
    }

    /// A short text message.
    pub(super) fn text(code: u16, text: impl Into<String>) -> Self {
        Self {
            code,
            shape: Shape::Text(text.into()),
            headers: Vec::new(),
        }
    }

    /// The error page of a code, with its usual reason phrase.
    pub(super) fn page(code: u16) -> Self {
        let reason = StatusCode::from_u16(code)
            .ok()
            .and_then(|c| c.canonical_reason());
        Self::page_saying(code, reason.unwrap_or("Error"))
    }

    /// An error page with a message of its own.
    pub(super) fn page_saying(code: u16, message: &str) -> Self {
        Self {
            code,
            shape: Shape::Page(message.to_owned(), None),
            headers: Vec::new(),
        }
    }

    /// An error page that explains what is wrong with this request.
    pub(super) fn page_because(code: u16, why: impl Into<String>) -> Self {
        let mut answer = Self::page(code);
        if let Shape::Page(_, explanation) = &mut answer.shape {
            *explanation = Some(why.into());
        }
        answer
    }

    /// The connection is closed without a response.
    pub(super) fn nothing() -> Self {
        Self {
            code: 503,
            shape: Shape::Nothing,
            headers: Vec::new(),
        }
    }

    /// The body of a successful JSON response.
    pub(super) fn document(&self) -> Option<serde_json::Value> {
        match &self.shape {
            Shape::Json(text) if self.code == 200 => serde_json::from_str(text).ok(),
            _ => None,
        }
    }

    /// Adds a header.
    pub(super) fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }
}

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Self {
        Self::text(reply.code, reply.text)
    }
}

/// The `Server` header according to `server_tokens`.
fn server_token(config: &RestApiConfig, version: &str) -> String {
    match config.server_tokens.to_lowercase().as_str() {
        "minimal" => format!("Patroni/{version}"),
        "productonly" => String::from("Patroni"),
        _ => String::from(concat!("garden-agent/", env!("CARGO_PKG_VERSION"))),
    }
}

/// The explanation on the error page of a code. `patronictl` matches the text for status 501.
fn explanation(code: u16) -> &'static str {
    match code {
        400 => "the request is malformed",
        409 => {
            "another client has changed the same key concurrently: check the result and try again"
        }
        411 => "the request must have a Content-Length",
        501 => "Server does not support this operation",
        502 => "etcd's answer cannot be used",
        503 => "etcd does not answer this member at the moment: try again",
        _ => "see the status code",
    }
}

fn page(code: u16, message: &str, why: &str) -> String {
    let escaped = |text: &str| {
        text.replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
    };
    let (message, why) = (escaped(message), escaped(why));
    format!(
        "<!DOCTYPE html>\n<html><head><title>Error response</title></head><body>\n\
         <h1>Error response</h1>\n<p>Error code: {code}</p>\n<p>Message: {message}.</p>\n\
         <p>Error code explanation: {code} - {why}.</p>\n</body></html>\n"
    )
}

/// Marks a response that must not be sent: the connection is closed instead.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unanswered;

/// Marks a response that gets the extra headers of the configuration.
#[derive(Clone, Copy, Debug)]
struct TakesExtras;

impl IntoResponse for Answer {
    fn into_response(self) -> Response {
        let mut response = Response::new(Body::empty());
        let (content_type, text, extras) = match self.shape {
            Shape::Nothing => {
                response.extensions_mut().insert(Unanswered);
                return response;
            }
            Shape::Bare => (None, String::new(), false),
            Shape::Json(text) => (Some("application/json"), text, true),
            Shape::Plain(text) => (Some("text/plain"), text, true),
            Shape::Text(text) => {
                // Patroni's plain messages have the type of a page, and may quote the request.
                if text.contains('<') {
                    response.headers_mut().insert(
                        CONTENT_SECURITY_POLICY,
                        HeaderValue::from_static("default-src 'none'; sandbox"),
                    );
                }
                (Some("text/html"), text, true)
            }
            Shape::Page(message, why) => {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(CONNECTION, close);
                let why = why.as_deref().unwrap_or(explanation(self.code));
                let page = page(self.code, &message, why);
                (Some("text/html;charset=utf-8"), page, false)
            }
        };
        let code = StatusCode::from_u16(self.code);
        *response.status_mut() = code.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        *response.body_mut() = Body::from(text);
        let headers = response.headers_mut();
        for (name, value) in self.headers {
            if let Ok(value) = HeaderValue::from_str(&value) {
                headers.insert(HeaderName::from_static(name), value);
            }
        }
        if let Some(content_type) = content_type {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        }
        if extras {
            response.extensions_mut().insert(TakesExtras);
        }
        response
    }
}

/// Adds the headers that the configuration asks for.
pub(super) async fn finish(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = next.run(request).await;
    let (published, config) = (shared.published(), shared.config());
    let config = &config.restapi;
    let extras = response.extensions().get::<TakesExtras>().is_some();
    let headers = response.headers_mut();
    // The version of Patroni that this member is compatible with.
    let token = server_token(config, &published.settings.version);
    if let Ok(server) = HeaderValue::from_str(&token) {
        headers.insert(SERVER, server);
    }

    if extras {
        let has_policy = headers.contains_key(CONTENT_SECURITY_POLICY);
        let secure_ones = config.https_extra_headers.iter();
        let secure_ones = secure_ones.filter(|_| caller.secure);
        for (name, value) in config.http_extra_headers.iter().chain(secure_ones) {
            // Invalid headers are skipped. The configuration check has reported them.
            if let (Ok(name), Ok(value)) = (
                HeaderName::try_from(name.as_str()),
                HeaderValue::from_str(value),
            ) {
                // Add the configured Content-Security-Policy without replacing the status page's own. Browsers enforce
                // both.
                if name == CONTENT_SECURITY_POLICY && has_policy {
                    headers.append(name, value);
                } else {
                    headers.insert(name, value);
                }
            }
        }
    }
    response
}
