//! The state and per-call context that the gRPC and JSON forms of the etcd API share.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::stream::BoxStream;
use raft_client::{ClientAuth, Options};
use raft_commands::etcd::TxnLimit;
use raft_commands::etcd::error::EtcdError;
use raft_model::CertificateId;
use raft_ops::config;
use tokio::time::Instant;

use super::header::TermTracker;
use super::members::{GateAddresses, MemberDirectory};
use super::quota::Quota;
use super::snapshot::MAX_DOWNLOADS;
use super::upstream::UserUpstreams;
use super::watch::WatchRegistry;
use crate::cluster::ClusterInfo;
use crate::login_policy::LoginPolicy;

/// The etcd version that the gate reports. Kubernetes sends progress requests from 3.5.13 on, and
/// kubeadm 1.34 rejects versions older than this one.
pub(super) const ETCD_VERSION: &str = "3.5.24";

/// The messages in one direction of a streaming call. An error ends the stream.
pub(super) type MessageStream<T> = BoxStream<'static, Result<T, EtcdError>>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Protocol {
    Grpc,
    Json,
}

/// The user for whom a call acts.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub(super) enum UserIdentity {
    /// The gate's own user, for clients with neither a token nor a certificate.
    #[default]
    Gate,
    /// The owner of this token. The token must never be logged.
    Token(Arc<str>),
    /// The name in a client certificate that the gate has verified. The nodes check whether that
    /// certificate was revoked, so each has its own connections to them.
    Certificate(Arc<str>, CertificateId),
}

/// The state that all calls share.
pub(super) struct ApiState {
    pub(super) watches: WatchRegistry,
    pub(super) cluster: Arc<ClusterInfo>,
    /// Each user's connections to the cluster.
    pub(super) upstreams: UserUpstreams,
    pub(super) terms: TermTracker,
    pub(super) members: MemberDirectory,
    /// Counts the calls that are waiting for a lock or an election, or are still deleting their
    /// key.
    pub(super) candidates: Arc<Quota>,
    /// Counts the snapshots that are being sent.
    pub(super) downloads: Arc<Quota>,
    pub(super) login_policy: LoginPolicy,
    /// Whether the gate has credentials that may turn out to be an admin's, so that all must log in.
    pub(super) may_require_login_later: bool,
    pub(super) txn_limit: TxnLimit,
}

/// The context of one etcd API call: the shared state, and the client's identity and request
/// metadata.
#[derive(Clone)]
pub(super) struct CallContext {
    pub(super) api: Arc<ApiState>,
    pub(super) user: UserIdentity,
    pub(super) client_addr: SocketAddr,
    pub(super) is_other_host: bool,
    pub(super) gate_addrs: GateAddresses,
    /// Whether the client has sent `hasleader`: it prefers an error to waiting for a leader.
    pub(super) requires_leader: bool,
    /// The deadline for the response, if the client has set one.
    pub(super) deadline: Option<Instant>,
}

impl ApiState {
    /// Must be called from within a tokio runtime.
    pub(super) fn new(
        (options, auth): (&Options, &ClientAuth),
        gate_config: &config::GateConfig,
        cluster: Arc<ClusterInfo>,
        local_url: String,
    ) -> Arc<ApiState> {
        let login_policy = LoginPolicy::from_config(gate_config);
        let has_credentials = auth.clone().anonymous_clients(None) != ClientAuth::new();
        Arc::new(ApiState {
            watches: WatchRegistry::default(),
            cluster,
            upstreams: UserUpstreams::new(options, auth),
            terms: TermTracker::default(),
            members: MemberDirectory::new(local_url, &gate_config.etcd_urls),
            candidates: Quota::unlimited(),
            downloads: Quota::new(MAX_DOWNLOADS),
            login_policy,
            may_require_login_later: login_policy == LoginPolicy::Automatic && has_credentials,
            txn_limit: TxnLimit::new(gate_config.max_txn_ops),
        })
    }

    /// The credentials and name of each session that the gate has opened for client writes.
    pub(super) fn sessions(&self) -> Vec<(ClientAuth, Vec<u8>)> {
        self.upstreams.sessions()
    }
}
