//! Recognizes the cause of a failure in what PostgreSQL reports.

use proto::core::reason::Cause;
use tokio_postgres::error::SqlState;

/// Substrings of the English error messages of PostgreSQL 14 to 18 and its programs, with their causes. The first match
/// wins.
const MESSAGES: [(&str, Cause); 18] = [
    ("could not map anonymous shared memory", Cause::OutOfMemory),
    ("could not create shared memory segment", Cause::OutOfMemory),
    ("could not create any TCP/IP sockets", Cause::PortInUse),
    ("No space left on device", Cause::DiskFull),
    ("Disk quota exceeded", Cause::DiskFull),
    ("could not access file \"", Cause::MissingLibrary),
    ("could not load library \"", Cause::MissingLibrary),
    ("\" contains errors", Cause::BadConfiguration),
    ("could not load pg_hba.conf", Cause::BadConfiguration),
    ("password authentication failed", Cause::WrongPassword),
    ("no pg_hba.conf entry", Cause::LoginRejected),
    ("pg_hba.conf rejects", Cause::LoginRejected),
    ("exceeds max_wal_senders", Cause::TooManyConnections),
    ("exceeds \"max_wal_senders\"", Cause::TooManyConnections),
    ("too many clients already", Cause::TooManyConnections),
    ("certificate verify failed", Cause::Certificate),
    ("does not match host name", Cause::Certificate),
    ("exists but is not empty", Cause::DirectoryNotEmpty),
];

/// Recognizes the cause of a failure in a program's output or in a line of the server log.
pub fn of_output(output: &str) -> Option<Cause> {
    let row = MESSAGES.iter().find(|(part, _)| output.contains(part));
    row.map(|(_, cause)| *cause)
}

/// The cause of a permanent login failure, such as a wrong password; `None` for any other SQLSTATE.
pub fn of_refusal(code: &SqlState) -> Option<Cause> {
    if *code == SqlState::INVALID_PASSWORD {
        Some(Cause::WrongPassword)
    } else if *code == SqlState::INVALID_AUTHORIZATION_SPECIFICATION {
        Some(Cause::LoginRejected)
    } else {
        (*code == SqlState::INVALID_CATALOG_NAME).then_some(Cause::NoDatabase)
    }
}

/// Whether the error is a failed verification of the server's certificate.
pub fn is_bad_certificate(err: &std::io::Error) -> bool {
    let tls = err.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(tls, Some(rustls::Error::InvalidCertificate(_)))
}
