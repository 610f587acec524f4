//! Finds programs, so that the checks and the agent agree on what can be run.

use std::ffi::OsStr;
use std::path::PathBuf;

/// What a shell searches if `PATH` is not set.
const DEFAULT_PATH: &str = "/usr/bin:/bin";

/// The absolute path of a file that this user may run. A name without a slash is searched in `PATH`.
pub fn find(program: impl AsRef<OsStr>) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into());
    find_in(program.as_ref(), &path)
}

fn find_in(program: &OsStr, path: &OsStr) -> Option<PathBuf> {
    // What a relative entry finds depends on the working directory, which differs between our processes.
    let dirs = std::env::split_paths(path).filter(|dir| dir.is_absolute());
    let path = std::env::join_paths(dirs).ok();
    let here = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/"));
    which::which_in(program, path.filter(|path| !path.is_empty()), here).ok()
}

#[cfg(test)]
mod tests {
    use super::find_in;
    use std::ffi::OsStr;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn only_an_executable_file_in_an_absolute_directory_is_found() {
        let scratch = tempfile::tempdir().expect("a directory");
        let dir = |name: &str| scratch.path().join(name);
        fs::create_dir_all(dir("folder/tool")).expect("a directory");
        for (name, mode) in [("text", 0o644), ("bin", 0o755)] {
            fs::create_dir(dir(name)).expect("a directory");
            let file = dir(name).join("tool");
            fs::write(&file, "").expect("a file");
            fs::set_permissions(&file, Permissions::from_mode(mode)).expect("its mode");
        }
        let path = std::env::join_paths(["missing", "folder", "text", "bin"].map(dir));
        let (path, tool) = (path.expect("a PATH"), dir("bin/tool"));
        let find = |name: &str, path: &OsStr| find_in(OsStr::new(name), path);
        assert_eq!(find("tool", &path), Some(tool.clone()));
        assert_eq!(find("other", &path), None);
        assert_eq!(find_in(tool.as_os_str(), OsStr::new("")), Some(tool));

        let depth = std::env::current_dir().expect("a directory").iter().count();
        let relative = format!("{}{}", "../".repeat(depth), dir("bin").display());
        assert!(std::path::Path::new(&relative).join("tool").exists());
        assert_eq!(find("tool", OsStr::new(&relative)), None);
    }
}
