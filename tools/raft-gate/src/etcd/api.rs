//! What the calls of both protocols share.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use raft_node::client::{Access, AsyncClient, Failure, Options};
use raft_node::config;
use raft_node::etcd::problem::Problem;
use raft_node::etcd::{Answer, Request};

use super::messages::*;
use super::watch::Watches;
use crate::cluster::Cluster;

/// The messages of one direction of a streaming call. An error is the last one.
pub(super) type Messages<T> = BoxStream<'static, Result<T, Problem>>;

/// Who a client is.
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

pub(super) struct Api {
    pub(super) watches: Watches,
}

/// A call, with what the protocol has told about its client.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) api: Arc<Api>,
    pub(super) user: User,
    /// The address by which the client has reached this gate.
    pub(super) host: Option<Arc<str>>,
    /// Whether it has sent `hasleader`.
    pub(super) requires_leader: bool,
}

impl Api {
    /// It must be called within the runtime.
    pub(super) fn new(
        (options, access): (&Options, &Access),
        settings: &config::Gate,
        cluster: Arc<Cluster>,
        own_url: String,
    ) -> Arc<Api> {
        todo!()
    }

    /// The sessions that the gate has opened for the changes of clients.
    pub(super) fn sessions(&self) -> Vec<(Access, Vec<u8>)> {
        todo!()
    }
}

/// The error of etcd for a request to the cluster that has failed.
pub(super) fn problem_of(failure: Failure) -> Problem {
    todo!()
}

impl Call {
    /// The user's shared client of the cluster.
    pub(super) async fn client(&self) -> Result<AsyncClient, Problem> {
        todo!()
    }

    /// A new client of the cluster for this user, with a connection of its own and no session.
    pub(super) async fn own_client(&self) -> Result<AsyncClient, Problem> {
        todo!()
    }

    /// Has a node execute a request, as a read if it is one, and else exactly once. The header of the
    /// answer is complete.
    pub(super) async fn execute(&self, request: Request) -> Result<Answer, Problem> {
        todo!()
    }

    /// The header of an answer as of this revision, which a leader of this term has confirmed.
    pub(super) fn header(&self, revision: i64, term: u64) -> Option<ResponseHeader> {
        todo!()
    }

    /// Whether the cluster answers.
    pub(super) async fn health(&self) -> Result<(), Problem> {
        todo!()
    }

    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Problem> {
        todo!()
    }

    pub(super) async fn put(&self, request: PutRequest) -> Result<PutResponse, Problem> {
        todo!()
    }

    pub(super) async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Problem> {
        todo!()
    }

    pub(super) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Problem> {
        todo!()
    }

    pub(super) async fn compact(&self, request: CompactionRequest) -> Result<Headed, Problem> {
        todo!()
    }

    pub(super) async fn authenticate(
        &self,
        request: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, Problem> {
        todo!()
    }

    pub(super) async fn member_list(&self, request: Empty) -> Result<MemberListResponse, Problem> {
        todo!()
    }

    pub(super) async fn status(&self, request: Empty) -> Result<StatusResponse, Problem> {
        todo!()
    }

    pub(super) async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Problem> {
        todo!()
    }
}

/// The version of etcd whose API this is. From 3.5.13 on, Kubernetes sends progress requests.
pub(super) const VERSION: &str = "3.5.13";
