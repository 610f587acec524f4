//! Requests that are not quite HTTP, as old health checks and people at a terminal send them. Patroni answers them,
//! hyper does not, so the head of the first request on a connection is corrected before hyper sees it:
//!
//! | sent | read as |
//! |---|---|
//! | `OPTIONS master HTTP/1.0` | `OPTIONS /master HTTP/1.0` |
//! | `GET /primary` and nothing else | `GET /primary HTTP/1.0` |
//! | `GET  /primary  HTTP/1.0` | `GET /primary HTTP/1.0` |
//! | `Host : x` | `Host: x` |

use super::conversation::HEAD_BYTES_MAX;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Bytes that are read at once.
const CHUNK: usize = 4096;

/// A stream that corrects a malformed request line and headers in its first HTTP request.
pub(super) struct Careful<S> {
    stream: S,
    head: Head,
}

/// The state of the first request head.
enum Head {
    /// Not complete yet.
    Arriving(Vec<u8>),
    /// The corrected head is being delivered, from this offset.
    Ready(Vec<u8>, usize),
    /// The head was delivered. Further bytes pass through unchanged.
    Gone,
}

impl<S> Careful<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            head: Head::Arriving(Vec::new()),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Careful<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            match &mut this.head {
                Head::Arriving(bytes) => {
                    let mut chunk = [0; CHUNK];
                    let mut part = ReadBuf::new(&mut chunk);
                    ready!(Pin::new(&mut this.stream).poll_read(context, &mut part))?;
                    // The end of the head may lie across two reads.
                    let from = bytes.len().saturating_sub(3);
                    bytes.extend_from_slice(part.filled());
                    let ended = part.filled().is_empty() || bytes.len() > HEAD_BYTES_MAX;
                    if ended {
                        this.head = Head::Ready(std::mem::take(bytes), 0);
                    } else if let Some(careful) = corrected(bytes, from) {
                        this.head = Head::Ready(careful, 0);
                    }
                }
                Head::Ready(bytes, at) => {
                    let rest = bytes.get(*at..).unwrap_or_default();
                    let count = rest.len().min(out.remaining());
                    out.put_slice(rest.get(..count).unwrap_or_default());
                    *at += count;
                    if *at == bytes.len() {
                        this.head = Head::Gone;
                    }
                    // Returning zero bytes would signal the end of the stream.
                    if count > 0 {
                        return Poll::Ready(Ok(()));
                    }
                }
                Head::Gone => return Pin::new(&mut this.stream).poll_read(context, out),
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Careful<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

/// The corrected request; `None` while the head is not complete. The search for its end begins at `from`. Other input
/// passes through unchanged, for hyper to refuse.
fn corrected(bytes: &[u8], from: usize) -> Option<Vec<u8>> {
    let line_end = bytes.iter().position(|byte| *byte == b'\n')?;
    let (line, after) = bytes.split_at(line_end + 1);
    let Some((line, with_version)) = request_line(line) else {
        return Some(bytes.to_vec());
    };
    if !with_version {
        // There are no headers, and there is nothing to wait for.
        return Some(format!("{line}\r\n").into_bytes());
    }
    let end = head_end(bytes, from.min(line_end))?;
    let (headers, body) = after.split_at_checked(end.checked_sub(line_end + 1)?)?;
    let mut careful = line.into_bytes();
    for header in headers.split_inclusive(|byte| *byte == b'\n') {
        put_header(header, &mut careful);
    }
    careful.extend_from_slice(body);
    Some(careful)
}

/// The corrected request line, and whether the original had an HTTP version.
fn request_line(line: &[u8]) -> Option<(String, bool)> {
    let text = std::str::from_utf8(line).ok()?;
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let (method, target, version) = match words.as_slice() {
        ["GET", target] => ("GET", *target, None),
        [method, target, version] if version.starts_with("HTTP/") => {
            (*method, *target, Some(*version))
        }
        _ => return None,
    };
    let complete = target.starts_with('/') || target == "*" || target.contains("://");
    let slash = if complete || method == "CONNECT" {
        ""
    } else {
        "/"
    };
    let named = version.unwrap_or("HTTP/1.0");
    let line = format!("{method} {slash}{target} {named}\r\n");
    Some((line, version.is_some()))
}

/// Where the empty line after the headers ends.
fn head_end(bytes: &[u8], from: usize) -> Option<usize> {
    let rest = bytes.get(from..)?;
    let ends = |at: usize| match rest.get(at..)? {
        [b'\n', b'\n', ..] => Some(from + at + 2),
        [b'\n', b'\r', b'\n', ..] => Some(from + at + 3),
        _ => None,
    };
    (0..rest.len()).find_map(ends)
}

/// Appends a header line without spaces before the colon. A line that begins with a space is a continuation and stays
/// unchanged.
fn put_header(line: &[u8], out: &mut Vec<u8>) {
    let colon = line.iter().position(|byte| *byte == b':');
    let continued = line.first().is_some_and(u8::is_ascii_whitespace);
    match colon.filter(|_| !continued) {
        Some(colon) => {
            let (name, value) = line.split_at(colon);
            out.extend_from_slice(name.trim_ascii_end());
            out.extend_from_slice(value);
        }
        None => out.extend_from_slice(line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// What is read when the request arrives in parts of this many bytes.
    async fn read(request: &str, part: usize) -> String {
        let (mut client, server) = tokio::io::duplex(part);
        let sent = request.to_owned();
        let sending = tokio::spawn(async move { client.write_all(sent.as_bytes()).await });
        let mut text = String::new();
        let mut careful = Careful::new(server);
        careful.read_to_string(&mut text).await.expect("text");
        sending.await.expect("no panic").expect("sent");
        text
    }

    #[tokio::test]
    async fn malformed_requests_are_corrected_however_they_are_fragmented() {
        for (sent, wanted) in [
            (
                "OPTIONS master HTTP/1.0\r\n\r\n",
                "OPTIONS /master HTTP/1.0\r\n\r\n",
            ),
            (
                "GET replica?lag=1MB HTTP/1.1\r\nHost: x\r\n\r\n",
                "GET /replica?lag=1MB HTTP/1.1\r\nHost: x\r\n\r\n",
            ),
            ("GET /primary\r\n", "GET /primary HTTP/1.0\r\n\r\n"),
            (
                "GET  /primary   HTTP/1.0\n\n",
                "GET /primary HTTP/1.0\r\n\n",
            ),
            (
                "POST /x HTTP/1.1\r\nContent-Length : 4\r\n\r\na: b",
                "POST /x HTTP/1.1\r\nContent-Length: 4\r\n\r\na: b",
            ),
        ] {
            for part in [1, 7, 1000] {
                assert_eq!(read(sent, part).await, wanted, "in parts of {part}");
            }
        }
    }

    #[tokio::test]
    async fn other_requests_stay_as_they_are() {
        for sent in [
            "GET /x HTTP/1.1\r\nHost: x\r\n\r\nGET  y HTTP/1.1\r\n\r\n",
            "OPTIONS * HTTP/1.0\r\n\r\n",
            "GET http://host/x HTTP/1.1\r\nA: b\r\n c : d\r\n\r\n",
            "CONNECT x:1 HTTP/1.1\r\n\r\n",
            "rubbish\r\n\r\n",
            "GET /x HTTP/1.1\r\nHos",
            "",
        ] {
            assert_eq!(read(sent, 5).await, sent);
        }
    }

    proptest! {
        #[test]
        fn correcting_arbitrary_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200), from in 0usize..200) {
            let _ = corrected(&bytes, from);
        }
    }
}
