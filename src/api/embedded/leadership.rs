//! Lets an application wait until its node is the leader and has a current state.

use std::sync::Arc;
use std::time::Duration;

use raft_model::Term;

use super::progress::{Progress, Status};
use super::{Node, WaitError};

/// One term in which a [`Node`] is the leader. It begins only once the node has applied every
/// command of the earlier terms, so that [`Node::read`] sees the current state. It ends when the
/// node learns that it is no longer the leader, or begins to shut down. Dropping it has no effect.
///
/// A paused or partitioned leader can be replaced before it notices. So send each decision with
/// `propose_in_term` or `propose_bytes_in_term`, which the cluster rejects in any later term.
///
/// ```
/// # use std::time::Duration;
/// # use raft_node::client::ClientError;
/// # use raft_node::embedded::TestCluster;
/// # use raft_node::machine::{Context, SerdeMachine};
/// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl SerdeMachine for Counter {
/// #     const NAME: &'static str = "counter";
/// #     type Command = u64;
/// #     type Reply = ();
/// #     type Query = ();
/// #     type Answer = u64;
/// #     fn apply(&mut self, _: &Context<'_>, by: u64) { self.0 += by }
/// #     fn query(&self, _: &Context<'_>, (): ()) -> u64 { self.0 }
/// # }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # raft_test_support::deadline::start();
/// # let cluster = TestCluster::<Counter>::start(1, &[])?;
/// # let (node, client) = (cluster.node(1), cluster.async_client());
/// while let Ok(leadership) = node.leadership().await {
///     // The leader grants the initial credit, unless an earlier leader has done so.
///     if let Ok(0) = node.read_async(|counter| counter.0).await {
///         match client.propose_in_term::<Counter>(leadership.term(), &100).await {
///             Ok(_) => {}
///             // The command had no effect, for example because of a failover. Decide again.
///             Err(ClientError::Refused(_)) => {
///                 tokio::time::sleep(Duration::from_millis(100)).await;
///                 continue;
///             }
///             // The command may still be applied, so only a later leader can safely decide again.
///             Err(error) => eprintln!("the credit may not have been granted: {error}"),
///         }
///     }
/// #   assert_eq!(node.read_async(|counter| counter.0).await?, 100);
/// #   node.begin_shutdown();
///     leadership.ended().await;
/// }
/// // The loop ends only when the node fails or shuts down.
/// node.stopped().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Leadership {
    term: Term,
    progress: Arc<Progress>,
}

impl Leadership {
    /// The term, which is higher than that of any earlier leadership in the cluster.
    #[must_use]
    pub const fn term(&self) -> Term {
        self.term
    }

    /// Whether this leadership has ended. It never resumes.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.check_ended(&self.progress.status.lock()).is_some()
    }

    /// Blocks until this leadership has ended.
    ///
    /// Never call this from the state machine, a read, or a callback in the
    /// [`Options`](super::Options): it would block a thread that the node needs.
    pub fn wait(&self) {
        self.progress.status.wait(|status| self.check_ended(status));
    }

    /// The async version of [`Leadership::wait`]. The future can be dropped at any time. Requires
    /// the `tokio` feature.
    #[cfg(feature = "tokio")]
    pub async fn ended(&self) {
        self.progress.status.wait_async(|status| self.check_ended(status)).await;
    }

    fn check_ended(&self, status: &Status) -> Option<()> {
        (status.ready_term != Some(self.term)).then_some(())
    }
}

impl<M> Node<M> {
    /// Blocks until this node is the leader and its state is current. Returns at once if that is
    /// already so. Pass [`Duration::MAX`] to wait until the node stops.
    ///
    /// Never call this from the state machine, a read, or a callback in the
    /// [`Options`](super::Options): it would block a thread that the node needs.
    pub fn wait_for_leadership(&self, timeout: Duration) -> Result<Leadership, WaitError> {
        let result = self.progress.status.wait_timeout(timeout, Status::leadership_result);
        Ok(Leadership { term: WaitError::check(result)?, progress: Arc::clone(&self.progress) })
    }

    /// The async version of [`Node::wait_for_leadership`], which fails only if the node stops. The
    /// future can be dropped at any time. Requires the `tokio` feature.
    #[cfg(feature = "tokio")]
    pub async fn leadership(&self) -> Result<Leadership, super::NodeStoppedError> {
        let term = self.progress.status.wait_async(Status::leadership_result).await?;
        Ok(Leadership { term, progress: Arc::clone(&self.progress) })
    }
}
