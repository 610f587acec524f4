//! The deadline at which the guardian process kills PostgreSQL must follow the leader's lease.

use crate::networked::scene;
use chaos_tests::operate::NOTICED;
use chaos_tests::{Fault, store, wait};
use serde_json::json;

/// `./deploy/test --full` runs these.
mod quick {
    use super::*;

    #[test]
    fn after_ttl_is_lowered_the_old_primary_stops_before_another_leads() {
        let dynamic = json!({ "ttl": 120, "garden": { "record_lease": false } });
        scene(2, dynamic, async |scene| {
            let lease = async || {
                store::get(&scene.cluster, "leader")
                    .await
                    .ok()
                    .flatten()
                    .map(|key| key.lease)
            };
            let long = lease().await;
            scene.cluster.patch(json!({ "ttl": 20 })).await?;
            wait::until("/leader on the shorter lease", NOTICED, || async {
                let now = lease().await;
                (now.is_some() && now != long)
                    .then_some(())
                    .ok_or(format!("{now:?}"))
            })
            .await?;
            Fault::KillAgent(0).inject(&scene.cluster)?;
            scene.writes_on(&[1]).await?;
            scene.finish().await
        });
    }
}
