//! Reports the certificates that the node and its clients use, so that `raft-ctl` can check the
//! rotation of a CA.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use raft_model::Time;
use raft_net::tls::{Certificate, Credentials};
use raft_wire::{CertificateReport, ClientGroup};

use super::connection_table::ConnectionTable;
use crate::connections::connection::ConnectionStage;
use crate::connections::transport::Transport;
use crate::driver::ClientId;

/// The maximum number of groups in a report. The chain of each may have 64 KiB.
const MAX_CLIENT_GROUPS: usize = 16;

/// The maximum number of holders that a group lists, and the maximum length of a name.
const MAX_HOLDERS: usize = 256;
const MAX_NAME_BYTES: usize = 200;

/// Builds a report without clients.
pub(crate) fn certificate_report(credentials: Option<&Credentials>) -> CertificateReport {
    let Some(credentials) = credentials else { return CertificateReport::default() };
    let (chain, cas) = (copy(credentials.chain()), copy(credentials.cas()));
    CertificateReport { chain, cas, ..CertificateReport::default() }
}

/// Adds all clients except `requester` to the report, grouped by issuer.
pub(crate) fn add_clients<S>(
    report: &mut CertificateReport,
    connections: &ConnectionTable<S>,
    requester: ClientId,
    now: Time,
) {
    // Many connections share a certificate and an address, and each such pair is parsed only once.
    let mut distinct = BTreeMap::new();
    for connection in connections.values() {
        let ConnectionStage::Client(client) = connection.stage else { continue };
        let Transport::Tls(session) = &connection.transport else { continue };
        let leaf = session.peer_certificates().and_then(<[_]>::first);
        let Some(leaf) = leaf.filter(|_| client != requester) else { continue };
        let idle = now.since(connection.traffic.last_request_at.unwrap_or(connection.opened_at));
        let key: (IpAddr, &[u8]) = (connection.remote_addr.ip(), leaf.as_ref());
        let (_, least_idle) = distinct.entry(key).or_insert((session, idle));
        *least_idle = idle.min(*least_idle);
    }
    let mut groups: BTreeMap<_, ClientGroup> = BTreeMap::new();
    for ((address, _), (session, idle)) in distinct {
        let peer = session.peer().zip(session.peer_certificates());
        let Some((certificate, chain)) = peer else { continue };
        // Successive intermediate CAs may have the same name.
        let intermediates: Vec<&[u8]> = chain.iter().skip(1).map(AsRef::as_ref).collect();
        let issuer = (session.peer_issuer(), intermediates);
        if groups.len() >= MAX_CLIENT_GROUPS && !groups.contains_key(&issuer) {
            report.has_more_clients = true;
            continue;
        }
        let new_group = || ClientGroup { chain: copy(chain), ..ClientGroup::default() };
        let group = groups.entry(issuer).or_insert_with(new_group);
        let holder = describe_client(certificate, address);
        if group.holders.len() >= MAX_HOLDERS && !group.holders.contains_key(&holder) {
            group.has_more = true;
            continue;
        }
        let least_idle = group.holders.entry(holder).or_insert(idle);
        *least_idle = idle.min(*least_idle);
    }
    report.clients = groups.into_values().collect();
}

fn describe_client(certificate: &Certificate, address: IpAddr) -> String {
    let subject = certificate.subjects(None).next();
    let name = subject.map_or_else(|| "a client".to_owned(), ToString::to_string);
    let name: String = name.escape_default().take(MAX_NAME_BYTES).collect();
    format!("{name} at {}", address.to_canonical())
}

fn copy(certificates: &[impl AsRef<[u8]>]) -> Vec<Bytes> {
    certificates.iter().map(|der| Bytes::copy_from_slice(der.as_ref())).collect()
}
