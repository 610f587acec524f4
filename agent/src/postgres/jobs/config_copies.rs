//! Passes configuration files on to clones. A base backup contains only the data directory, so each member keeps copies
//! of the files there.

use crate::postgres::pgdata;
use crate::postgres::pgdata::conf_line::value_of;
use garden_client::disk;
use std::io;
use std::path::Path;

/// The configuration files that are copied. The first two entries are suffixes of `config_base_name`.
const CONFIG_FILES: [&str; 4] = ["", ".base", "pg_hba", "pg_ident"];

/// The name of a configuration file from its entry in [`CONFIG_FILES`].
fn config_file(entry: &str, base_name: &str) -> String {
    match entry {
        "" | ".base" => format!("{base_name}{entry}.conf"),
        other => format!("{other}.conf"),
    }
}

/// Copies the configuration files into the data directory, so that base backups contain them.
pub(super) fn save_config_copies(dir: &Path, conf_dir: &Path, base_name: &str) -> io::Result<()> {
    for entry in CONFIG_FILES {
        let name = config_file(entry, base_name);
        let copy = dir.join(format!("{name}.backup"));
        let Some(content) = disk::read_small(&conf_dir.join(&name))? else {
            continue;
        };
        if disk::read_small(&copy)?.as_ref() != Some(&content) {
            pgdata::write_durably(&copy, &content, pgdata::file_mode(dir))?;
        }
    }
    Ok(())
}

/// Restores missing configuration files from their copies. A `pg_ident.conf` without a copy is created empty.
pub(super) fn restore_config_copies(
    dir: &Path,
    conf_dir: &Path,
    base_name: &str,
) -> io::Result<()> {
    std::fs::create_dir_all(conf_dir)?;
    keep_own_file(dir, conf_dir, base_name)?;
    for entry in CONFIG_FILES {
        let name = config_file(entry, base_name);
        let path = conf_dir.join(&name);
        if path.exists() {
            continue;
        }
        if let Some(content) = disk::read_small(&dir.join(format!("{name}.backup")))? {
            pgdata::write_durably(&path, &content, pgdata::file_mode(dir))?;
        } else if entry == "pg_ident" {
            pgdata::write_durably(&path, b"", pgdata::file_mode(dir))?;
        }
    }
    fit_in(
        dir,
        conf_dir,
        &conf_dir.join(config_file(".base", base_name)),
    )
}

/// Renames a `postgresql.conf` that a package installed here to `postgresql.conf.old`, so that the cloned files are
/// used.
fn keep_own_file(dir: &Path, conf_dir: &Path, base_name: &str) -> io::Result<()> {
    let base = config_file(".base", base_name);
    let own = conf_dir.join(config_file("", base_name));
    let brought = dir.join(format!("{base}.backup")).exists();
    if dir == conf_dir || !brought || conf_dir.join(base).exists() || !own.exists() {
        return Ok(());
    }
    std::fs::rename(&own, own.with_extension("conf.old"))
}

/// Adapts the base configuration of another member to this member. Creates the directories that
/// `include_dir` names, without which PostgreSQL does not start. If the configuration is inside the
/// data directory, also removes `data_directory`, which names the source's path; elsewhere the
/// agent's file overrides that setting.
fn fit_in(dir: &Path, conf_dir: &Path, base: &Path) -> io::Result<()> {
    let Some(text) = disk::read_small(base)? else {
        return Ok(());
    };
    let text = String::from_utf8_lossy(&text).into_owned();
    for included in text
        .lines()
        .filter_map(|line| value_of("include_dir", line))
    {
        std::fs::create_dir_all(conf_dir.join(included))?;
    }
    let names_place = |line: &&str| value_of("data_directory", line).is_some();
    if dir != conf_dir || !text.lines().any(|line| names_place(&line)) {
        return Ok(());
    }
    let lines = text.split_inclusive('\n').filter(|line| !names_place(line));
    let text: String = lines.collect();
    pgdata::write_durably(base, text.as_bytes(), pgdata::file_mode(dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_files_have_the_names_that_patroni_gives_them() {
        let names: Vec<_> = CONFIG_FILES
            .iter()
            .map(|e| config_file(e, "postgresql"))
            .collect();
        assert_eq!(
            names,
            [
                "postgresql.conf",
                "postgresql.base.conf",
                "pg_hba.conf",
                "pg_ident.conf"
            ]
        );
    }

    #[test]
    fn a_setting_is_found_as_postgresql_reads_it() {
        for (line, value) in [
            ("data_directory = '/a b'  # c", Some("/a b")),
            (" Data_Directory='/a'", Some("/a")),
            ("data_directory /a # c", Some("/a")),
            ("#data_directory = '/a'", None),
            ("data_directory_mode = 0700", None),
            ("data", None),
        ] {
            assert_eq!(value_of("data_directory", line), value, "{line}");
        }
    }
}
