//! Errors of etcd requests, classified by whether the outcome is certain.
//!
//! Only three responses prove that a lease is lost: "lease not found", "compare failed", and a key that belongs to
//! another member. After any other error we try the next endpoint, repeat the request if it is idempotent, and treat
//! the outcome of a write as unknown.

use crate::tls::TlsError;
use proto::time::human;
use std::time::Duration;

/// Why an operation on etcd failed. The texts complete a sentence that begins with "failed to".
#[derive(Debug, thiserror::Error)]
pub enum EtcdError {
    /// The configuration names no endpoint.
    #[error("find etcd: no endpoint is configured in section etcd3")]
    NoEndpoints,
    /// A configured endpoint is not a valid address.
    #[error("use {0} of section etcd3: it is not an address; hosts are separated by commas")]
    Address(String),
    /// The TLS files cannot be used.
    #[error("use cacert, cert and key of section etcd3")]
    Tls(#[from] TlsError),
    /// A client certificate is configured without its key, or a key without a certificate.
    #[error("use TLS for etcd: etcd3.key is set without etcd3.cert")]
    KeyWithoutCert,
    /// The thread that renews the leases could not be started.
    #[error("start the lease keeper")]
    Keeper(#[source] std::io::Error),
    /// User name and password were refused.
    #[error("log in to etcd as the user in etcd3.username: {0}")]
    Credentials(String),
    /// The user lacks a permission.
    #[error(
        "use etcd: {0}; the role of the user in etcd3.username needs to read and write the keys of the cluster"
    )]
    Denied(String),
    /// No etcd endpoint responded in time.
    #[error("reach etcd within {}: {last}", human(*.limit))]
    Unreachable {
        /// For how long we tried.
        limit: Duration,
        /// What was wrong with the last endpoint.
        last: String,
    },
    /// The endpoints belong to another etcd cluster than before (S8, S23).
    #[error("reach etcd: its endpoints answer for cluster {is:x}, not for {was:x}")]
    OtherCluster {
        /// The ID of the expected etcd cluster.
        was: u64,
        /// The ID of the etcd cluster that responded.
        is: u64,
    },
}

/// Why one attempt on one endpoint failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// etcd responded "requested lease not found". The request has definitely not been executed.
    LeaseGone,
    /// The token is missing, expired or refused. The request was not executed; log in and retry it.
    Login(String),
    /// Authentication is switched off in etcd. The request was not executed.
    AuthOff,
    /// User name and password were refused. The request was not executed.
    Credentials(String),
    /// The user lacks a permission. The request was not executed.
    Denied(String),
    /// etcd has compacted the requested revision.
    Compacted,
    /// A login was not answered in time.
    Busy(String),
    /// The endpoint belongs to another etcd cluster.
    Other {
        /// The id of that cluster.
        is: u64,
    },
    /// Any other error, or no answer. The request may have been carried out.
    Away(String),
}

impl Fault {
    /// The error message.
    pub fn text(&self) -> String {
        match self {
            Self::LeaseGone => String::from("the lease does not exist"),
            Self::AuthOff => String::from("authentication is not enabled"),
            Self::Compacted => String::from("the revision has been compacted"),
            Self::Other { is } => format!("the endpoint belongs to etcd cluster {is:x}"),
            Self::Login(text)
            | Self::Credentials(text)
            | Self::Denied(text)
            | Self::Busy(text)
            | Self::Away(text) => text.clone(),
        }
    }

    /// Whether this error is a definite response from etcd, which any other server would return too.
    pub fn is_answer(&self) -> bool {
        match self {
            Self::LeaseGone | Self::Login(_) | Self::AuthOff | Self::Compacted => true,
            Self::Credentials(_) | Self::Denied(_) => true,
            Self::Busy(_) | Self::Other { .. } | Self::Away(_) => false,
        }
    }
}

