//! The queue of future events.

use super::super::clock::T;
use super::super::network::MAX;
use super::{Ev, ToAgent};
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Events ordered by time, and then by insertion. The heap moves only indexes into a list, since events are large.
#[derive(Clone, Debug, Default)]
pub struct Queue {
    heap: BinaryHeap<Reverse<(T, u64, usize)>>,
    events: Vec<Option<Ev>>,
    free: Vec<usize>,
    pushed: u64,
    /// The timer of each member loop: a new one takes the place of the last. Most events are such timers.
    timers: [Option<Timer>; MAX],
}

/// A timer: its time, its sequence number among the events, and the agent incarnation and decision that set it.
#[derive(Clone, Copy, Debug)]
struct Timer {
    at: (T, u64),
    inc: u32,
    tok: u64,
}

impl Queue {
    pub fn push(&mut self, t: T, ev: Ev) {
        self.pushed += 1;
        let place = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[place] = Some(ev);
        self.heap.push(Reverse((t, self.pushed, place)));
    }

    pub fn set_timer(&mut self, n: usize, t: T, inc: u32, tok: u64) {
        self.pushed += 1;
        let at = (t, self.pushed);
        self.timers[n] = Some(Timer { at, inc, tok });
    }

    /// The next event up to this time.
    pub fn pop_until(&mut self, end: T) -> Option<(T, Ev)> {
        let timers = self.timers.iter().enumerate();
        let first = timers.filter_map(|(n, timer)| timer.map(|timer| (timer.at, n)));
        let queued = self
            .heap
            .peek()
            .map(|Reverse((t, pushed, _))| (*t, *pushed));
        if let Some((at, n)) = first.min()
            && at.0 <= end
            && queued.is_none_or(|queued| at < queued)
        {
            let Timer { inc, tok, .. } = self.timers[n].take()?;
            let what = ToAgent::Wake { tok };
            return Some((at.0, Ev::Agent { n, inc, what }));
        }
        let Reverse((t, _, place)) = *self.heap.peek().filter(|next| next.0.0 <= end)?;
        self.heap.pop();
        self.free.push(place);
        Some((t, self.events[place].take()?))
    }
}
