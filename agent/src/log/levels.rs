//! Which events are logged: a global level, and a level per module (`log.level`, `log.loggers`).

use super::names;
use garden_config::LogConfig;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Level, Metadata};
use tracing_subscriber::layer::{Context, Filter};

/// Python's numeric log levels, which the configuration also accepts.
pub(super) const DEBUG: u32 = 10;
pub(super) const INFO: u32 = 20;
pub(super) const WARNING: u32 = 30;
pub(super) const ERROR: u32 = 40;
pub(super) const CRITICAL: u32 = 50;

/// The top-level loggers of this project, as opposed to libraries.
const OWN: [&str; 3] = ["garden_agent", "garden_proto", "gardenctl"];

/// Converts a level name, or a number given as text, to Python's numeric log level.
pub(super) fn number(level: &str) -> u32 {
    match level {
        "NOTSET" => 0,
        "DEBUG" => DEBUG,
        "INFO" => INFO,
        "WARN" | "WARNING" => WARNING,
        "ERROR" => ERROR,
        "FATAL" | "CRITICAL" => CRITICAL,
        number => number.parse().unwrap_or(INFO),
    }
}

/// The number of an event's level.
pub(super) fn of(level: Level) -> u32 {
    match level {
        Level::ERROR => ERROR,
        Level::WARN => WARNING,
        Level::INFO => INFO,
        Level::DEBUG => DEBUG,
        Level::TRACE => 5,
    }
}

/// The current minimum log levels.
#[derive(Clone, Debug)]
pub(super) struct Levels {
    root: u32,
    /// Logger names with their levels, longest first.
    modules: Vec<(String, u32)>,
}

impl Levels {
    pub(super) fn new(config: &LogConfig) -> Self {
        let mut modules: Vec<(String, u32)> = config
            .loggers
            .iter()
            .map(|(key, level)| (names::of_key(key), number(level)))
            .collect();
        modules.sort_by_key(|(name, _)| std::cmp::Reverse(name.len()));
        Self {
            root: number(&config.level),
            modules,
        }
    }

    /// The lowest level that the logger `name` writes.
    pub(super) fn threshold(&self, name: &str) -> u32 {
        let within = |parent: &str| names::below(name, parent).is_some();
        if let Some((_, level)) = self.modules.iter().find(|(prefix, _)| within(prefix)) {
            return *level;
        }
        // Libraries log every frame at DEBUG, which would bury our own lines.
        if OWN.iter().any(|own| within(own)) {
            self.root
        } else {
            self.root.max(INFO)
        }
    }

    fn is_enabled(&self, metadata: &Metadata<'_>) -> bool {
        if metadata.is_span() {
            return metadata.name() == "job";
        }
        // Treat every error as CRITICAL here, because this filter cannot see the event's field
        // `critical`. The writer thread filters again by the real level.
        let most = match *metadata.level() {
            Level::ERROR => CRITICAL,
            level => of(level),
        };
        metadata.is_event() && most >= self.threshold(&names::of_module(metadata.target()))
    }
}

impl<S> Filter<S> for Levels {
    fn enabled(&self, metadata: &Metadata<'_>, _context: &Context<'_, S>) -> bool {
        self.is_enabled(metadata)
    }

    fn callsite_enabled(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.is_enabled(metadata) {
            Interest::always()
        } else {
            Interest::never()
        }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        let lowest = self
            .modules
            .iter()
            .map(|(_, level)| *level)
            .chain([self.root])
            .min();
        Some(match lowest.unwrap_or(INFO) {
            0..DEBUG => LevelFilter::TRACE,
            DEBUG..INFO => LevelFilter::DEBUG,
            // Always enable INFO: job spans have that level, and warnings and errors need their fields.
            _ => LevelFilter::INFO,
        })
    }
}
