//! Checks the expiry of the server certificates of the members and of etcd, and of the configured certificate files.

use super::Patient;
use super::notes::{Concern, Notes};
use crate::access::certificates::{Certificate, now, of_this_host};
use garden_config::ControlConfig;
use garden_report::diagnosis::{Check, Diagnosis, Origin, Sight};

/// A certificate is reported this many days before it expires.
const DAYS_BEFORE: u64 = 30;

/// In its last week, and in the last tenth of its life, a certificate is a failure. One that lives for a day and is
/// renewed automatically must not be one all the time.
const LAST_SECONDS: u64 = 7 * DAY;

const DAY: u64 = 24 * 3600;

const CHECK: Check = Check::Certificates;

/// Whether one of them has expired.
pub fn any_expired(certificates: &[Certificate]) -> bool {
    certificates.iter().any(Certificate::is_expired)
}

/// Reports certificates that have expired or expire soon. A missing certificate is reported by the code that needs it.
pub fn check(patient: &Patient<'_>, notes: &mut Notes) {
    report(&patient.certificates, now(), notes);
    let text = match patient.certificates.len() {
        0 => String::from("no certificate is in use"),
        count => format!("all {count} are valid for another {DAYS_BEFORE} days"),
    };
    notes.else_pass(CHECK, patient.profiles().evidence, text);
}

fn report(certificates: &[Certificate], now: u64, notes: &mut Notes) {
    for Certificate {
        of,
        member,
        validity: (since, until),
    } in certificates
    {
        let left = until.saturating_sub(now);
        let when = match left / DAY {
            0 | 1 => String::from("expires within two days"),
            days => format!("expires in {days} days"),
        };
        let (concern, origin, when) = match left {
            _ if *until < now => (Concern::Fail, Origin::Cause, String::from("has expired")),
            _ if left < LAST_SECONDS.min(until.saturating_sub(*since) / 10) => {
                (Concern::Fail, Origin::Fault, when)
            }
            _ if left < DAYS_BEFORE * DAY => (Concern::Warn, Origin::Fault, when),
            _ => continue,
        };
        let added = notes
            .add(
                CHECK,
                concern,
                format!("the certificate of {of} {when}: renew it"),
            )
            .from(origin);
        if let Some(name) = member {
            added.of(name);
        }
    }
}

/// The findings while expired certificates keep the checks from the cluster. Any other would be a guess.
pub fn explain_lockout(certificates: &[Certificate], notes: &mut Notes) {
    report(certificates, now(), notes);
    let text = "the state of the cluster is unknown, because it cannot be read with an expired certificate. Open sessions \
                and replication may continue, but new logins and a failover can fail";
    notes.fail(CHECK, text);
}

/// The diagnosis of a cluster that cannot be read because of expired certificates.
pub async fn locked_out(config: &ControlConfig) -> Diagnosis {
    let mut notes = Notes::default();
    explain_lockout(&of_this_host(config).await, &mut notes);
    Diagnosis {
        findings: notes.into_findings(),
        sight: Sight::LockedOut,
        ..Diagnosis::default()
    }
}

/// The certificates of each member's PostgreSQL and logins.
pub fn of_members(cluster: &crate::access::cluster::Cluster) -> impl Iterator<Item = Certificate> {
    cluster.profiles.iter().flat_map(|(name, profile)| {
        profile.certificates.iter().map(move |(key, until)| {
            // An older agent does not say when it has begun, so only its expiry is a failure.
            let since = profile.certificates_since.get(key).unwrap_or(until);
            Certificate::new(format!("{key} on {name}"), (*since, *until)).on(name)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::super::notes::Notes;
    use super::*;

    #[test]
    fn a_certificate_is_reported_before_it_expires() {
        let levels = |since: u64, until: u64| {
            let mut notes = Notes::default();
            report(
                &[Certificate::new(
                    String::from("x"),
                    (since * DAY, until * DAY),
                )],
                100 * DAY,
                &mut notes,
            );
            notes.levels()
        };
        assert_eq!(levels(0, 99), [Level::Fail]);
        assert_eq!(levels(0, 106), [Level::Fail]);
        assert_eq!(levels(0, 108), [Level::Warn]);
        assert_eq!(levels(99, 101), [Level::Warn], "half of its life is left");
        assert_eq!(levels(0, 129), [Level::Warn]);
        assert_eq!(levels(0, 131), []);
    }
}
