//! Fuzz targets for the output and files of PostgreSQL and of the kernel, and for what the agent sends to PostgreSQL.

use super::text;
use crate::fuzz::engine::Seen;
use garden_agent::fuzz_entry;
use garden_agent::postgres::conf::guc::{self, Setting};
use garden_agent::postgres::pgdata::{self, controldata as control};
use garden_config::RECOVERY;
use proto::wal::Lsn;
use std::path::Path;

pub fn controldata(input: &[u8]) -> Seen {
    let text = text(input);
    match control::parse(&text) {
        Ok(read) => {
            assert!(read.settings.len() <= 5);
            let id = read.data.system_id.to_string();
            assert!(text.contains(&id), "{id}");
            for length in [0, 114, 1 << 20, u64::MAX] {
                let end = fuzz_entry::end_of_record(
                    read.data.checkpoint,
                    length,
                    read.wal_page,
                    read.wal_segment,
                );
                assert!(end.is_none_or(|end| end >= read.data.checkpoint));
            }
            Seen::Accepted
        }
        Err(error) => {
            assert!(error.to_string().len() < 200);
            Seen::Refused
        }
    }
}

pub fn waldump(input: &[u8]) -> Seen {
    let text = text(input);
    let Some(length) = fuzz_entry::record_length(&text) else {
        return Seen::Refused;
    };
    assert!(text.contains(&length.to_string()), "{length}");
    let (page, segment) = (8192, 16 << 20);
    for start in [40, page - 8, segment - 8, u64::MAX - 7] {
        if let Some(end) = fuzz_entry::end_of_record(Lsn(start), length, page, segment) {
            assert!(
                end.0 % 8 == 0 && end.0 - start >= length,
                "{length} bytes from {start} to {}",
                end.0
            );
            assert!(end.0 - start <= length + 8 + 40 * (2 + length / (page - 40)));
        }
    }
    Seen::Accepted
}

/// Fuzzes `postmaster.pid`. The input counts as accepted if it parses, whether or not that postmaster is running.
pub fn postmaster_pid(input: &[u8]) -> Seen {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("fuzz/postmaster_pid");
    std::fs::write(dir.join("postmaster.pid"), input).expect("written");
    let read = pgdata::read_postmaster_pid(&dir).expect("a short file");
    assert_eq!(read, fuzz_entry::postmaster_pid(&text(input)));
    let running = pgdata::running_postmaster(&dir);
    let Some(read) = read else {
        assert_eq!(running, None);
        return Seen::Refused;
    };
    assert!(read.pid > 0);
    assert!(running.is_none_or(|pid| pid == read.pid && !read.single_user));
    Seen::Accepted
}

/// `/proc/PID/stat`, in which a process chooses its own name.
pub fn proc_stat(input: &[u8]) -> Seen {
    fuzz_entry::process(input).map_or(Seen::Refused, |_| Seen::Accepted)
}

pub fn complaint(input: &[u8]) -> Seen {
    let text = text(input);
    let found = text.lines().find_map(fuzz_entry::complaint);
    assert!(
        found
            .as_ref()
            .is_none_or(|shown| shown.len() <= 6 * text.len() + 200)
    );
    Seen::from(found.is_some())
}

/// Cleaning `postgresql.auto.conf` must remove all recovery settings and nothing else.
pub fn auto_conf(input: &[u8]) -> Seen {
    let text = text(input);
    let cleaned = fuzz_entry::without_recovery_settings(&text);
    assert_eq!(fuzz_entry::without_recovery_settings(&cleaned), cleaned);
    let mut kept = cleaned.split_inclusive('\n').peekable();
    for line in text.split_inclusive('\n') {
        if kept.next_if_eq(&line).is_none() {
            let name = line.trim_start().to_ascii_lowercase();
            assert!(
                RECOVERY.iter().any(|setting| name.starts_with(setting)),
                "{line:?} is gone"
            );
        }
    }
    assert_eq!(kept.next(), None);
    let sets = |line: &str, name: &str| {
        line.strip_prefix(name)
            .is_some_and(|rest| rest.trim_start().starts_with('='))
    };
    let left = cleaned
        .lines()
        .find(|line| RECOVERY.iter().any(|name| sets(line.trim_start(), name)));
    assert_eq!(left, None);
    Seen::Accepted
}

