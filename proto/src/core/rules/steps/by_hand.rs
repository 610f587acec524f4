//! Guarantee S3: a member remembers that its server was promoted by hand. The timeline number does not show that for
//! long, because the next leader may reserve the same one.
//!
//! The worst case: a member is mistaken for such a server. It then gives no vote and yields in elections, until it
//! streams from a leader or an operator names it.

use crate::core::rules::context::Context;
use crate::core::seen::DataDir;
use crate::wal::Timeline;

/// Updates [`Memory::by_hand`](crate::core::seen::Memory::by_hand). The disk's copy does not suffice, because it is
/// written again after a rewind, even one that has failed.
pub fn take_note(cx: &mut Context) {
    if cx.seen.postgres.data_dir == DataDir::Initialised {
        cx.memory.by_hand = timeline(cx);
    }
}

/// Whether the running server is on a timeline that a promotion by hand has created.
pub fn applies(cx: &Context) -> bool {
    let own = cx.sample().and_then(|sample| sample.timeline);
    own.is_some() && own == cx.memory.by_hand
}

/// The timeline that a promotion by hand has created here, unless the member has led or followed a leader since.
fn timeline(cx: &Context) -> Option<Timeline> {
    let (known, postgres) = (cx.remembered(), &cx.seen.postgres);
    let led = cx.memory.leading.led().or(postgres.led);
    let wrote_its_wal = led.map(|led| led.epoch).unwrap_or_default() >= postgres.wal_epoch;
    let receiver = cx.sample().and_then(|sample| sample.receiver.as_ref());
    if wrote_its_wal || receiver.is_some_and(|receiver| receiver.streams()) {
        return None;
    }
    // Patroni promotes without a reservation, but only while `/leader` is the lock.
    let record = known.and_then(|known| known.record.as_ref());
    let another_led = record.is_some_and(|record| record.owner != cx.settings.me);
    let found = as_primary(cx).filter(|own| another_led && is_unreserved(cx, *own));
    found.or(cx.memory.by_hand).or_else(|| known?.by_hand)
}

/// The timeline of a server that runs as a primary, or did so last.
fn as_primary(cx: &Context) -> Option<Timeline> {
    if let Some(sample) = cx.sample() {
        return sample.timeline.filter(|_| !sample.in_recovery);
    }
    let control = cx.seen.postgres.control.as_ref()?;
    (control.state.is_of_a_primary() && cx.is_down() && !cx.seen.postgres.signal_file)
        .then(|| control.last_timeline())
}

/// Whether etcd shows that this member has not reserved the timeline.
fn is_unreserved(cx: &Context, own: Timeline) -> bool {
    cx.view().is_some_and(|view| match view.last_promotion() {
        None => own > Timeline::FIRST,
        Some((last, by)) => {
            own > last || (own == last && by.is_some_and(|by| !cx.settings.me.same_standby(by)))
        }
    })
}
