//! `patroni.dynamic.json`: a copy of the dynamic configuration in PGDATA, used when etcd is unavailable or has lost its
//! data. The agent reads it once at startup.

use serde_json::{Map, Value};
use std::fs;
use std::path::Path;

/// The file's name.
pub const FILE: &str = "patroni.dynamic.json";

/// The maximum size of the cache file in bytes; larger than any value that etcd accepts (1.5 MB).
const SIZE_LIMIT: u64 = 4 << 20;

/// Reads the cached configuration; `None` if there is no regular file. The error for an invalid file is a log message,
/// and the agent continues without the cache.
pub fn read(data_dir: &Path) -> Result<Option<Map<String, Value>>, String> {
    let path = data_dir.join(FILE);
    let Ok(found) = fs::symlink_metadata(&path) else {
        return Ok(None);
    };
    if !found.is_file() {
        return Ok(None);
    }
    let broken = |why: String| format!("{} is not used: {why}", path.display());
    if found.len() > SIZE_LIMIT {
        return Err(broken(format!(
            "the file is too large ({} bytes)",
            found.len()
        )));
    }
    let text = fs::read_to_string(&path).map_err(|error| broken(error.to_string()))?;
    match serde_json::from_str(&text) {
        Ok(Value::Object(document)) => Ok(Some(document)),
        Ok(_) => Err(broken(String::from("expected a JSON object"))),
        Err(error) => Err(broken(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_cache_is_reported_and_a_missing_cache_is_not() {
        let temporary = tempfile::tempdir().expect("directory");
        let dir = temporary.path();
        assert_eq!(read(dir), Ok(None));
        fs::write(dir.join(FILE), "{\"ttl\": 20}").expect("written");
        assert!(read(dir).is_ok_and(|doc| doc.is_some_and(|d| d.contains_key("ttl"))));
        fs::write(dir.join(FILE), "[1]").expect("written");
        assert!(read(dir).is_err_and(|why| why.contains("expected a JSON object")));
    }
}
