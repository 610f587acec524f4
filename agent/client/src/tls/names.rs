//! Matches a certificate against a host as libpq does with `sslmode=verify-full` (PostgreSQL documentation, "SSL
//! Support"). The common name is used only if there is no subject alternative name of the host's type (DNS or IP).

use super::certificate::Certificate;
use rustls_pki_types::ServerName;
use std::net::IpAddr;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// Whether the certificate is valid for `host`.
pub(super) fn is_for(
    certificate: &Certificate<'_>,
    host: &ServerName<'_>,
    may_use_common_name: bool,
) -> bool {
    let address = match host {
        ServerName::IpAddress(address) => Some(IpAddr::from(*address)),
        _ => None,
    };
    let text = host.to_str();
    let names = match certificate.fields.get_extension::<SubjectAltName>() {
        Ok(Some((_, names))) => names.0,
        Ok(None) => Vec::new(),
        Err(_) => return false,
    };
    let mut of_this_kind = false;
    for name in &names {
        let fits = match name {
            GeneralName::DnsName(pattern) => {
                of_this_kind |= address.is_none();
                fits(pattern.as_str(), &text)
            }
            GeneralName::IpAddress(bytes) => {
                of_this_kind |= address.is_some();
                address.is_some_and(|address| match address {
                    IpAddr::V4(address) => bytes.as_bytes() == address.octets(),
                    IpAddr::V6(address) => bytes.as_bytes() == address.octets(),
                })
            }
            _ => false,
        };
        if fits {
            return true;
        }
    }
    may_use_common_name
        && !of_this_kind
        && common_name(certificate).is_some_and(|name| fits(name, &text))
}

/// Matches a host name against a certificate name. In `*.example.com`, the wildcard matches exactly one label.
fn fits(pattern: &str, host: &str) -> bool {
    let Some(rest) = pattern
        .strip_prefix('*')
        .filter(|rest| rest.starts_with('.'))
    else {
        return pattern.eq_ignore_ascii_case(host);
    };
    let Some((label, of_host)) = host.split_at_checked(host.len().saturating_sub(rest.len()))
    else {
        return false;
    };
    !label.is_empty() && !label.contains('.') && of_host.eq_ignore_ascii_case(rest)
}

fn common_name<'c>(certificate: &'c Certificate<'_>) -> Option<&'c str> {
    let mut attributes = certificate.fields.subject().iter();
    let name = attributes.find(|attribute| attribute.oid == COMMON_NAME)?;
    std::str::from_utf8(name.value.value()).ok()
}

/// The DNS names and addresses of a certificate, or else its common name; empty if the bytes are not a certificate.
pub fn host_names(der: &[u8]) -> Vec<String> {
    let Ok(certificate) = Certificate::read(der) else {
        return Vec::new();
    };
    let Ok(Some((_, names))) = certificate.fields.get_extension::<SubjectAltName>() else {
        return common_name(&certificate)
            .into_iter()
            .map(str::to_lowercase)
            .collect();
    };
    let text = |name: &GeneralName| match name {
        GeneralName::DnsName(name) => Some(name.as_str().to_lowercase()),
        GeneralName::IpAddress(bytes) => {
            let short = <[u8; 4]>::try_from(bytes.as_bytes()).map(IpAddr::from);
            Some(
                short
                    .or_else(|_| <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from))
                    .ok()?
                    .to_string(),
            )
        }
        _ => None,
    };
    names.0.iter().filter_map(text).collect()
}

#[cfg(test)]
mod tests {
    use super::fits;

    #[test]
    fn a_wildcard_stands_for_one_label() {
        let cases = [
            ("db.example.com", "DB.example.com", true),
            ("*.example.com", "db.example.com", true),
            ("*.example.com", "a.db.example.com", false),
            ("*.example.com", "example.com", false),
            ("*.example.com", ".example.com", false),
            ("*example.com", "dbexample.com", false),
            ("*", "db", false),
            ("10.0.0.5", "10.0.0.5", true),
        ];
        for (pattern, host, expected) in cases {
            assert_eq!(fits(pattern, host), expected, "{pattern} {host}");
        }
    }
}
