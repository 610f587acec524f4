//! A network cable that delays and loses frames. Not every kernel has `netem`, so the frames pass through this process.

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::libc;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// More than the largest Ethernet frame.
const FRAME_BYTES: usize = 2048;

static IS_LOSSY: AtomicBool = AtomicBool::new(false);

/// Makes all cables lose frames from now on. With losses, the first clones of a cluster would take many minutes.
pub(crate) fn begin_losses() {
    IS_LOSSY.store(true, Ordering::Relaxed);
}

/// What a cable does to the frames of each direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wire {
    /// How long a frame takes.
    pub delay: Duration,
    /// How many of a hundred frames are lost, once the cluster is set up.
    pub loss_percent: u8,
}

impl Wire {
    /// Creates two devices with these names in this namespace, and connects them until the process exits.
    pub(crate) fn lay(self, one: &str, other: &str) -> Result<()> {
        let (one, other) = (Arc::new(tap(one)?), Arc::new(tap(other)?));
        self.carry(one.clone(), other.clone());
        self.carry(other, one);
        Ok(())
    }

    fn carry(self, from: Arc<File>, to: Arc<File>) {
        let (send, receive) = std::sync::mpsc::channel::<(Instant, Vec<u8>)>();
        std::thread::spawn(move || {
            let mut frame = [0; FRAME_BYTES];
            while let Ok(length) = (&*from).read(&mut frame) {
                if !IS_LOSSY.load(Ordering::Relaxed) || fastrand::u8(..100) >= self.loss_percent {
                    // The receiving thread outlives this one.
                    let _ = send.send((Instant::now() + self.delay, frame[..length].to_vec()));
                }
            }
        });
        std::thread::spawn(move || {
            for (due, frame) in receive {
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                // A device that is down refuses the frame.
                let _ = (&*to).write(&frame);
            }
        });
    }
}

fn tap(name: &str) -> Result<File> {
    let file = File::options().read(true).write(true).open("/dev/net/tun");
    let file = file.context("open /dev/net/tun")?;
    // SAFETY: all zeros are a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (place, byte) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *place = byte as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TAP | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: the descriptor is open, and this request reads and writes one `ifreq`.
    let status = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &mut request) };
    Errno::result(status).with_context(|| format!("create the device {name}"))?;
    Ok(file)
}
