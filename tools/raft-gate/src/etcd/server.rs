//! Accepts connections.

use std::net::TcpListener;
use std::sync::Arc;

use raft_node::client::{Access, Options};
use raft_node::config;
use raft_node::tls::ServerCertificate;

use super::metrics::Metrics;
use crate::cluster::Cluster;
use crate::exit::Exit;

pub(crate) const DESCRIPTORS: u64 = 1400;

#[derive(Debug)]
pub(crate) struct Etcd {}

impl Etcd {
    pub(crate) fn start(
        (listener, certificate): (TcpListener, Option<ServerCertificate>),
        (options, access): (&Options, &Access),
        settings: &config::Gate,
        cluster: Arc<Cluster>,
    ) -> Result<Etcd, Exit> {
        todo!()
    }

    pub(crate) fn metrics(&self) -> Arc<Metrics> {
        todo!()
    }

    pub(crate) fn begin_to_stop(&self) {}

    pub(crate) fn has_stopped(&self) -> bool {
        todo!()
    }

    pub(crate) fn sessions(&self) -> Vec<(Access, Vec<u8>)> {
        todo!()
    }
}
