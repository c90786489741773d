//! Leases, which are sessions of the store.

use raft_node::etcd::problem::Problem;

use super::api::{Call, Messages};
use super::messages::*;

impl Call {
    pub(super) async fn lease_grant(
        &self,
        request: LeaseGrantRequest,
    ) -> Result<LeaseResponse, Problem> {
        todo!()
    }

    pub(super) async fn lease_revoke(&self, request: LeaseRequest) -> Result<Headed, Problem> {
        todo!()
    }

    pub(super) async fn lease_time_to_live(
        &self,
        request: LeaseRequest,
    ) -> Result<LeaseTimeToLiveResponse, Problem> {
        todo!()
    }

    pub(super) async fn lease_leases(
        &self,
        request: Empty,
    ) -> Result<LeaseLeasesResponse, Problem> {
        todo!()
    }

    pub(super) fn lease_keep_alive(
        self,
        requests: Messages<LeaseRequest>,
    ) -> Messages<LeaseResponse> {
        todo!()
    }
}
