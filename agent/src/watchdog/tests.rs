use super::*;
use std::io::Read;
use std::path::Path;

const TTL: Duration = Duration::from_secs(21);
const LOOP: Duration = Duration::from_secs(10);

fn config(mode: WatchdogMode, device: &Path) -> WatchdogConfig {
    WatchdogConfig {
        mode,
        device: device.into(),
        driver: "testing".into(),
        safety_margin: 5,
    }
}

/// A FIFO and an open reading end.
fn fifo() -> (tempfile::TempDir, PathBuf, std::fs::File) {
    let scratch = tempfile::tempdir().expect("a directory");
    let path = scratch.path().join("watchdog");
    nix::unistd::mkfifo(&path, Mode::S_IRWXU).unwrap();
    let fd = open(&path, OFlag::O_RDONLY | OFlag::O_NONBLOCK, Mode::empty()).unwrap();
    (scratch, path, std::fs::File::from(fd))
}

fn read(file: &mut std::fs::File) -> String {
    let mut text = String::new();
    let mut buffer = [0u8; 256];
    while let Ok(n) = file.read(&mut buffer) {
        if n == 0 {
            break;
        }
        text.push_str(std::str::from_utf8(&buffer[..n]).unwrap());
    }
    text
}

#[test]
fn testing_driver_writes_timeout_pings_and_magic_close() {
    let (_scratch, path, mut reader) = fifo();
    let mut watchdog = Watchdog::new(config(WatchdogMode::Required, &path));
    assert!(watchdog.is_healthy(TTL, LOOP));
    watchdog.activate(TTL, LOOP).unwrap();
    assert_eq!(read(&mut reader), "Ctimeout=16\n1");
    watchdog.activate(TTL, LOOP).unwrap();
    assert_eq!(read(&mut reader), "", "activation is idempotent");
    watchdog.ping();
    watchdog.ping();
    assert_eq!(read(&mut reader), "11");
    watchdog.activate(Duration::from_secs(20), LOOP).unwrap();
    assert_eq!(read(&mut reader), "Ctimeout=15\n1", "a changed ttl is told");
    watchdog.disable();
    assert_eq!(read(&mut reader), "V");
    assert!(!watchdog.is_active());
    watchdog.ping();
    assert_eq!(read(&mut reader), "");
}

#[test]
fn only_required_refuses_when_there_is_no_device() {
    let nowhere = Path::new("/nowhere/watchdog");
    let mut watchdog = Watchdog::new(config(WatchdogMode::Required, nowhere));
    assert!(!watchdog.is_healthy(TTL, LOOP));
    assert!(matches!(
        watchdog.activate(TTL, LOOP),
        Err(WatchdogError::Open(..))
    ));
    for mode in [WatchdogMode::Automatic, WatchdogMode::Off] {
        let mut watchdog = Watchdog::new(config(mode, nowhere));
        assert!(watchdog.is_healthy(TTL, LOOP));
        assert!(watchdog.activate(TTL, LOOP).is_ok());
        assert!(!watchdog.is_active());
    }
}

#[test]
fn a_fifo_that_nobody_reads_does_not_block() {
    let (_scratch, path, reader) = fifo();
    drop(reader);
    let mut watchdog = Watchdog::new(config(WatchdogMode::Required, &path));
    assert!(matches!(
        watchdog.activate(TTL, LOOP),
        Err(WatchdogError::Open(..))
    ));
}

#[test]
fn a_timeout_below_loop_wait_is_refused() {
    let (_scratch, path, _reader) = fifo();
    let mut watchdog = Watchdog::new(config(WatchdogMode::Required, &path));
    let slow = Duration::from_secs(17);
    assert!(!watchdog.is_healthy(TTL, slow));
    assert!(matches!(
        watchdog.activate(TTL, slow),
        Err(WatchdogError::TooTight { .. })
    ));
    let half = WatchdogConfig {
        safety_margin: -1,
        ..config(WatchdogMode::Required, &path)
    };
    assert_eq!(
        Timing::new(&half, TTL, LOOP).timeout,
        Duration::from_secs(10)
    );
}

#[test]
fn mode_off_closes_the_device_at_once() {
    let (_scratch, path, mut reader) = fifo();
    let mut watchdog = Watchdog::new(config(WatchdogMode::Automatic, &path));
    watchdog.activate(TTL, LOOP).unwrap();
    read(&mut reader);
    watchdog.reconfigure(config(WatchdogMode::Off, &path));
    assert_eq!(read(&mut reader), "V");
}

/// The permissions allow the device, but it cannot be opened, as when systemd holds it.
#[test]
fn a_failed_activation_makes_the_member_ineligible_until_the_next_attempt() {
    let (_scratch, path, reader) = fifo();
    drop(reader);
    let settings = config(WatchdogMode::Required, &path);
    let mut watchdog = Watchdog::new(settings.clone());
    let pause_ends = |watchdog: &mut Watchdog| {
        let failure = watchdog.failure.as_mut().unwrap();
        failure.retry_at = Instant::now();
        failure.pause
    };
    assert!(watchdog.activate(TTL, LOOP).is_err());
    assert!(!watchdog.is_healthy(TTL, LOOP));
    assert!(watchdog.activate(TTL, LOOP).is_ok(), "reported once");
    watchdog.disable();
    assert!(!watchdog.is_healthy(TTL, LOOP));

    let first = pause_ends(&mut watchdog);
    assert!(watchdog.is_healthy(TTL, LOOP));
    assert!(watchdog.activate(TTL, LOOP).is_err());
    assert!(pause_ends(&mut watchdog) > first);
    assert!(!watchdog.is_healthy(TTL, LOOP), "it still has the lock");

    let _reader = open(&path, OFlag::O_RDONLY | OFlag::O_NONBLOCK, Mode::empty()).unwrap();
    watchdog.reconfigure(settings);
    assert!(watchdog.is_healthy(TTL, LOOP));
    watchdog.activate(TTL, LOOP).unwrap();
    assert!(watchdog.is_active());
}

#[test]
fn a_reset_after_the_takeover_is_reported_once() {
    let (_scratch, path, _reader) = fifo();
    let mut watchdog = Watchdog::new(config(WatchdogMode::Automatic, &path));
    let short = Duration::from_secs(6);
    assert_eq!(watchdog.too_late_for(short), None);
    watchdog.activate(TTL, LOOP).unwrap();
    assert_eq!(watchdog.too_late_for(TTL), None);
    let warning = watchdog.too_late_for(short).unwrap();
    assert!(warning.contains("after 16 s") && warning.contains("after 6.0 s"));
    assert_eq!(watchdog.too_late_for(short), None);
}

#[test]
fn after_the_printed_advice_no_takeover_precedes_the_reset() {
    use serde_json::{Value, json};
    for mode in [json!(false), json!(true), json!("quorum")] {
        let warning = |document: &Value| {
            let cluster = proto::config::ClusterConfig::parse(document.as_object().unwrap());
            let (_scratch, path, _reader) = fifo();
            let mut watchdog = Watchdog::new(config(WatchdogMode::Automatic, &path));
            watchdog
                .activate(cluster.timing.ttl(), cluster.timing.loop_wait())
                .unwrap();
            watchdog.too_late_for(cluster.earliest_takeover())
        };
        let mut document = json!({ "synchronous_mode": mode });
        let advice = warning(&document).expect("a warning by default");
        for setting in advice.trim_end_matches('`').split(" -s garden.").skip(1) {
            let (name, value) = setting.split_once('=').unwrap();
            document["garden"][name] = value.into();
        }
        assert_eq!(warning(&document), None, "{document}");
    }
}
