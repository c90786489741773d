//! Copies etcd's leases to the cluster, with the same ids. There, a lease is a session.
//!
//! While the import runs, only etcd decides when a lease ends. So the cluster *holds* each one: it gives
//! it a day to live. When the import ends, it *releases* them: each gets its true time to live.
//!
//! The life of a lease here:
//!
//! 1. [`LeaseMirror::key_expiry`] asks etcd about it, when the first key with it is read.
//! 2. [`LeaseMirror::hold`] creates it in the cluster, before that key is written.
//! 3. During `--follow`, [`LeaseMirror::sweep`] revokes it if it has ended in etcd, and otherwise renews it.
//! 4. [`LeaseMirror::release`] starts its true time to live.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::time::{Duration, Instant};
use std::{mem, thread};

use raft_client::{Client, ClientError};
use raft_commands::etcd::lease_session_name;
use raft_commands::etcd::messages::{LeaseRequest, LeaseTimeToLiveResponse};

use super::client::EtcdClient;
use super::grpc::RpcError;
use crate::context::Context;
use crate::diagnose;
use crate::error::CliError;
use crate::import::source::RecordExpiry;

/// The lease id of a key that has none.
const NO_LEASE: i64 = 0;

/// The time to live of a held lease. It expires only if the import was killed.
const HOLD_TTL: Duration = Duration::from_secs(24 * 3600);

/// The shortest timeout that a session can have.
const MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(1);

/// How many leases one sweep checks.
const LEASES_PER_SWEEP: usize = 100;

/// Many leases are changed over several connections at once.
const MAX_CONNECTIONS: usize = 32;
const MIN_UPDATES_PER_CONNECTION: usize = 32;

/// What etcd has said about a lease.
enum LeaseState {
    Live(Lease),
    /// It has expired or was revoked, so its keys count as expired.
    Expired,
}

struct Lease {
    /// The time to live with which etcd has granted it.
    granted_ttl: Duration,
    /// The time that it had left when etcd was first asked.
    remaining_ttl: Duration,
    /// When it last got [`HOLD_TTL`] in the cluster. `None` if the cluster doesn't have it yet.
    held_at: Option<Instant>,
}

/// The leases of the keys that were read so far.
#[derive(Default)]
pub(super) struct LeaseMirror {
    /// The state of each lease when etcd was first asked. A sweep removes those that have ended.
    by_id: BTreeMap<i64, LeaseState>,
    /// The next sweep begins after this id, or else at the first.
    last_swept: Option<i64>,
}

/// The time to live with which a released lease starts.
#[derive(Clone, Copy)]
pub(super) enum ReleaseTtl {
    /// All that was granted, as after an election in etcd. This is for clients that go on renewing it.
    Granted,
    /// What it had left in the snapshot.
    Remaining,
}

/// A change of a lease in the cluster.
#[derive(Clone, Copy)]
enum LeaseUpdate {
    /// Create the lease, or renew it, with this time to live.
    Extend(Duration),
    /// Give it this time to live, although it has a longer one.
    Shorten(Duration),
    /// End it, and delete its keys.
    Revoke,
}

impl LeaseMirror {
    /// The life of a key with this lease. etcd is asked about each lease only once.
    pub(super) fn key_expiry(
        &mut self,
        id: i64,
        etcd: &mut EtcdClient,
    ) -> Result<RecordExpiry, RpcError> {
        if id == NO_LEASE {
            return Ok(RecordExpiry::Permanent);
        }
        let state = match self.by_id.entry(id) {
            Entry::Occupied(occupied) => occupied.into_mut(),
            Entry::Vacant(vacant) => vacant.insert(fetch_lease(id, etcd)?),
        };
        match state {
            LeaseState::Live(_) => Ok(RecordExpiry::Lease(id)),
            LeaseState::Expired => Ok(RecordExpiry::EXPIRED),
        }
    }

    pub(super) fn ids(&self) -> Vec<i64> {
        self.by_id.keys().copied().collect()
    }

    /// Holds these leases in the cluster. It skips unknown and ended ones, and those that still
    /// have half of [`HOLD_TTL`].
    pub(super) fn hold(&mut self, ids: Vec<i64>, context: &Context) -> Result<(), CliError> {
        let mut updates = Vec::new();
        for id in ids {
            let Some(LeaseState::Live(lease)) = self.by_id.get_mut(&id) else { continue };
            let needs_renewal =
                lease.held_at.is_none_or(|held_at| held_at.elapsed() > HOLD_TTL / 2);
            if needs_renewal {
                lease.held_at = Some(Instant::now());
                updates.push((id, LeaseUpdate::Extend(lease.granted_ttl.max(HOLD_TTL))));
            }
        }
        apply_updates(&updates, context)
    }