/// A setting becomes one line in `postgresql.conf`, and PostgreSQL reads the same value from it, except for bytes that
/// the file cannot contain.
pub fn conf_value(input: &[u8]) -> Seen {
    let text = text(input);
    let escaped = fuzz_entry::escaped(&text);
    assert!(!escaped.contains(['\n', '\r', '\0']));
    let mut read = String::new();
    let mut chars = escaped.chars();
    while let Some(c) = chars.next() {
        match (c, c == '\\' || c == '\'') {
            (_, false) => read.push(c),
            ('\'', true) => {
                assert_eq!(
                    chars.next(),
                    Some('\''),
                    "a quote ends the value: {escaped:?}"
                );
                read.push('\'');
            }
            (_, true) => read.push(match chars.next() {
                Some('n') => '\n',
                Some('r') => '\r',
                other => other.expect("something behind the backslash"),
            }),
        }
    }
    assert_eq!(read, text.replace('\0', ""));
    Seen::Accepted
}

/// Fuzzes a member's `conn_url`. The first input line is also parsed as a host list, with the ports from the second
/// line.
pub fn conn_url(input: &[u8]) -> Seen {
    let text = text(input);
    let (url, ports) = text.split_once('\n').unwrap_or((&text, ""));
    for list in [
        fuzz_entry::addresses(url),
        fuzz_entry::addresses_of_list(url, ports),
    ]
    .into_iter()
    .flatten()
    {
        assert!(!list.is_empty() && list.len() <= 1 + url.len());
    }
    if let Some(list) = fuzz_entry::addresses_of_list(url, ports) {
        assert!(list.iter().all(|(host, _)| !host.contains(',')));
    }
    Seen::from(fuzz_entry::addresses(url).is_some())
}

/// Fuzzes a parameter value (first input line) and its unit (second line). The displayed form must parse to the same
/// number.
pub fn setting(input: &[u8]) -> Seen {
    let text = text(input);
    let (value, unit) = text.split_once('\n').unwrap_or((&text, ""));
    let row = Setting {
        setting: value.to_owned(),
        unit: Some(unit.to_owned()).filter(|unit| !unit.is_empty()),
        vartype: String::from("integer"),
    };
    let number = guc::parse_int(value, row.unit.as_deref());
    let shown = guc::human(value, &row);
    if let Some(number) = number.filter(|number| number.unsigned_abs() < 1 << 40 && unit.len() <= 6)
    {
        assert_eq!(
            guc::parse_int(&shown, row.unit.as_deref()),
            Some(number),
            "{value:?} is shown as {shown}"
        );
    }
    let _ = guc::parse_bool(value);
    let _ = fuzz_entry::major_version(&text);
    Seen::from(number.is_some())
}

pub fn startup_packet(input: &[u8]) -> Seen {
    let Some(changed) = fuzz_entry::startup_packet(input) else {
        return Seen::Refused;
    };
    let length = u32::from_be_bytes(changed[..4].try_into().expect("four bytes"));
    assert_eq!(length as usize, changed.len());
    let added = b"replication\0true\0";
    assert_eq!(changed.len(), input.len() + added.len());
    let end = changed.len() - 1;
    assert!(
        changed[..end].ends_with(added)
            && changed[4..end - added.len()] == input[4..input.len() - 1]
    );
    Seen::Accepted
}

/// Fuzzes the decoding of mount points: only octal escapes, such as `\040` for a space (proc(5)), may change.
pub fn mount_point(input: &[u8]) -> Seen {
    let plain = fuzz_entry::mount_point(input);
    let escape = |at: usize| {
        let digits = input.get(at + 1..at + 4).unwrap_or_default();
        input[at] == b'\\'
            && digits.len() == 3
            && digits.iter().all(|digit| (b'0'..=b'7').contains(digit))
    };
    let escapes = (0..input.len()).filter(|at| escape(*at)).count();
    assert!(plain.len() + 3 * escapes >= input.len(), "{plain:?}");
    assert!(escapes > 0 || plain == input);
    Seen::Accepted
}
