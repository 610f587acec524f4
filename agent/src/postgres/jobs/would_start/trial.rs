//! Tries the settings of the next start while the server still runs.
//!
//! From version 15 on, `postgres -C shared_memory_size` does the first half of a start: it checks the settings against each
//! other, loads the libraries and computes the size of the shared memory, without allocating it. It locks its data
//! directory, so it gets a temporary one. Only failures that a real start would also have count; the temporary directory can
//! cause others.

use super::libraries;

use crate::postgres::conf::settings::{self, Settings};
use crate::postgres::conf::{self, ConfState, escape};
use crate::postgres::context::{PgContext, Printed, SHORT_PROGRAM_LIMIT};
use crate::postgres::jobs::target_dir;
use garden_client::disk;
use garden_config::PostgresConfig;
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Parts of PostgreSQL's messages that do not depend on the content of the data directory.
const CERTAIN: [&str; 13] = [
    "private key",
    "certificate file",
    "revocation list",
    "cipher list",
    "SSL protocol version",
    "could not access file",
    "could not load library",
    "incompatible library",
    "must be less than",
    "requires wal_level",
    "requires \"wal_level\"",
    "WAL archival cannot be enabled",
    "database files are incompatible",
];

/// The files that TLS needs. Their paths are often relative to the real data directory.
const TLS_FILES: [&str; 6] = [
    "ssl_cert_file",
    "ssl_key_file",
    "ssl_ca_file",
    "ssl_crl_file",
    "ssl_crl_dir",
    "ssl_dh_params_file",
];

/// Errors must go to standard error in a known format.
const OVERRIDES: [&str; 6] = [
    "config_file=/proc/self/fd/0",
    "log_destination=stderr",
    "log_line_prefix=",
    "log_min_messages=warning",
    "log_error_verbosity=default",
    "lc_messages=C",
];

/// Why PostgreSQL would not start with the settings for `state`. `None` if it would, or if that cannot be determined.
pub(super) async fn obstacle(ctx: &PgContext, state: &ConfState) -> Option<String> {
    let settings = conf::wanted_settings(ctx, state).await.ok()?;
    let data_dir = ctx.data_dir();
    let dir = disk::on_disk(move || Temporary::like(&data_dir)).await?;
    let mut trial = Trial {
        ctx,
        dir: dir.ok()?,
        settings,
        tls: Vec::new(),
    };
    if let Some(why) = super::data::conflict(ctx, &trial.settings).await {
        return Some(why);
    }
    trial.tls = trial
        .tls_options()
        .await
        .unwrap_or_else(|| vec![String::from("ssl=off")]);
    let needed_kb = if ctx.major_version().await.ok()? >= 15 {
        let printed = trial.run("shared_memory_size").await?;
        if !printed.status.success() {
            return certain_failure(&printed.stderr);
        }
        number(&printed.stdout)?.saturating_mul(1024)
    } else {
        let list = trial.value("shared_preload_libraries").await?;
        if let Some(name) = libraries::missing(ctx, &list).await.ok()?.first() {
            return Some(format!("the library \"{name}\" is not installed"));
        }
        number(&trial.value("shared_buffers").await?)?.saturating_mul(8)
    };
    let memory = Memory::read()?;
    memory.refuses(
        needed_kb,
        trial.value("huge_pages").await.as_deref() == Some("on"),
    )
}

fn number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

fn certain_failure(stderr: &str) -> Option<String> {
    let lines = stderr.lines().filter_map(|line| {
        let text = line.strip_prefix("FATAL:");
        text.or_else(|| line.strip_prefix("postgres:"))
    });
    let mut certain = lines.filter(|text| CERTAIN.iter().any(|part| text.contains(part)));
    certain.next().map(|text| text.trim().to_owned())
}

struct Trial<'c> {
    ctx: &'c PgContext,
    dir: Temporary,
    settings: Settings,
    tls: Vec<String>,
}

impl Trial<'_> {
    async fn run(&self, parameter: &str) -> Option<Printed> {
        let dir = self.dir.0.to_str()?;
        let mut options = vec![format!("data_directory={dir}")];
        options.extend_from_slice(&self.tls);
        let enforced = settings::enforced(&self.settings).into_iter();
        options.extend(enforced.map(|(name, value)| format!("{name}={value}")));
        let mut args = vec!["-C", parameter, "-D", dir];
        for option in options.iter().map(String::as_str).chain(OVERRIDES) {
            args.extend(["-c", option]);
        }
        // Use an anonymous in-memory file, because values may be secrets.
        let mut file = File::from(memfd_create("settings", MFdFlags::MFD_CLOEXEC).ok()?);
        let text = configuration(&self.ctx.config().postgresql, &self.settings);
        file.write_all(text.as_bytes()).ok()?;
        let limit = SHORT_PROGRAM_LIMIT;
        let run = self
            .ctx
            .run_with_input("postgres", &args, file.into(), limit);
        run.await.ok()
    }

    async fn value(&self, parameter: &str) -> Option<String> {
        let printed = self.run(parameter).await?;
        let value = printed.stdout.trim().to_owned();
        printed.status.success().then_some(value)
    }

    /// The absolute paths of the TLS files. `None` without TLS, or with a passphrase command, which may ask a person.
    /// Also `None` if the start will first repair the mode of the key.
    async fn tls_options(&self) -> Option<Vec<String>> {
        let dir = self.ctx.data_dir();
        disk::on_disk(move || (!target_dir::needs_repair(&dir)).then_some(())).await??;
        self.value("ssl").await.filter(|value| value == "on")?;
        self.value("ssl_passphrase_command")
            .await
            .filter(String::is_empty)?;
        let mut options = Vec::new();
        for name in TLS_FILES {
            let path = self.value(name).await?;
            if !path.is_empty() {
                options.push(format!(
                    "{name}={}",
                    self.ctx.data_dir().join(path).display()
                ));
            }
        }
        Some(options)
    }
}