    /// Asks etcd about the next few leases. It revokes those that have ended there, and keeps holding
    /// the others. Repeated sweeps go through all leases in turn.
    pub(super) fn sweep(
        &mut self,
        etcd: &mut EtcdClient,
        context: &Context,
    ) -> Result<(), CliError> {
        let start = self.last_swept.map_or(Bound::Unbounded, Bound::Excluded);
        let unswept = self.by_id.range((start, Bound::Unbounded)).map(|(id, _lease)| *id);
        let ids: Vec<i64> = unswept.take(LEASES_PER_SWEEP).collect();
        let has_reached_end = ids.len() < LEASES_PER_SWEEP;
        self.last_swept = if has_reached_end { None } else { ids.last().copied() };

        let mut revocations = Vec::new();
        for &id in &ids {
            let current_state = fetch_lease(id, etcd).map_err(|error| etcd.to_cli_error(error))?;
            if matches!(current_state, LeaseState::Live(_)) {
                continue;
            }
            // A lease that had already ended when etcd was first asked never got into the cluster.
            let previous_state = self.by_id.remove(&id);
            if matches!(previous_state, Some(LeaseState::Live(_))) {
                revocations.push((id, LeaseUpdate::Revoke));
            }
        }
        apply_updates(&revocations, context)?;
        self.hold(ids, context)
    }

    /// Gives the held leases their true times to live, so that they expire unless clients renew them.
    pub(super) fn release(
        &mut self,
        policy: ReleaseTtl,
        context: &Context,
    ) -> Result<(), CliError> {
        let mut updates = Vec::new();
        for (id, state) in mem::take(&mut self.by_id) {
            let LeaseState::Live(lease) = state else { continue };
            let is_in_cluster = lease.held_at.is_some();
            if !is_in_cluster {
                continue;
            }
            let ttl = match policy {
                ReleaseTtl::Granted => lease.granted_ttl,
                ReleaseTtl::Remaining => lease.remaining_ttl,
            };
            updates.push((id, LeaseUpdate::Shorten(ttl)));
        }
        apply_updates(&updates, context)
    }
}

/// Asks etcd about a lease.
fn fetch_lease(id: i64, etcd: &mut EtcdClient) -> Result<LeaseState, RpcError> {
    let LeaseTimeToLiveResponse { ttl, granted_ttl, .. } = etcd.with_retries(|etcd| {
        etcd.call("Lease/LeaseTimeToLive", &LeaseRequest { id, keys: false })
    })?;
    // Only `granted_ttl` shows the end: `ttl` is also negative while etcd is late in revoking a lease.
    if granted_ttl <= 0 {
        return Ok(LeaseState::Expired);
    }
    let granted = Duration::from_secs(granted_ttl.cast_unsigned());
    // etcd rounds down, and a lease must not end early.
    let rounded_up = Duration::from_secs(ttl.max(0).cast_unsigned() + 1);
    Ok(LeaseState::Live(Lease {
        granted_ttl: granted,
        remaining_ttl: rounded_up.min(granted),
        held_at: None,
    }))
}

/// Applies each change to the lease with its id, on several threads.
fn apply_updates(updates: &[(i64, LeaseUpdate)], context: &Context) -> Result<(), CliError> {
    let chunk_size = updates.len().div_ceil(MAX_CONNECTIONS).max(MIN_UPDATES_PER_CONNECTION);
    let result = thread::scope(|scope| {
        let mut threads = Vec::new();
        for chunk in updates.chunks(chunk_size) {
            threads.push(scope.spawn(move || apply_chunk(chunk, context)));
        }
        threads.into_iter().try_for_each(|thread| thread.join().expect("a client doesn't panic"))
    });
    result.map_err(|error| diagnose::to_cli_error(&error, context))
}

fn apply_chunk(updates: &[(i64, LeaseUpdate)], context: &Context) -> Result<(), ClientError> {
    let mut client = Client::from_setup(context.client_setup());
    for &(id, update) in updates {
        let session = lease_session_name(id);
        match apply_update(update, &session, &mut client) {
            // The leader may have changed. A change does no harm if it takes effect twice.
            Err(ClientError::Unknown(_)) => apply_update(update, &session, &mut client)?,
            result => result?,
        }
    }
    Ok(())
}

fn apply_update(
    update: LeaseUpdate,
    session: &[u8],
    client: &mut Client,
) -> Result<(), ClientError> {
    match update {
        LeaseUpdate::Extend(ttl) => {
            client.ensure_session(session, Some(ttl.max(MIN_SESSION_TIMEOUT)))?;
        }
        LeaseUpdate::Shorten(ttl) => {
            // The cluster shortens the timeout of a lease only if the old one is removed first.
            client.ensure_session(session, None)?;
            client.ensure_session(session, Some(ttl.max(MIN_SESSION_TIMEOUT)))?;
        }
        LeaseUpdate::Revoke => {
            client.end_session(session)?;
        }
    }
    Ok(())
}
