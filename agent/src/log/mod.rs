//! Logging as Patroni's operators know it: the same line layout, levels, files
//! and options, from `tracing` events.
//!
//! ```text
//! tracing event ─▶ Levels (filter) ─▶ Record ─▶ Queue (bounded) ─▶ writer thread ─▶ stderr or file
//!                                                 │ full: counted, dropped
//! ```
//!
//! Logging never blocks, even on a stalled disk or a full pipe. The fields of an event, and those of an enclosing span
//! named `job`, follow the message as `key=value`. The field `critical = true` on an error prints as `CRITICAL`. The
//! guardian writes its own lines, in the same form (`guardian`).

mod format;
mod guardian;
mod levels;
mod names;
mod pauses;
mod queue;
mod record;
mod repeats;
mod writer;

use format::Formatter;
use garden_config::LogConfig;
pub use guardian::{Lines as GuardianLines, settings as for_guardian};
use levels::Levels;
pub use pauses::Pauses;
use queue::Queue;
use record::{Record, SpanFields};
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use tracing::span::{Attributes, Id};
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{Layer, Registry, reload};
use writer::{Heartbeat, Output, RotatingFile, Settings};

/// The name of the log file.
const FILE: &str = "patroni.log";

/// How long shutdown waits for the last records to be written.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(3);

/// The polling interval while shutdown waits for the log to be written.
const SHUTDOWN_STEP: Duration = Duration::from_millis(5);

/// Why logging cannot be set up, or could not be flushed at exit.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The log file cannot be opened.
    #[error("log.dir: open {path}")]
    Open {
        /// The file.
        path: std::path::PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The writer thread cannot be started.
    #[error("start the log writer")]
    Thread(#[source] io::Error),
    /// Another subscriber is set for this process.
    #[error("logging is set up twice")]
    Twice,
    /// The level cannot be changed, since the subscriber is gone.
    #[error("logging has ended")]
    Ended,
    /// The last records could not be written before the process exited.
    #[error("log records were lost at shutdown")]
    Lost,
}

/// Keeps the writer thread alive. Dropping the guard flushes the queue, with a timeout.
pub struct TelemetryGuard {
    queue: Arc<Queue>,
    writer: Option<JoinHandle<()>>,
    levels: reload::Handle<Levels, Registry>,
}

/// Sets up logging for this process.
pub fn init(config: &LogConfig) -> Result<TelemetryGuard, TelemetryError> {
    let (subscriber, guard, notes) = build(config)?;
    tracing::subscriber::set_global_default(subscriber).map_err(|_| TelemetryError::Twice)?;
    for note in notes {
        tracing::warn!("{note}");
    }
    Ok(guard)
}

/// The subscriber, its guard, and warnings about values that were not used.
fn build(
    config: &LogConfig,
) -> Result<(impl Subscriber + Send + Sync, TelemetryGuard, Vec<String>), TelemetryError> {
    let (settings, notes) = settings(config)?;
    let queue = Arc::new(Queue::new(config.max_queue_size));
    let thread_queue = Arc::clone(&queue);
    let writer = thread::Builder::new()
        .name(String::from("log-writer"))
        .spawn(move || writer::run(&thread_queue, settings))
        .map_err(TelemetryError::Thread)?;
    let (filter, levels) = reload::Layer::new(Levels::new(config));
    let layer = EventLayer {
        queue: Arc::clone(&queue),
    }
    .with_filter(filter);
    let subscriber = Registry::default().with(layer);
    Ok((
        subscriber,
        TelemetryGuard {
            queue,
            writer: Some(writer),
            levels,
        },
        notes,
    ))
}

/// Formats one line, and returns it with the warnings about unusable settings.
pub(crate) fn line(config: &LogConfig, message: &str) -> (String, Vec<String>) {
    let (formatter, notes) = format::Formatter::new(config);
    let record = record::Record::new(levels::CRITICAL, message.to_owned());
    (formatter.format(&record), notes)
}

/// Builds the log writer's settings. Opens the log file, so that a wrong directory is reported at
/// once.
fn settings(config: &LogConfig) -> Result<(Settings, Vec<String>), TelemetryError> {
    let output = match &config.dir {
        None => Output::Stderr,
        Some(dir) => {
            let path = dir.join(FILE);
            let file = RotatingFile::open(path.clone(), config)
                .map_err(|source| TelemetryError::Open { path, source })?;
            Output::File(file)
        }
    };
    let (formatter, notes) = Formatter::new(config);
    let (heartbeat, levels) = (Heartbeat::new(config), Levels::new(config));
    Ok((
        Settings {
            output,
            formatter,
            heartbeat,
            levels,
        },
        notes,
    ))
}

impl TelemetryGuard {
    /// Applies a changed `log` section. On an error everything stays as it was.
    pub fn reload(&self, config: &LogConfig) -> Result<(), TelemetryError> {
        let (settings, notes) = settings(config)?;
        self.levels
            .reload(Levels::new(config))
            .map_err(|_| TelemetryError::Ended)?;
        self.queue.set_capacity(config.max_queue_size);
        self.queue.reconfigure(settings);
        for note in notes {
            tracing::warn!("{note}");
        }
        Ok(())
    }

    /// Writes the queued log records and stops logging. Fails if records were lost: the process
    /// should then exit with [`crate::cli::exit::Exit::LogLost`].
    pub fn shutdown(mut self) -> Result<(), TelemetryError> {
        self.stop()
    }

    fn stop(&mut self) -> Result<(), TelemetryError> {
        let Some(writer) = self.writer.take() else {
            return Ok(());
        };
        let was_full = self.queue.stop();
        let started = Instant::now();
        while !writer.is_finished() {
            if started.elapsed() > SHUTDOWN_LIMIT {
                return Err(TelemetryError::Lost);
            }
            thread::sleep(SHUTDOWN_STEP);
        }
        if was_full || writer.join().is_err() {
            Err(TelemetryError::Lost)
        } else {
            Ok(())
        }
    }
}

impl Drop for TelemetryGuard {
    fn drop(&mut self) {
        // The error cannot be reported, because logging has stopped.
        let _ = self.stop();
    }
}

/// Turns `tracing` events into queued log records.
struct EventLayer {
    queue: Arc<Queue>,
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for EventLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        if let Some(span) = context.span(id) {
            span.extensions_mut().insert(SpanFields::of(attributes));
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut record = Record::of(event);
        for span in context.event_scope(event).into_iter().flatten() {
            if let Some(fields) = span.extensions().get::<SpanFields>() {
                record.inherit(fields);
            }
        }
        self.queue.push(record);
    }
}

#[cfg(test)]
mod tests;
