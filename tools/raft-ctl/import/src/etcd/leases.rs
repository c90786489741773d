//! Copies etcd's leases to the cluster under the same ids. In the cluster, a lease is a session.
//!
//! While the import runs, only etcd decides when a lease expires. So the import *holds* each lease
//! in the cluster by giving it a TTL of one day. When the import ends, it *releases* the leases by
//! restoring their real TTLs.
//!
//! A lease that the cluster already has is *foreign* if it has keys and isn't held, as it would be
//! after a killed import. Changing its TTL would change those keys, so that needs `--overwrite`.
//!
//! The lifecycle of a lease:
//!
//! 1. [`LeaseMirror::key_expiry`] queries etcd when the lease's first key is read.
//! 2. [`LeaseMirror::ensure_granted`] creates the lease in the cluster, before that key is written.
//! 3. During `--follow`, [`LeaseMirror::sweep`] revokes it if it has ended in etcd, and otherwise
//!    renews it.
//! 4. [`LeaseMirror::release`] starts its real TTL.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::time::{Duration, Instant};
use std::{mem, thread};

use raft_client::{Client, ClientError};
use raft_commands::etcd::lease_session_name;
use raft_commands::etcd::messages::{LeaseRequest, LeaseTimeToLiveResponse};
use raft_ctl_args::ImportArgs;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::error::CliError;
use raft_state::kv::Inspection;

use super::client::EtcdClient;
use super::grpc::RpcError;
use crate::lookup::MAX_KEYS_PER_LOOKUP;
use crate::source::RecordExpiry;

/// The lease id of a key without a lease.
const NO_LEASE: i64 = 0;

/// The TTL of a held lease. It runs out only if the import is killed.
const HOLD_TTL: Duration = Duration::from_secs(24 * 3600);

/// Subtracted from the TTL of a held lease to mark it. The TTLs of etcd are whole seconds.
const HOLD_MARK: Duration = Duration::from_millis(1);

/// The shortest timeout that a session can have.
const MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(1);

/// How many leases one sweep checks.
const LEASES_PER_SWEEP: usize = 100;

/// Large sets of leases are updated over several connections in parallel.
const MAX_CONNECTIONS: usize = 32;
const MIN_UPDATES_PER_CONNECTION: usize = 32;

/// A lease's state, as reported by etcd.
enum LeaseState {
    Live(Lease),
    /// The lease has expired or was revoked, so its keys count as expired.
    Expired,
}

struct Lease {
    granted_ttl: Duration,
    /// The remaining TTL when etcd was first queried.
    remaining_ttl: Duration,
    /// When the lease was last extended by [`HOLD_TTL`] in the cluster, or `None` if it doesn't
    /// exist there yet.
    held_at: Option<Instant>,
    is_foreign: bool,
}

/// The leases of the keys that were read so far.
pub(super) struct LeaseMirror {
    overwrites: bool,
    is_following: bool,
    /// The state of each lease when etcd was first queried. A sweep removes expired leases.
    by_id: BTreeMap<i64, LeaseState>,
    /// The next sweep starts after this id, or from the beginning if it is `None`.
    last_swept_id: Option<i64>,
}

/// The TTL that a lease gets when it is released.
#[derive(Clone, Copy)]
pub(super) enum ReleaseTtl {
    /// The full granted TTL, as after an etcd election. This is for clients that keep renewing the
    /// lease.
    Granted,
    /// The TTL that remained at the time of the snapshot.
    Remaining,
}

/// An update to a lease in the cluster.
#[derive(Clone, Copy)]
enum LeaseUpdate {
    /// Creates or renews the lease with this TTL.
    Extend(Duration),
    /// Replaces the lease's TTL with this shorter one.
    Shorten(Duration),
    /// Revokes the lease, and deletes its keys.
    Revoke,
}

impl LeaseMirror {
    pub(super) fn new(args: &ImportArgs) -> LeaseMirror {
        let (overwrites, is_following) = (args.overwrite, args.follow);
        LeaseMirror { overwrites, is_following, by_id: BTreeMap::new(), last_swept_id: None }
    }

    /// Returns the expiry of a key with this lease. etcd is queried only once per lease.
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

    /// Creates or renews these leases in the cluster, so that they are held. Skips unknown,
    /// expired and foreign leases, and those with at least half of [`HOLD_TTL`] remaining.
    pub(super) fn ensure_granted(
        &mut self,
        ids: Vec<i64>,
        context: &Context,
    ) -> Result<(), CliError> {
        if !self.overwrites {
            self.mark_foreign(&ids, context)?;
        }
        let mut updates = Vec::new();
        for id in ids {
            let Some(LeaseState::Live(lease)) = self.by_id.get_mut(&id) else { continue };
            let needs_renewal =
                lease.held_at.is_none_or(|held_at| held_at.elapsed() > HOLD_TTL / 2);
            if needs_renewal && !lease.is_foreign {
                lease.held_at = Some(Instant::now());
                updates
                    .push((id, LeaseUpdate::Extend(lease.granted_ttl.max(HOLD_TTL) - HOLD_MARK)));
            }
        }
        apply_updates(&updates, context)
    }

