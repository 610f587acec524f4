//! Reads the clocks of `proto::time`. All lease deadlines are based on these clocks only.

use nix::time::{ClockId, clock_gettime};
use proto::time::{MonoTime, WallTime};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The current `CLOCK_BOOTTIME`, which includes suspend: a suspended machine must see that its lease has expired.
pub fn now() -> MonoTime {
    // CLOCK_BOOTTIME exists since Linux 2.6.39; a kernel without it cannot run this program.
    let spec = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("the kernel has CLOCK_BOOTTIME");
    MonoTime::default() + Duration::from(spec)
}

/// The id of the current boot, to which values of the boot clock belong; `None` if the kernel does not report it.
pub fn boot() -> Option<u64> {
    static BOOT: std::sync::LazyLock<Option<u64>> = std::sync::LazyLock::new(|| {
        let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let digits: String = id
            .chars()
            .filter(char::is_ascii_hexdigit)
            .take(16)
            .collect();
        u64::from_str_radix(&digits, 16).ok()
    });
    *BOOT
}

/// The current `CLOCK_MONOTONIC_RAW`, which NTP does not slew and which excludes suspend. Only differences are
/// meaningful.
pub fn raw() -> MonoTime {
    // CLOCK_MONOTONIC_RAW exists since Linux 2.6.28.
    let spec =
        clock_gettime(ClockId::CLOCK_MONOTONIC_RAW).expect("the kernel has CLOCK_MONOTONIC_RAW");
    MonoTime::default() + Duration::from(spec)
}

/// The wall-clock time, for schedules and display.
pub fn wall() -> WallTime {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    WallTime(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}
