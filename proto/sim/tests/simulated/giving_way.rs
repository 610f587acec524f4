//! Leaders that give way, and leaders that must not.

use crate::scenarios::with_every_seed;
use sim::defects::schedules;

#[test]
fn a_promotion_ends_although_all_members_promote_slowly() {
    for (nodes, sync) in [(2, "off"), (3, "off"), (2, "on"), (3, "on"), (3, "quorum")] {
        with_every_seed(schedules::slow_promotions(nodes, sync), |o| {
            o.promotions == 1
        });
    }
}
