//! A cache of the members' addresses, for use while etcd is unavailable. It is one file in the user's cache directory,
//! and is rewritten when the members of a cluster change.

use garden_client::durable::{self, Access};
use proto::ids::MemberName;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Members and the URLs of their agents.
pub type Contacts = BTreeMap<MemberName, String>;

/// The path of the cache file; `None` if the user has no home directory.
pub fn file() -> Option<PathBuf> {
    let named = std::env::var_os("XDG_CACHE_HOME").filter(|path| !path.is_empty());
    let base = named.map(PathBuf::from);
    let base = base.or_else(|| Some(std::env::home_dir()?.join(".cache")))?;
    Some(base.join("gardenctl").join("members.json"))
}

/// The cached members of a cluster.
pub fn recall(file: &Path, cluster: &str) -> Contacts {
    let all = read(file);
    let members = all.get(cluster).and_then(Value::as_object);
    let url = |(name, url): (&String, &Value)| {
        let url = url.as_str()?.to_owned();
        Some((MemberName::new(name.clone()), url))
    };
    members.into_iter().flatten().filter_map(url).collect()
}

/// Stores the members of a cluster. The cache is optional, so write errors are ignored.
pub fn keep(file: &Path, cluster: &str, members: &Contacts) {
    if members.is_empty() || recall(file, cluster) == *members {
        return;
    }
    let mut all = read(file);
    all.insert(cluster.to_owned(), json!(members));
    let Some(directory) = file.parent() else {
        return;
    };
    let _ = std::fs::create_dir_all(directory);
    // Several commands may write at once.
    let new = file.with_extension(format!("{}.new", std::process::id()));
    let text = Value::Object(all).to_string();
    let _ = durable::write(file, &new, text.as_bytes(), Access::mode(0o600));
}

fn read(file: &Path) -> Map<String, Value> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    match serde_json::from_str(&text) {
        Ok(Value::Object(all)) => all,
        Ok(_) | Err(_) => Map::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_cached_per_cluster_and_a_corrupt_cache_is_empty() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("a").join("members.json");
        let members = |url: &str| Contacts::from([("a".into(), url.to_owned())]);
        assert_eq!(recall(&file, "service/x"), Contacts::new());
        keep(&file, "service/x", &members("http://a:1/patroni"));
        keep(&file, "service/y", &members("http://b:1/patroni"));
        keep(&file, "service/x", &Contacts::new());
        assert_eq!(recall(&file, "service/x"), members("http://a:1/patroni"));
        assert_eq!(recall(&file, "service/y"), members("http://b:1/patroni"));
        std::fs::write(&file, "nonsense").expect("written");
        assert_eq!(recall(&file, "service/x"), Contacts::new());
    }
}
