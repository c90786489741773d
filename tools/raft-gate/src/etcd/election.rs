//! The services Lock and Election.

use raft_node::etcd::problem::Problem;

use super::api::{Call, Messages};
use super::messages::*;

impl Call {
    pub(super) async fn lock(&self, request: LockRequest) -> Result<LockResponse, Problem> {
        todo!()
    }

    pub(super) async fn unlock(&self, request: UnlockRequest) -> Result<Headed, Problem> {
        todo!()
    }

    pub(super) async fn campaign(
        &self,
        request: CampaignRequest,
    ) -> Result<CampaignResponse, Problem> {
        todo!()
    }

    pub(super) async fn proclaim(&self, request: ProclaimRequest) -> Result<Headed, Problem> {
        todo!()
    }

    pub(super) async fn leader(&self, request: LeaderRequest) -> Result<LeaderResponse, Problem> {
        todo!()
    }

    pub(super) async fn resign(&self, request: ProclaimRequest) -> Result<Headed, Problem> {
        todo!()
    }

    pub(super) fn observe(self, request: LeaderRequest) -> Messages<LeaderResponse> {
        todo!()
    }
}
