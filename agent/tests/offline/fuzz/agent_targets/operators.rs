//! Fuzz targets for what operators give to `gardenctl`: bundles and times.

use super::text;
use crate::fuzz::engine::Seen;
use garden_ctl::{Bundle, moment};
use jiff::ZonedDateTime;
use std::net::IpAddr;
use std::path::{Component, Path};
use std::sync::LazyLock;

/// The clocks were put back in the night before. Another thread loads the zones, so that no input is charged for them.
static NOW: LazyLock<ZonedDateTime> = LazyLock::new(|| {
    let load = || "2026-10-25T08:00:00[Europe/Berlin]".parse::<ZonedDateTime>();
    let loaded = std::thread::spawn(load).join().expect("no panic");
    loaded.expect("the package tzdata is installed")
});

/// An accepted bundle names no file outside its directory, and an error quotes nothing of it.
pub fn bundle(input: &[u8]) -> Seen {
    let path = Path::new("node1.bundle");
    let bundle = match Bundle::parse(&text(input), path) {
        Ok(bundle) => bundle,
        Err(error) => {
            let known = [
                "node1.bundle is not a complete bundle",
                "node1.bundle is from a newer version of gardenctl",
            ];
            assert!(known.contains(&error.to_string().as_str()), "{error}");
            return Seen::Refused;
        }
    };
    let files = bundle.files.keys().chain(bundle.certs.keys());
    for name in files
        .map(String::as_str)
        .chain([bundle.scope(), bundle.host.name.as_str()])
    {
        let mut parts = Path::new(name).components();
        assert!(
            parts.all(|part| matches!(part, Component::Normal(_))),
            "{name:?}"
        );
        assert!(
            !name.is_empty() && name.bytes().all(|b| b.is_ascii_graphic()),
            "{name:?}"
        );
    }
    assert!(bundle.host.address.parse::<IpAddr>().is_ok());
    let written = serde_json::to_string(&bundle).expect("plain data");
    let again = Bundle::parse(&written, path).expect("our own text");
    assert_eq!(again.scope(), bundle.scope());
    assert_eq!(
        (again.host, again.hosts, again.etcd),
        (bundle.host, bundle.hosts, bundle.etcd)
    );
    assert_eq!((again.certs, again.files), (bundle.certs, bundle.files));
    Seen::Accepted
}

/// An accepted time is one moment, which its printed form names again. No target of a recovery is in the future.
pub fn time(input: &[u8]) -> Seen {
    let text = text(input);
    let target = moment::target(&text, &NOW).ok().flatten();
    let Ok(stamp) = moment::parse_at(&text, &NOW) else {
        assert_eq!(target, None, "{text:?}");
        return Seen::Refused;
    };
    assert!(stamp.micros().is_some(), "{text:?} has no offset");
    let written = stamp.render('T');
    let again = moment::parse_at(&written, &NOW).map(|again| again.micros());
    assert_eq!(again, Ok(stamp.micros()), "{text:?} is written {written}");
    assert!(
        target.is_none_or(|target| target <= NOW.timestamp()),
        "{text:?}"
    );
    Seen::Accepted
}
