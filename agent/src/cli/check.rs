//! Checks the external resources that the configuration needs: certificates, the watchdog and kernel features.
//! `--validate-config` and startup run the same checks, so that a valid file also starts and no protection is silently
//! disabled.

use garden_client::tls;
use garden_config::{AgentConfig, WatchdogConfig, WatchdogMode};
use garden_guardian::note::chain;
use garden_guardian::{kernel, namespace};
use nix::unistd::{AccessFlags, access};

/// The problems that prevent a start with this configuration.
pub fn problems(config: &AgentConfig) -> Vec<String> {
    let certificate = config.restapi.tls.as_ref().and_then(|tls| {
        let error = tls::server_config(tls).err()?;
        Some(format!("restapi: {}", chain(&error)))
    });
    certificate
        .into_iter()
        .chain(watchdog(&config.watchdog))
        .chain(kernel::check_pidfd().err().map(|err| err.to_string()))
        .chain(pid_namespace(config.garden.pid_namespace))
        .collect()
}

/// Without permission for the configured PID namespace, the guardian (PostgreSQL's parent process)
/// would refuse to start PostgreSQL.
fn pid_namespace(wanted: bool) -> Option<String> {
    (wanted && !namespace::is_possible()).then(|| {
        String::from(
            "garden.pid_namespace is on, but this process may not create user and PID namespaces. Under systemd, \
             set RestrictNamespaces=no in a drop-in (systemctl edit garden-agent); also check the sysctl \
             user.max_user_namespaces. Or switch the setting off",
        )
    })
}

/// Checks only the permissions, because opening the device would activate the watchdog.
fn watchdog(config: &WatchdogConfig) -> Option<String> {
    if config.mode != WatchdogMode::Required {
        return None;
    }
    let error = access(&config.device, AccessFlags::W_OK).err()?;
    Some(format!(
        "watchdog.device: {} cannot be written to ({}), and watchdog.mode is required",
        config.device.display(),
        error.desc()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    #[test]
    fn a_missing_required_watchdog_is_reported() {
        let watchdog = |mode, device: &str| {
            watchdog(&WatchdogConfig {
                mode,
                device: PathBuf::from(device),
                driver: String::from("default"),
                safety_margin: 5,
            })
        };
        let told = watchdog(WatchdogMode::Required, "/nonexistent/watchdog");
        assert!(told.is_some_and(|told| {
            told.contains("/nonexistent/watchdog cannot be written to (No such file")
        }),);
        assert_eq!(watchdog(WatchdogMode::Required, "/dev/null"), None);
        assert_eq!(watchdog(WatchdogMode::Automatic, "/nonexistent/x"), None);
    }
}
