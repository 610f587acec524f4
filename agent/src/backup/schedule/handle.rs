//! What the REST server has of the task.

use garden_backup::{Kind, State};
use proto::ids::MemberName;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot, watch};

/// How many requests may wait for the task.
const ORDERS_MAX: usize = 32;

/// What an operator can ask of the leader.
#[derive(Debug)]
pub enum Request {
    /// Read the repository now. The reply comes when the state shows the result.
    Refresh,
    /// Make a backup that begins after this request.
    Backup(Kind),
    /// Run a trial restore, on this member or on any.
    Trial(Option<MemberName>),
    /// Become the cluster that writes to the repository.
    TakeOver,
}

/// Why a request was not accepted.
#[derive(Debug)]
pub enum Refusal {
    /// It cannot be carried out as things are.
    Conflict(String),
    /// It may succeed if it is repeated.
    Unavailable(&'static str),
}

/// Receives the id of the work, or zero if it has none.
pub(super) type Reply = oneshot::Sender<Result<u64, Refusal>>;

pub(super) type Order = (Request, Reply);

/// The state of backups, and the way to request one. The default has no task behind it, as on a parked member.
#[derive(Clone)]
pub struct Handle {
    state: watch::Receiver<Arc<State>>,
    orders: mpsc::Sender<Order>,
}

impl Default for Handle {
    fn default() -> Self {
        Self::new(State::default()).0
    }
}

impl Handle {
    pub(super) fn new(first: State) -> (Self, watch::Sender<Arc<State>>, mpsc::Receiver<Order>) {
        let (publish, state) = watch::channel(Arc::new(first));
        let (orders, received) = mpsc::channel(ORDERS_MAX);
        (Self { state, orders }, publish, received)
    }

    /// The state as of the last round. Does no I/O.
    pub fn state(&self) -> Arc<State> {
        self.state.borrow().clone()
    }

    /// Returns the id of the accepted work.
    ///
    /// # Errors
    /// The request was refused, and nothing was changed.
    pub async fn ask(&self, request: Request) -> Result<u64, Refusal> {
        let busy = Refusal::Unavailable("this member cannot take the request now");
        let (reply, answer) = oneshot::channel();
        match self.orders.try_send((request, reply)) {
            Ok(()) => answer.await.unwrap_or(Err(busy)),
            Err(_) => Err(busy),
        }
    }
}
