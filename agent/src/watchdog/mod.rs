//! `/dev/watchdog`: resets the machine as a last resort, in addition to the guardian (the process
//! that kills PostgreSQL when the lease expires).
//!
//! A watchdog that is not pinged in time resets the machine. The HA loop pings it after each
//! decision as the leader and never from another thread, so that a suspended agent stops pinging.
//! Options and rules are Patroni's: `required` means that a member without a working watchdog
//! cannot be the leader, and `automatic` that it continues without one. Most machines have none, so only the level DEBUG
//! logs that.
//!
//! The driver `testing` writes to a FIFO what the real driver sends to the device: `Ctimeout=N` and
//! a newline, `1` for a ping, `V` before closing.
#![expect(
    unsafe_code,
    reason = "the three ioctls of the kernel's watchdog interface"
)]

mod armed;

use garden_config::{WatchdogConfig, WatchdogMode};
use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::libc;
use nix::sys::stat::Mode;
use nix::unistd::{AccessFlags, access, write};
use proto::time::human;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The magic character that allows a device to be closed without a reset (kernel documentation,
/// "The Linux Watchdog driver API").
const MAGIC_CLOSE: &[u8] = b"V";

/// The byte that pings the watchdog. Any byte except the magic close character would do.
const PING: &[u8] = b"1";

/// The device supports being stopped by the magic close.
const WDIOF_MAGICCLOSE: u32 = 0x0100;

/// The device's timeout can be set.
const WDIOF_SETTIMEOUT: u32 = 0x0080;

/// The first and the longest pause before a required device that has failed is tried again. A
/// member cannot know whether the device works without taking the leader lock, so each attempt can
/// delay a failover by a moment.
const RETRY_MIN: Duration = Duration::from_secs(30);
const RETRY_MAX: Duration = Duration::from_secs(300);

/// Why a watchdog cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WatchdogError {
    /// The timeout is too short for one ping per `loop_wait`.
    #[error("watchdog timeout of {} is below loop_wait of {}", human(*.timeout), human(*.loop_wait))]
    TooTight {
        /// `ttl - safety_margin`.
        timeout: Duration,
        /// `loop_wait`.
        loop_wait: Duration,
    },
    /// The device cannot be opened.
    #[error("open watchdog {0}")]
    Open(PathBuf, #[source] Errno),
    /// An operation on the device failed.
    #[error("watchdog {0}: {1}")]
    Device(PathBuf, &'static str, #[source] Errno),
    /// The device would fire after the lease has expired.
    #[error("watchdog fires after {}, later than the {} that are safe", human(*.actual), human(*.wanted))]
    TooSlow {
        /// The device's actual timeout.
        actual: Duration,
        /// `ttl - safety_margin`.
        wanted: Duration,
    },
    /// The device would fire between two pings.
    #[error("watchdog fires after {}, within one loop_wait of {}", human(*.actual), human(*.loop_wait))]
    TooFast {
        /// The device's actual timeout.
        actual: Duration,
        /// `loop_wait`.
        loop_wait: Duration,
    },
    /// The configured `driver` does not exist.
    #[error("there is no watchdog driver {0}")]
    NoDriver(String),
}

/// The watchdog timeout, derived from `ttl` and `safety_margin`, and `loop_wait`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Timing {
    timeout: Duration,
    loop_wait: Duration,
}

impl Timing {
    fn new(config: &WatchdogConfig, ttl: Duration, loop_wait: Duration) -> Self {
        let timeout = match u64::try_from(config.safety_margin) {
            Ok(margin) => ttl.saturating_sub(Duration::from_secs(margin)),
            // A margin of -1 means half of `ttl`, in whole seconds.
            Err(_) => Duration::from_secs(ttl.as_secs() / 2),
        };
        Self { timeout, loop_wait }
    }

    /// Fails if the timeout is too short for one ping per `loop_wait`.
    fn check(self) -> Result<Self, WatchdogError> {
        if self.timeout < self.loop_wait || self.timeout.is_zero() {
            let Self { timeout, loop_wait } = self;
            return Err(WatchdogError::TooTight { timeout, loop_wait });
        }
        Ok(self)
    }
}

/// The watchdog of this member. One owner: the HA loop.
#[derive(Debug)]
pub struct Watchdog {
    config: WatchdogConfig,
    timing: Option<Timing>,
    device: Option<Device>,
    failure: Option<Failure>,
    /// The warning that the watchdog would fire only after a failover has already been logged.
    warned_late: bool,
    /// A previous agent has left the device armed, and this one has not opened it yet.
    inherited: bool,
}

/// The last activation of a required device has failed.
#[derive(Clone, Copy, Debug)]
struct Failure {
    retry_at: Instant,
    pause: Duration,
    /// The member has held the leader lock ever since the failure.
    leading: bool,
}

impl Watchdog {
    /// A watchdog that is not active.
    pub fn new(config: WatchdogConfig) -> Self {
        Self {
            inherited: armed::is_remembered(&config.device),
            config,
            timing: None,
            device: None,
            failure: None,
            warned_late: false,
        }
    }

    /// Applies a changed configuration. `off` takes effect at once, the rest with the next
    /// activation. A device that has failed is tried again, because the operator may have repaired
    /// it.
    pub fn reconfigure(&mut self, config: WatchdogConfig) {
        self.failure = None;
        if config == self.config {
            return;
        }
        let another = config.device != self.config.device || config.driver != self.config.driver;
        self.config = config;
        if another || self.config.mode == WatchdogMode::Off {
            self.disable();
        }
        self.timing = None;
    }

    /// Starts the watchdog before this member becomes leader, and adjusts it when the timings have changed. Idempotent.
    ///
    /// # Errors
    /// Only in mode `required`: then this member must not lead, and [`Self::is_healthy`] is false
    /// until the next attempt is due. Calls before that do nothing. In other modes, the member
    /// remains the leader, and only the guardian process fences PostgreSQL.
    pub fn activate(&mut self, ttl: Duration, loop_wait: Duration) -> Result<(), WatchdogError> {
        let timing = Timing::new(&self.config, ttl, loop_wait);
        let unchanged = self.timing == Some(timing);
        self.timing = Some(timing);
        let required = match self.config.mode {
            WatchdogMode::Off => return Ok(()),
            WatchdogMode::Automatic => false,
            WatchdogMode::Required => true,
        };
        if unchanged && (self.device.is_some() || !required) {
            return Ok(());
        }
        if let Some(failure) = &mut self.failure {
            failure.leading = true;
            if Instant::now() < failure.retry_at {
                return Ok(());
            }
        }
        match self.start(timing) {
            Ok(()) => {
                self.failure = None;
                tracing::info!(
                    "watchdog active, timeout {} seconds",
                    timing.timeout.as_secs()
                );
                Ok(())
            }
            Err(error) if required => {
                let last = self.failure.map_or(Duration::ZERO, |failure| failure.pause);
                let pause = (last * 2).clamp(RETRY_MIN, RETRY_MAX);
                self.failure = Some(Failure {
                    retry_at: Instant::now() + pause,
                    pause,
                    leading: true,
                });
                Err(error)
            }
            Err(error) => {
                tracing::debug!(
                    "watchdog not used: {}",
                    garden_guardian::note::chain(&error)
                );
                Ok(())
            }
        }
    }

    fn start(&mut self, timing: Timing) -> Result<(), WatchdogError> {
        let result = timing.check().and_then(|timing| {
            let mut device = match self.device.take() {
                Some(device) => device,
                None => Device::open(&self.config)?,
            };
            let result = device.set(timing, self.config.mode);
            self.device = Some(device);
            result
        });
        if result.is_err()
            && let Some(device) = self.device.take()
        {
            device.close();
        }
        result
    }

    /// Returns a warning, once, if the watchdog timeout exceeds `takeover`, the time from the last
    /// sign of life until another member may become leader. The timeout is still computed as in Patroni,
    /// because a timeout of a few seconds would reset the machine whenever the agent is replaced or
    /// stalls briefly.
    pub fn too_late_for(&mut self, takeover: Duration) -> Option<String> {
        let timeout = self.timing?.timeout;
        if self.warned_late || !self.is_active() || timeout <= takeover {
            return None;
        }
        self.warned_late = true;
        let seconds = timeout.as_secs();
        Some(format!(
            "the watchdog resets this machine after {seconds} s, but another member can take over after {:.1} s: only the \
             guardian fences in time. To let the watchdog fence, too, run \
             `gardenctl edit-config -s garden.patience={seconds}s -s garden.quorum_failover=false`",
            takeover.as_secs_f64()
        ))
    }

    /// Pings the device. If pings fail, the device resets the machine, as intended.
    pub fn ping(&mut self) {
        if let Some(device) = &self.device
            && let Err(error) = device.write(PING)
        {
            tracing::error!("{}", garden_guardian::note::chain(&error));
        }
    }

    /// Stops the watchdog, when the cluster is paused or when PostgreSQL is known not to accept
    /// writes. A device that cannot be stopped stays armed and is pinged once more, to postpone the
    /// reset as long as possible.
    pub fn disable(&mut self) {
        if let Some(device) = self.device.take() {
            device.close();
            tracing::info!("watchdog device closed");
        }
        if let Some(failure) = &mut self.failure {
            failure.leading = false;
        }
        self.timing = None;
    }

    /// Like [`Self::disable`], and also stops a device that a killed agent has left armed.
    pub fn release(&mut self) {
        if std::mem::take(&mut self.inherited)
            && !self.is_active()
            && armed::is_remembered(&self.config.device)
        {
            match Device::open(&self.config) {
                Ok(device) => self.device = Some(device),
                // The agent of another cluster on this machine may be using it.
                Err(error) => tracing::warn!(
                    "the watchdog stays armed: {}",
                    garden_guardian::note::chain(&error)
                ),
            }
        }
        self.disable();
    }

    /// Whether the watchdog is armed.
    pub fn is_active(&self) -> bool {
        self.device.is_some()
    }

    /// Whether the watchdog allows this member to lead; the opposite of `watchdog_failed`.
    pub fn is_healthy(&self, ttl: Duration, loop_wait: Duration) -> bool {
        if self.config.mode != WatchdogMode::Required || self.is_active() {
            return true;
        }
        let known = matches!(self.config.driver.as_str(), "default" | "testing");
        let failed = |failure: Failure| failure.leading || Instant::now() < failure.retry_at;
        known
            && !self.failure.is_some_and(failed)
            && Timing::new(&self.config, ttl, loop_wait).check().is_ok()
            && access(&self.config.device, AccessFlags::W_OK).is_ok()
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.disable();
    }
}

/// An open device.
#[derive(Debug)]
struct Device {
    path: PathBuf,
    fd: OwnedFd,
    /// True for a kernel device, false for the FIFO of the driver `testing`.
    real: bool,
    /// The device's capability flags (`WDIOF_…`).
    options: u32,
}

/// `struct watchdog_info` of `linux/watchdog.h`.
#[repr(C)]
struct Support {
    options: u32,
    firmware: u32,
    identity: [u8; 32],
}

impl Device {
    fn open(config: &WatchdogConfig) -> Result<Self, WatchdogError> {
        let real = match config.driver.as_str() {
            "default" => true,
            "testing" => false,
            other => return Err(WatchdogError::NoDriver(other.to_owned())),
        };
        // Non-blocking: a FIFO without a reader must not block the HA loop.
        let flags = OFlag::O_WRONLY | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
        let fd = open(&config.device, flags, Mode::empty())
            .map_err(|error| WatchdogError::Open(config.device.clone(), error))?;
        armed::remember(&config.device);
        let options = if real {
            support(&fd)
        } else {
            WDIOF_MAGICCLOSE | WDIOF_SETTIMEOUT
        };
        Ok(Self {
            path: config.device.clone(),
            fd,
            real,
            options,
        })
    }

    /// Sets the timeout and checks the value that the device has accepted.
    fn set(&mut self, timing: Timing, mode: WatchdogMode) -> Result<(), WatchdogError> {
        let actual = if self.options & WDIOF_SETTIMEOUT != 0 {
            self.set_timeout(timing.timeout)?
        } else {
            self.timeout()?
        };
        if actual > timing.timeout && mode == WatchdogMode::Required {
            return Err(WatchdogError::TooSlow {
                actual,
                wanted: timing.timeout,
            });
        }
        if actual > timing.timeout {
            tracing::warn!(
                "the watchdog may reset this machine too late: its timeout is {}, but ttl and safety_margin require at most {}",
                human(actual),
                human(timing.timeout)
            );
        }
        if actual < timing.loop_wait && self.options & WDIOF_MAGICCLOSE != 0 {
            return Err(WatchdogError::TooFast {
                actual,
                loop_wait: timing.loop_wait,
            });
        }
        self.write(PING)
    }

    fn set_timeout(&self, timeout: Duration) -> Result<Duration, WatchdogError> {
        let seconds = timeout.as_secs();
        if !self.real {
            self.write(format!("Ctimeout={seconds}\n").as_bytes())?;
            return Ok(timeout);
        }
        let mut value = libc::c_int::try_from(seconds).unwrap_or(libc::c_int::MAX);
        // SAFETY: WDIOC_SETTIMEOUT reads and writes one int.
        let result = unsafe {
            libc::ioctl(
                self.fd.as_raw_fd(),
                libc::_IOWR::<libc::c_int>(u32::from(b'W'), 6),
                &raw mut value,
            )
        };
        self.check(result, "set its timeout")?;
        Ok(Duration::from_secs(u64::try_from(value).unwrap_or(0)))
    }

    fn timeout(&self) -> Result<Duration, WatchdogError> {
        let mut value: libc::c_int = 0;
        // SAFETY: WDIOC_GETTIMEOUT writes one int.
        let result = unsafe {
            libc::ioctl(
                self.fd.as_raw_fd(),
                libc::_IOR::<libc::c_int>(u32::from(b'W'), 7),
                &raw mut value,
            )
        };
        self.check(result, "ask for its timeout")?;
        Ok(Duration::from_secs(u64::try_from(value).unwrap_or(0)))
    }

    fn check(&self, result: libc::c_int, what: &'static str) -> Result<(), WatchdogError> {
        let error = |errno| WatchdogError::Device(self.path.clone(), what, errno);
        Errno::result(result).map(drop).map_err(error)
    }

    fn write(&self, bytes: &[u8]) -> Result<(), WatchdogError> {
        let error = |errno| WatchdogError::Device(self.path.clone(), "write", errno);
        write(&self.fd, bytes).map(drop).map_err(error)
    }

    /// Closes the device, and stops it if it supports that.
    fn close(self) {
        armed::forget(&self.path);
        let last = if self.options & WDIOF_MAGICCLOSE != 0 {
            MAGIC_CLOSE
        } else {
            PING
        };
        if let Err(error) = self.write(last) {
            tracing::error!("{}", garden_guardian::note::chain(&error));
        }
        if last == PING {
            tracing::warn!(
                "watchdog {} cannot be stopped and stays armed",
                self.path.display()
            );
        }
    }
}

/// The device's `WDIOF_…` flags; zero if the device does not report them.
fn support(fd: &OwnedFd) -> u32 {
    let mut support = Support {
        options: 0,
        firmware: 0,
        identity: [0; 32],
    };
    // SAFETY: WDIOC_GETSUPPORT writes one `struct watchdog_info`.
    let result = unsafe {
        libc::ioctl(
            fd.as_raw_fd(),
            libc::_IOR::<Support>(u32::from(b'W'), 0),
            &raw mut support,
        )
    };
    if result == 0 { support.options } else { 0 }
}

#[cfg(test)]
mod tests;
