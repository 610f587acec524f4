//! A webhook and a heartbeat service on loopback, with the faults of real ones.

use anyhow::{Context, Result};
use serde_json::Value;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// A part of both addresses, which must appear nowhere else.
pub const SECRET: &str = "hush-token";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mood {
    #[default]
    Accepts,
    /// Responds with status 500.
    Refuses,
    /// Reads the request, and never responds.
    Hangs,
}

#[derive(Default)]
pub struct Inbox {
    /// How the webhook responds.
    pub mood: Mood,
    /// The messages that were accepted.
    pub messages: Vec<Value>,
    /// How many were not.
    pub refused: usize,
    pub heartbeats: usize,
    /// The request line and the headers of the last message, in lower case.
    pub head: String,
}

pub struct Receiver {
    port: u16,
    inbox: Arc<Mutex<Inbox>>,
}

impl Receiver {
    pub async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (port, inbox) = (
            listener.local_addr()?.port(),
            Arc::<Mutex<Inbox>>::default(),
        );
        let shared = Arc::clone(&inbox);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, Arc::clone(&shared)));
            }
        });
        Ok(Self { port, inbox })
    }

    pub fn url(&self, path: &str) -> String {
        format!(
            "http://owner:p%40ss@127.0.0.1:{}/{path}/{SECRET}",
            self.port
        )
    }

    pub fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The text of each message.
    pub fn texts(&self) -> Vec<String> {
        let text = |message: &Value| message["message"].as_str().unwrap_or_default().to_owned();
        self.inbox().messages.iter().map(text).collect()
    }
}

async fn serve(stream: TcpStream, inbox: Arc<Mutex<Inbox>>) -> Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        anyhow::ensure!(stream.read_line(&mut head).await? > 0, "no request");
    }
    let head = head.to_lowercase();
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(Ok(0), str::parse)?];
    stream.read_exact(&mut body).await?;
    let mood = {
        let mut inbox = inbox.lock().ok().context("poisoned")?;
        let mood = if head.starts_with("post") {
            inbox.mood
        } else {
            Mood::Accepts
        };
        match mood {
            Mood::Accepts if head.starts_with("get") => inbox.heartbeats += 1,
            Mood::Accepts => {
                inbox.messages.push(serde_json::from_slice(&body)?);
                inbox.head = head;
            }
            Mood::Refuses | Mood::Hangs => inbox.refused += 1,
        }
        mood
    };
    let status = match mood {
        Mood::Accepts => "200 OK",
        Mood::Refuses => "500 Internal Server Error",
        Mood::Hangs => return Ok(stream.read_u8().await.map(drop)?),
    };
    Ok(stream
        .write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").as_bytes())
        .await?)
}