    /// Looks up those of the leases that this import doesn't hold yet.
    fn mark_foreign(&mut self, ids: &[i64], context: &Context) -> Result<(), CliError> {
        let is_new = |id: &i64| {
            matches!(self.by_id.get(id), Some(LeaseState::Live(Lease { held_at: None, .. })))
        };
        let new_ids: Vec<i64> = ids.iter().copied().filter(is_new).collect();
        for chunk in new_ids.chunks(MAX_KEYS_PER_LOOKUP) {
            for id in context.request(|client| find_foreign(chunk, client))? {
                // Unless it is held, the lease could expire in the cluster while etcd renews it.
                if self.is_following {
                    let message = format!("the cluster has other keys with etcd's lease {id:x}");
                    return Err(CliError::new(ErrorCode::Differs, message).hint(
                        "the import has stopped; --overwrite lets it change when those keys expire",
                    ));
                }
                if let Some(LeaseState::Live(lease)) = self.by_id.get_mut(&id) {
                    lease.is_foreign = true;
                }
            }
        }
        Ok(())
    }

    /// Queries etcd for the next few leases, revokes those that have expired there, and keeps
    /// holding the rest. Repeated sweeps cycle through all leases.
    pub(super) fn sweep(
        &mut self,
        etcd: &mut EtcdClient,
        context: &Context,
    ) -> Result<(), CliError> {
        let start = self.last_swept_id.map_or(Bound::Unbounded, Bound::Excluded);
        let unswept = self.by_id.range((start, Bound::Unbounded)).map(|(id, _lease)| *id);
        let ids: Vec<i64> = unswept.take(LEASES_PER_SWEEP).collect();
        let has_reached_end = ids.len() < LEASES_PER_SWEEP;
        self.last_swept_id = if has_reached_end { None } else { ids.last().copied() };

        let mut revocations = Vec::new();
        for &id in &ids {
            let current_state = fetch_lease(id, etcd).map_err(|error| etcd.to_cli_error(error))?;
            if matches!(current_state, LeaseState::Live(_)) {
                continue;
            }
            // A lease that had already expired when first queried was never created in the cluster.
            let previous_state = self.by_id.remove(&id);
            if matches!(previous_state, Some(LeaseState::Live(_))) {
                revocations.push((id, LeaseUpdate::Revoke));
            }
        }
        apply_updates(&revocations, context)?;
        self.ensure_granted(ids, context)
    }

    /// Restores the real TTLs of the held leases, so that they expire unless clients renew them.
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

fn find_foreign(ids: &[i64], client: &mut Client) -> Result<Vec<i64>, ClientError> {
    let names: Vec<_> = ids.iter().map(|id| lease_session_name(*id)).collect();
    let sessions = names.iter().map(|name| &name[..]).collect();
    let inspected = client.inspect(&Inspection { ranges: Vec::new(), sessions })?.answer;
    let mut foreign_ids = Vec::new();
    for ((id, name), session) in ids.iter().zip(&names).zip(inspected.sessions) {
        let Some(session) = session.filter(|session| !session.keys.is_empty()) else { continue };
        // In the middle of `LeaseUpdate::Shorten`, a lease has no timeout of its own.
        let is_held = session.timeout.subsec_nanos() != 0
            || (session.timeout == inspected.session_timeout
                && client.session_state(name)?.answer.is_some_and(|state| state.timeout.is_none()));
        if !is_held {
            foreign_ids.push(*id);
        }
    }
    Ok(foreign_ids)
}

fn fetch_lease(id: i64, etcd: &mut EtcdClient) -> Result<LeaseState, RpcError> {
    let LeaseTimeToLiveResponse { ttl, granted_ttl, .. } = etcd.with_retries(|etcd| {
        etcd.call("Lease/LeaseTimeToLive", &LeaseRequest { id, keys: false })
    })?;
    // Only `granted_ttl` shows that the lease is gone: `ttl` is also negative while etcd is late in
    // revoking it.
    if granted_ttl <= 0 {
        return Ok(LeaseState::Expired);
    }
    let granted = Duration::from_secs(granted_ttl.cast_unsigned());
    // etcd rounds down, and a lease must not expire early.
    let rounded_up = Duration::from_secs(ttl.max(0).cast_unsigned() + 1);
    Ok(LeaseState::Live(Lease {
        granted_ttl: granted,
        remaining_ttl: rounded_up.min(granted),
        held_at: None,
        is_foreign: false,
    }))
}

/// Applies `(lease id, update)` pairs on several threads.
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
        let session_name = lease_session_name(id);
        match apply_update(update, &session_name, &mut client) {
            // The leader may have changed. Updates are idempotent, so a retry is safe.
            Err(ClientError::Unknown(_)) => apply_update(update, &session_name, &mut client)?,
            result => result?,
        }
    }
    Ok(())
}

fn apply_update(
    update: LeaseUpdate,
    session_name: &[u8],
    client: &mut Client,
) -> Result<(), ClientError> {
    match update {
        LeaseUpdate::Extend(ttl) => {
            client.ensure_session(session_name, Some(ttl.max(MIN_SESSION_TIMEOUT)))?;
        }
        LeaseUpdate::Shorten(ttl) => {
            // A renewal never shortens a lease, so the first call clears the old timeout.
            client.ensure_session(session_name, None)?;
            client.ensure_session(session_name, Some(ttl.max(MIN_SESSION_TIMEOUT)))?;
        }
        LeaseUpdate::Revoke => {
            client.end_session(session_name)?;
        }
    }
    Ok(())
}
