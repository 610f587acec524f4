//! The form in which a standby's `restore_command` passes the owner's command to `garden-agent fetch-wal`.
//!
//! The setting names neither the agent nor a path, and runs the command itself unless [`FILE`] has done so. Backups
//! omit that file, and it does nothing in a copy of the directory, or without a program that knows `fetch-wal`.

use std::path::Path;

/// The script in the data directory. Its name is like that of [`super::STANDBY_FILE`] for the same reason.
pub(super) const FILE: &str = "pgsql_tmp.fetch-wal.sh";

const BEFORE: &str = "file=%f command=";

fn after() -> String {
    format!("; test -r {FILE} && . ./{FILE}; eval \"$command\"")
}

/// `text` as one word of a shell command.
pub(crate) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// The setting for the owner's command.
pub(super) fn setting(command: &str) -> String {
    format!("{BEFORE}{}{}", quoted(command), after())
}

/// The owner's command in a `restore_command` that was read from a server.
pub(crate) fn owners(setting: &str) -> String {
    let word = setting
        .strip_prefix(BEFORE)
        .and_then(|rest| rest.strip_suffix(&after()));
    let inner = word.and_then(|word| word.strip_prefix('\'')?.strip_suffix('\''));
    inner.map_or_else(|| setting.to_owned(), |text| text.replace(r"'\''", "'"))
}

/// The content of [`FILE`]. An older program rejects the arguments with status 2, which the wrapper never passes on.
pub(super) fn script(data_dir: &Path, program: &Path, socket: &str) -> String {
    let [dir, program] = [data_dir, program].map(|path| quoted(&path.to_string_lossy()));
    format!(
        "# Written by garden-agent, which limits restore_command so that the archive cannot delay a failover.\n\
         if [ . -ef {dir} ] && [ -x {program} ]; then\n    \
             {program} fetch-wal --agent {socket} -- \"$file\" \"$command\"\n    \
             status=$?\n    \
             [ $status = 2 ] || exit $status\n\
         fi\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMAND: &str = r#"printf '%s' "it's" 'a\b' # comment"#;

    #[test]
    fn the_owners_command_is_read_back() {
        assert_eq!(owners(&setting(COMMAND)), COMMAND);
        assert_eq!(owners(COMMAND), COMMAND);
    }

    #[test]
    fn the_command_runs_by_itself_in_a_copy_and_without_a_current_agent() {
        let temp = tempfile::tempdir().expect("a directory");
        let dir = temp.path();
        let printed = || {
            let mut shell = std::process::Command::new("/bin/sh");
            let output = shell.args(["-c", &setting(COMMAND)]).current_dir(dir);
            String::from_utf8(output.output().expect("runs").stdout).expect("text")
        };
        let with = |data_dir: &Path, program: &str| {
            let text = script(data_dir, Path::new(program), "s");
            std::fs::write(dir.join(FILE), text).expect("written");
            printed()
        };
        let plain = r"it'sa\b";
        assert_eq!(printed(), plain, "a restored backup");
        assert_eq!(with(Path::new("/"), "/bin/echo"), plain, "a copy");
        assert_eq!(with(dir, "/nowhere"), plain, "no program");
        // `sort` rejects the arguments with the same status as an older agent.
        assert_eq!(with(dir, "/usr/bin/sort"), plain, "an older program");
        assert!(with(dir, "/bin/echo").starts_with("fetch-wal --agent s -- %f printf"));
    }
}
