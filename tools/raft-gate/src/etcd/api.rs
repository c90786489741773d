//! What the calls of both protocols share.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::stream::BoxStream;
use raft_client::{Access, Options};
use raft_commands::etcd::TxnLimit;
use raft_commands::etcd::problem::Problem;
use raft_ops::config;
use tokio::time::Instant;

use super::header::Terms;
use super::members::{Members, Reached};
use super::quota::Quota;
use super::snapshot::MAX_DOWNLOADS;
use super::upstream::Upstreams;
use super::watch::Watches;
use crate::cluster::Cluster;

/// The version of etcd whose API this is. From 3.5.13 on, Kubernetes sends progress requests, and kubeadm
/// 1.34 refuses versions before this one.
pub(super) const VERSION: &str = "3.5.24";

/// The messages of one direction of a streaming call. An error is the last one.
pub(super) type Messages<T> = BoxStream<'static, Result<T, Problem>>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Protocol {
    Grpc,
    Json,
}

/// The user for whom a call acts.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub(super) enum User {
    /// The gate's own user.
    #[default]
    Own,
    /// It must appear in no log.
    Token(Arc<str>),
    /// The name in a client certificate that the gate has verified.
    Named(Arc<str>),
}

/// The state that all calls share.
pub(super) struct Api {
    pub(super) watches: Watches,
    pub(super) cluster: Arc<Cluster>,
    pub(super) upstreams: Upstreams,
    pub(super) terms: Terms,
    pub(super) members: Members,
    /// The calls that wait for a lock or an election, or still give up their key.
    pub(super) candidates: Arc<Quota>,
    /// The snapshots that are being sent.
    pub(super) downloads: Arc<Quota>,
    /// Whether only clients are served that have logged in.
    pub(super) requires_login: bool,
    pub(super) txn_limit: TxnLimit,
}

/// A call, with what the protocol has told about its client.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) api: Arc<Api>,
    pub(super) user: User,
    pub(super) address: SocketAddr,
    pub(super) reached: Reached,
    /// Whether the client has sent `hasleader`: it prefers an error to waiting for a leader.
    pub(super) requires_leader: bool,
    /// Until when it waits for the answer, if it has said so.
    pub(super) deadline: Option<Instant>,
}

impl Api {
    /// It must be called within tokio's runtime.
    pub(super) fn new(
        (options, access): (&Options, &Access),
        settings: &config::Gate,
        cluster: Arc<Cluster>,
        own_url: String,
    ) -> Arc<Api> {
        Arc::new(Api {
            watches: Watches::default(),
            cluster,
            upstreams: Upstreams::new(options, access),
            terms: Terms::default(),
            members: Members::new(own_url, &settings.etcd_urls),
            candidates: Quota::unlimited(),
            downloads: Quota::new(MAX_DOWNLOADS),
            requires_login: settings.require_login,
            txn_limit: TxnLimit::new(settings.max_txn_ops),
        })
    }

    /// The sessions that the gate has opened for the changes of clients.
    pub(super) fn sessions(&self) -> Vec<(Access, Vec<u8>)> {
        self.upstreams.sessions()
    }
}
