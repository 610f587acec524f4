//! Records which file or variable set each key, so that messages can name it.

use crate::{env, value};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Where the configuration is read from. This is chosen once, at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// One YAML file, read again on each reload.
    File(PathBuf),
    /// All `*.yml` and `*.yaml` of a directory, in the order of their names.
    Directory(PathBuf),
    /// The text of `PATRONI_CONFIGURATION`; the other `PATRONI_*` variables are ignored.
    Text,
    /// The `PATRONI_*` variables alone.
    Environment,
}

impl Source {
    /// The name of the source in messages.
    pub fn name(&self) -> String {
        match self {
            Self::File(path) | Self::Directory(path) => path.display().to_string(),
            Self::Text => String::from("PATRONI_CONFIGURATION"),
            Self::Environment => String::from("the PATRONI_* environment"),
        }
    }
}

/// Knows which file or variable a key came from. It holds no values, so no secret gets into a message.
#[derive(Clone, Debug)]
pub(super) struct Origins {
    /// For each dotted key, the name of the source that set it last.
    pub(super) keys: BTreeMap<String, String>,
    pub(super) variables: Vec<String>,
    pub(super) whole: String,
    pub(super) base: PathBuf,
}

impl Origins {
    /// A configured path, made absolute with the directory in which the program was started.
    pub(super) fn resolve(&self, text: &str) -> PathBuf {
        self.base.join(value::path(text)).components().collect()
    }

    /// The name of the file or variable that set a key. For an unset key, the name of the configuration source as a
    /// whole.
    pub(super) fn of(&self, dotted: &str) -> String {
        let Some(layer) = self.keys.get(dotted) else {
            return self.whole.clone();
        };
        if *layer == Source::Environment.name() {
            let path: Vec<&str> = dotted.split('.').collect();
            if let Some(name) = env::variable_of(&self.variables, &path) {
                return name;
            }
        }
        layer.clone()
    }
}