/// Combines the configuration in the order of a real start: the operator's file, the agent's settings,
/// `postgresql.auto.conf`.
fn configuration(pg: &PostgresConfig, settings: &Settings) -> String {
    let include = |file: PathBuf| {
        let file = escape(&file.to_string_lossy());
        format!("include_if_exists '{file}'\n")
    };
    let base = PathBuf::from(format!("{}.base.conf", pg.config_base_name));
    let mut text = include(pg.config_dir.join(pg.custom_conf.as_ref().unwrap_or(&base)));
    for (name, value) in settings {
        text.push_str(&format!("{name} = '{}'\n", escape(value)));
    }
    text + &include(pg.data_dir.join("postgresql.auto.conf"))
}

/// A directory that PostgreSQL accepts as a data directory until it needs data. It is removed when dropped.
struct Temporary(PathBuf);

impl Temporary {
    fn like(data_dir: &Path) -> io::Result<Self> {
        let name = format!("garden-trial-{:016x}", fastrand::u64(..));
        let path = std::env::temp_dir().join(name);
        DirBuilder::new().mode(0o700).create(&path)?;
        let dir = Self(path);
        fs::create_dir(dir.0.join("global"))?;
        for file in ["PG_VERSION", "global/pg_control"] {
            fs::copy(data_dir.join(file), dir.0.join(file))?;
        }
        Ok(dir)
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // A few kilobytes that stay behind do no harm.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The largest shared memory that the kernel grants, in kB, even if nothing else runs. `None` is no fixed limit.
#[derive(Debug)]
struct Memory {
    ordinary_kb: Option<u64>,
    huge_kb: Option<u64>,
}

impl Memory {
    fn read() -> Option<Self> {
        let setting =
            |name: &str| number(&fs::read_to_string(format!("/proc/sys/vm/{name}")).ok()?);
        let meminfo = fs::read_to_string("/proc/meminfo").ok()?;
        let overcommit = setting("overcommit_memory")?;
        let surplus = setting("nr_overcommit_hugepages");
        Some(Self::parse(&meminfo, overcommit, surplus))
    }

    /// With `vm.overcommit_memory = 1` the kernel grants any size, and with 2 no more than `CommitLimit`.
    fn parse(meminfo: &str, overcommit: u64, surplus_huge_pages: Option<u64>) -> Self {
        let field = |name: &str| {
            let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
            number(line.split_whitespace().next()?)
        };
        let both = field("MemTotal:").zip(field("SwapTotal:"));
        let total = both.map(|(memory, swap)| memory.saturating_add(swap));

        Self {
            ordinary_kb: match overcommit {
                0 => total,
                // The pool of huge pages is outside that limit, and `huge_pages = try` uses it.
                2 => field("CommitLimit:").max(field("Hugetlb:")),
                _ => None,
            },
            huge_kb: field("Hugetlb:").filter(|_| surplus_huge_pages == Some(0)),
        }
    }

    fn refuses(&self, needed_kb: u64, huge_pages: bool) -> Option<String> {
        let (limit, what) = match huge_pages {
            true => (self.huge_kb?, "huge pages (huge_pages is on)"),
            false => (self.ordinary_kb?, "memory and swap that the kernel grants"),
        };
        (needed_kb > limit).then(|| {
            format!(
                "PostgreSQL needs {} MB of shared memory, mostly for shared_buffers, but this machine has {} MB of {what}",
                needed_kb / 1024,
                limit / 1024
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines are those of PostgreSQL 15.
    #[test]
    fn only_failures_that_a_real_start_would_have_count() {
        let library = "could not access file \"pgaudit\": No such file or directory";
        let skipped = "LOG:  skipping missing configuration file \"/x\"";
        let found = certain_failure(&format!("{skipped}\nFATAL:  {library}\n"));
        assert_eq!(found.as_deref(), Some(library));
        let few =
            "postgres: superuser_reserved_connections (3) must be less than max_connections (2)";
        assert!(certain_failure(few).is_some());
        let own = "FATAL:  could not open directory \"pg_notify\": No such file or directory";
        assert_eq!(certain_failure(own), None);
    }

    #[test]
    fn shared_memory_is_refused_only_if_the_kernel_can_never_grant_it() {
        let meminfo =
            "MemTotal: 8192 kB\nSwapTotal: 2048 kB\nCommitLimit: 6144 kB\nHugetlb: 2048 kB\n";
        for (overcommit, surplus, needed, huge, refused) in [
            (0, 0, 10_240, false, false),
            (0, 0, 10_241, false, true),
            (1, 0, 99_999, false, false),
            (2, 0, 6144, false, false),
            (2, 0, 6145, false, true),
            (0, 0, 2048, true, false),
            (0, 0, 2049, true, true),
            (0, 9, 2049, true, false),
        ] {
            let memory = Memory::parse(meminfo, overcommit, Some(surplus));
            let found = memory.refuses(needed, huge);
            assert_eq!(found.is_some(), refused, "{memory:?}, {needed} kB");
        }
    }
}
