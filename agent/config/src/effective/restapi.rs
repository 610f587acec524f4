//! The `restapi` and `ctl` sections: the server and client settings of the REST API.

use super::read::Section;
use crate::error::ConfigError;
use crate::types::{CtlConfig, RestApiConfig, ServerTls, VerifyClient};
use crate::value::{python_text, split_host_port, truthy};
use serde_json::Value;

/// Reads the `restapi` section.
pub(super) fn restapi(section: &Section<'_>) -> Result<RestApiConfig, ConfigError> {
    let expected = "host:port, for example 0.0.0.0:8008";
    let listen = section
        .text("listen")?
        .ok_or_else(|| section.missing("listen", expected))?;
    let address =
        split_host_port(&listen, None).ok_or_else(|| section.wrong("listen", expected))?;
    let connect_address = match section.text("connect_address")? {
        None => address.text(),
        Some(text) => split_host_port(&text, Some(address.port))
            .ok_or_else(|| section.wrong("connect_address", "host:port"))?
            .text(),
    };
    let backlog = section
        .int("request_queue_size")?
        .map_or(Ok(5), u32::try_from);
    let allowlist = allowlist(section);
    Ok(RestApiConfig {
        listen_host: address.host,
        listen_port: address.port,
        connect_address,
        authentication: section.authentication()?,
        tls: server_tls(section)?,
        // With an invalid allowlist, allow only the members, not all hosts. Members need access,
        // because a primary stops in an etcd outage if its `POST /failsafe` is rejected.
        allowlist_include_members: allowlist.is_none() || section.flag("allowlist_include_members"),
        allowlist: allowlist.unwrap_or_default(),
        http_extra_headers: section.texts("http_extra_headers"),
        https_extra_headers: section.texts("https_extra_headers"),
        request_queue_size: backlog
            .map_err(|_| section.wrong("request_queue_size", "zero or more"))?,
        server_tokens: server_tokens(section)?,
    })
}

fn server_tls(section: &Section<'_>) -> Result<Option<ServerTls>, ConfigError> {
    let verify_client = verify_client(section)?;
    let (certfile, cafile) = (section.path("certfile")?, section.path("cafile")?);
    if verify_client != VerifyClient::None {
        let needs = |key: &str, why: &str| {
            let expected = format!("a file, since restapi.verify_client is set: {why}");
            section.missing(key, &expected)
        };
        if certfile.is_none() {
            return Err(needs("certfile", "client certificates require TLS"));
        }
        if cafile.is_none() {
            return Err(needs(
                "cafile",
                "the CA is needed to verify client certificates",
            ));
        }
    }
    let Some(certfile) = certfile else {
        return Ok(None);
    };
    Ok(Some(ServerTls {
        certfile,
        keyfile: section.path("keyfile")?,
        keyfile_password: section.secret("keyfile_password")?,
        cafile,
        ciphers: section.text("ciphers")?,
        verify_client,
    }))
}

/// Reads `verify_client`. An unknown value is an error, so that a typo does not disable client
/// verification.
fn verify_client(section: &Section<'_>) -> Result<VerifyClient, ConfigError> {
    let value = section.get("verify_client");
    let value = value.map(|value| python_text(value).to_lowercase());
    match value.as_deref() {
        // `off` and `no` are booleans in YAML 1.1.
        None | Some("none" | "" | "false") => Ok(VerifyClient::None),
        Some("optional") => Ok(VerifyClient::Optional),
        Some("required") => Ok(VerifyClient::Required),
        Some(_) => Err(section.wrong("verify_client", "none, optional or required")),
    }
}

/// Reads the allowlist; `None` if it is invalid. A string is read as a comma-separated list, whereas Patroni would
/// allow all hosts.
fn allowlist(section: &Section<'_>) -> Option<Vec<String>> {
    Some(match section.get("allowlist") {
        None => Vec::new(),
        Some(Value::Array(items)) => items.iter().map(python_text).collect(),
        Some(Value::String(text)) => {
            section.unusable(
                "allowlist",
                "a list",
                "reading the string as a comma-separated list",
            );
            text.split(',')
                .map(|t| t.trim().to_owned())
                .filter(|t| !t.is_empty())
                .collect()
        }
        Some(value) if !truthy(value) => Vec::new(),
        Some(_) => {
            let expected = "a list of hosts, addresses or networks";
            section.unread_rule(
                "allowlist",
                expected,
                "admitting only the cluster's members",
            );
            return None;
        }
    })
}

fn server_tokens(section: &Section<'_>) -> Result<String, ConfigError> {
    let tokens = section.text("server_tokens")?.map(|t| t.to_lowercase());
    match tokens.as_deref() {
        None | Some("original") => Ok(String::from("original")),
        Some("minimal" | "productonly") => Ok(tokens.unwrap_or_default()),
        Some(_) => {
            let expected = "Original, Minimal or ProductOnly";
            section.unusable("server_tokens", expected, "using Original");
            Ok(String::from("original"))
        }
    }
}

/// Reads the `ctl` section. The credentials and the CA default to those of `restapi`.
pub(super) fn ctl(section: &Section<'_>, restapi: &Section<'_>) -> Result<CtlConfig, ConfigError> {
    let authentication = match section.authentication()? {
        Some(own) => Some(own),
        None => restapi.authentication()?,
    };
    let cacert = match section.path("cacert")? {
        Some(own) => Some(own),
        None => restapi.path("cafile")?,
    };
    Ok(CtlConfig {
        authentication,
        insecure: section.flag("insecure"),
        cacert,
        certfile: section.path("certfile")?,
        keyfile: section.path("keyfile")?,
        keyfile_password: section.secret("keyfile_password")?,
    })
}
