//! The addresses of the members, remembered for the time when etcd does not answer: one file in the user's cache
//! directory, written whenever a cluster that was read has other members than before.

use proto::ids::MemberName;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Members and the URLs of their agents.
pub type Contacts = BTreeMap<MemberName, String>;

/// The file; `None` where there is no home.
pub fn file() -> Option<PathBuf> {
    let named = std::env::var_os("XDG_CACHE_HOME").filter(|path| !path.is_empty());
    let base = named.map(PathBuf::from);
    let base = base.or_else(|| Some(std::env::home_dir()?.join(".cache")))?;
    Some(base.join("gardenctl").join("members.json"))
}

/// The members of a cluster as they were seen last.
pub fn recall(file: &Path, cluster: &str) -> Contacts {
    let all = read(file);
    let members = all.get(cluster).and_then(Value::as_object);
    let url = |(name, url): (&String, &Value)| {
        let url = url.as_str()?.to_owned();
        Some((MemberName::new(name.clone()), url))
    };
    members.into_iter().flatten().filter_map(url).collect()
}

/// Keeps the members of a cluster. Nothing depends on it, so a file that cannot be written is left alone.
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
    // Whoever reads at the same moment sees the old file or the new one.
    let new = file.with_extension(format!("{}.new", std::process::id()));
    let written = std::fs::write(&new, Value::Object(all).to_string());
    if written.and_then(|()| std::fs::rename(&new, file)).is_err() {
        let _ = std::fs::remove_file(&new);
    }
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
    fn each_cluster_has_its_members_and_a_broken_file_has_none() {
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
