//! `forget`.

use crate::access::session::Session;
use crate::args::Forget;
use crate::error::{CtlResult, declined, says};
use crate::output::console::confirm;
use crate::say;
use proto::core::judge::failsafe;
use proto::ids::MemberName;

/// How many times the transaction is tried while the leader keeps changing the same keys.
const ATTEMPTS: usize = 3;

/// Removes a permanently lost member from the cluster's list of members, and releases its replication slot.
pub async fn forget(session: &Session, args: Forget) -> CtlResult<()> {
    let scope = session.scope_or(args.cluster.as_deref())?;
    let mut cluster = session.cluster(scope, args.group).await?;
    let name = MemberName::new(args.member_name);
    let mut confirmed = args.force.force;
    for _ in 0..ATTEMPTS {
        let txn = match failsafe::forget(&cluster.view, &name) {
            Ok(txn) => txn,
            Err(why) => {
                let advice =
                    "nothing was changed; `gardenctl doctor` names the members that are missing";
                return says(format!("Cannot forget {name}: {why}"), advice);
            }
        };
        let question =
            format!("Is {name} permanently removed? Its replication slot will be dropped.");
        if !std::mem::replace(&mut confirmed, true) && !confirm(&question)? {
            return declined("Aborting forget");
        }
        if cluster.commit(&txn).await? {
            say!("Success: {name} is no longer a member of cluster {scope}");
            return Ok(());
        }
        cluster = cluster.read_again().await?;
    }
    says(
        format!("Cannot forget {name}: the cluster keeps changing"),
        "nothing was changed; repeat the command",
    )
}