/// gRPC status codes (`google.rpc.Code`).
const INVALID_ARGUMENT: i32 = 3;
const UNAUTHENTICATED: i32 = 16;

/// Classifies an error of the client library. The texts are etcd's own (`api/v3rpc/rpctypes/error.go`). We look for
/// them within the message, because proxies and some versions add words around them.
pub fn classify(err: &etcd_client::Error) -> Fault {
    match err {
        etcd_client::Error::GRpcStatus(status) => {
            classify_status(status.code() as i32, status.message())
        }
        etcd_client::Error::LeaseKeepAliveError(text) if text.contains("lease not found") => {
            Fault::LeaseGone
        }
        other => Fault::Away(other.to_string()),
    }
}

/// Classifies a gRPC status code and its message.
pub fn classify_status(code: i32, message: &str) -> Fault {
    if message.contains("requested lease not found") {
        return Fault::LeaseGone;
    }
    if message.contains("authentication is not enabled") {
        return Fault::AuthOff;
    }
    if message.contains("required revision has been compacted") {
        return Fault::Compacted;
    }
    if code == INVALID_ARGUMENT && message.contains("authentication failed") {
        return Fault::Credentials(message.to_owned());
    }
    let login = [
        "invalid auth token",
        "user name is empty",
        "revision of auth store is old",
    ];
    if code == UNAUTHENTICATED || login.iter().any(|text| message.contains(text)) {
        return Fault::Login(message.to_owned());
    }
    if message.contains("permission denied") {
        return Fault::Denied(message.to_owned());
    }
    if message.contains("database space exceeded") {
        return Fault::Away(String::from(
            "etcd is full and takes no writes (database space exceeded): compact and defragment it, then `etcdctl \
             alarm disarm`",
        ));
    }
    // The first byte of an error page, read as the header of a gRPC message.
    if message.contains("invalid compression flag") {
        return Fault::Away(format!(
            "the server answers in plain HTTP, but this program needs etcd's gRPC interface: name an address of \
             --listen-client-urls, not of --listen-client-http-urls ({message})"
        ));
    }
    Fault::Away(format!("{message} (gRPC {code})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_page_is_taken_for_the_wrong_port() {
        let fault = classify_status(
            13,
            "protocol error: received message with invalid compression flag: 52",
        );
        assert!(fault.text().contains("--listen-client-http-urls"));
    }

    #[test]
    fn only_lease_not_found_counts_as_a_lost_lease() {
        let gone = classify_status(5, "etcdserver: requested lease not found");
        assert_eq!(gone, Fault::LeaseGone);
        let odd = [
            (2, "etcdserver: not a primary lessor"),
            (4, "context deadline exceeded"),
            (5, "etcdserver: something else not found"),
            (8, "etcdserver: mvcc: database space exceeded"),
            (8, "etcdserver: too many requests"),
            (9, "etcdserver: not leader"),
            (14, "etcdserver: leader changed"),
            (14, "etcdserver: request timed out"),
        ];
        for (code, text) in odd {
            assert!(
                matches!(classify_status(code, text), Fault::Away(_)),
                "{text}"
            );
        }
    }

    #[test]
    fn refused_tokens_lead_to_a_login_and_other_refusals_do_not() {
        let login = [
            (16, "etcdserver: invalid auth token"),
            (3, "etcdserver: user name is empty"),
            (3, "etcdserver: revision of auth store is old"),
        ];
        for (code, text) in login {
            assert!(
                matches!(classify_status(code, text), Fault::Login(_)),
                "{text}"
            );
        }
        let wrong = "etcdserver: authentication failed, invalid user ID or password";
        assert!(matches!(classify_status(3, wrong), Fault::Credentials(_)));
        let denied = "etcdserver: permission denied";
        assert!(matches!(classify_status(7, denied), Fault::Denied(_)));
        let off = "etcdserver: authentication is not enabled";
        assert_eq!(classify_status(9, off), Fault::AuthOff);
    }
}
