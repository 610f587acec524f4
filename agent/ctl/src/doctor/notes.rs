//! The collector of the checks' findings.

use super::{Finding, Level};

/// Collects findings.
#[derive(Default)]
pub struct Notes(pub(super) Vec<Finding>);

impl Notes {
    /// Adds a finding.
    pub fn add(&mut self, check: &'static str, level: Level, text: impl Into<String>) {
        let text = text.into();
        self.0.push(Finding { check, level, text });
    }

    /// Adds a warning.
    pub fn warn(&mut self, check: &'static str, text: impl Into<String>) {
        self.add(check, Level::Warn, text);
    }

    /// Adds a failure, which needs immediate attention.
    pub fn fail(&mut self, check: &'static str, text: impl Into<String>) {
        self.add(check, Level::Fail, text);
    }

    /// Adds an OK finding, unless this check has already reported a finding.
    pub fn else_ok(&mut self, check: &'static str, text: impl Into<String>) {
        if self.0.iter().all(|finding| finding.check != check) {
            self.add(check, Level::Ok, text);
        }
    }

    #[cfg(test)]
    pub fn levels(&self) -> Vec<Level> {
        self.0.iter().map(|finding| finding.level).collect()
    }
}
