//! Readable messages for failed TLS handshakes.

use rustls::{AlertDescription, CertificateError, Error};
use std::io;

/// The reason why a connection failed. Errors that are not about TLS stay as they are.
pub(crate) fn explain(err: &io::Error) -> String {
    let inner = err
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Error>());
    match inner {
        Some(Error::InvalidCertificate(problem)) => certificate(problem),
        Some(Error::AlertReceived(alert)) => refused(*alert),
        Some(Error::InvalidMessage(_)) => {
            String::from("the server does not speak TLS on this port")
        }
        Some(Error::PeerIncompatible(_)) => {
            String::from("the server offers neither TLS 1.2 nor 1.3 with a supported cipher")
        }
        _ => err.to_string(),
    }
}

fn certificate(problem: &CertificateError) -> String {
    let text = match problem {
        CertificateError::UnknownIssuer => "was not issued by a CA that we trust",
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "has expired",
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: are the clocks right?"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "is for another host"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is not meant for servers"
        }
        other => return format!("its certificate cannot be used: {other}"),
    };
    format!("its certificate {text}")
}

fn refused(alert: AlertDescription) -> String {
    let name = alert.as_str().unwrap_or("unknown");
    match alert {
        AlertDescription::CertificateRequired => {
            String::from("the server wants a client certificate")
        }
        AlertDescription::NoApplicationProtocol => {
            String::from("the server does not support the required protocol (HTTP/2 for etcd)")
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateExpired
        | AlertDescription::CertificateRevoked
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnknownCA
        | AlertDescription::UnsupportedCertificate => {
            format!("the server refuses our client certificate: TLS alert {name}")
        }
        _ => format!("the server aborted the TLS handshake: TLS alert {name}"),
    }
}
