//! etcd's leases become leases of the cluster, with the same ids. While the import runs, only etcd
//! decides when they end: in the cluster they are *held*, with a time that won't pass.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::thread;
use std::time::{Duration, Instant};

use raft_node::client::{Client, Failure};
use raft_node::etcd::session_name;

use super::grpc::{self, Problem};
use super::messages::{LeaseRequest, LeaseTimeToLiveResponse};
use crate::context::Context;
use crate::error::CliError;
use crate::explain;
use crate::import::source::Life;

/// A held lease ends after this time if the import was killed.
const HOLD_TIME: Duration = Duration::from_secs(24 * 3600);

/// The shortest time that a session can have.
const MIN_TIME: Duration = Duration::from_secs(1);

/// How many leases a sweep looks at.
const SWEPT_LEASES: usize = 100;

/// How many connections change leases at a time.
const CONNECTIONS: usize = 32;

struct Lease {
    granted: Duration,
    /// The time that it had left when etcd was asked.
    left: Duration,
    held_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Leases {
    /// `None` if etcd has ended the lease before the import asked for it.
    all: BTreeMap<i64, Option<Lease>>,
    /// The last one that was swept.
    swept: Option<i64>,
}

impl Leases {
    /// The life of a key with this lease. etcd is asked about each lease once.
    pub(super) fn life(&mut self, id: i64, etcd: &mut grpc::Client) -> Result<Life, Problem> {
        if id == 0 {
            return Ok(Life::Permanent);
        }
        if let Entry::Vacant(entry) = self.all.entry(id) {
            entry.insert(ask(id, etcd)?);
        }
        Ok(if self.all[&id].is_some() { Life::Lease(id) } else { Life::Until(0) })
    }

    /// Opens those of these leases in the cluster that aren't held, or not for much longer.
    pub(super) fn hold(&mut self, ids: Vec<i64>, context: &Context) -> Result<(), CliError> {
        let mut due = Vec::new();
        for id in ids {
            if let Some(Some(lease)) = self.all.get_mut(&id)
                && lease.held_at.is_none_or(|at| at.elapsed() > HOLD_TIME / 2)
            {
                lease.held_at = Some(Instant::now());
                due.push((id, lease.granted.max(HOLD_TIME)));
            }
        }
        set(&due, false, context)
    }

    pub(super) fn ids(&self) -> Vec<i64> {
        self.all.keys().copied().collect()
    }

    /// Ends some of the leases that etcd has ended, and holds on to others. Each has its turn.
    pub(super) fn sweep(
        &mut self,
        etcd: &mut grpc::Client,
        context: &Context,
    ) -> Result<(), CliError> {
        let next = self
            .all
            .range((self.swept.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let ids: Vec<i64> = next.take(SWEPT_LEASES).map(|(id, _)| *id).collect();
        self.swept = ids.get(SWEPT_LEASES - 1).copied();
        let mut ended = Vec::new();
        for &id in &ids {
            if ask(id, etcd).map_err(|problem| etcd.explain(problem))?.is_none() {
                ended.extend(self.all.remove(&id).flatten().map(|_| (id, Duration::ZERO)));
            }
        }
        set(&ended, false, context)?;
        self.hold(ids, context)
    }

    /// Lets the leases run. If clients go on renewing them, they get their whole time, as after an
    /// election in etcd. Otherwise they get what was left.
    pub(super) fn release(&mut self, are_renewed: bool, context: &Context) -> Result<(), CliError> {
        let held = std::mem::take(&mut self.all).into_iter().filter_map(|(id, lease)| {
            let lease = lease.filter(|it| it.held_at.is_some())?;
            Some((id, if are_renewed { lease.granted } else { lease.left }))
        });
        set(&held.collect::<Vec<_>>(), true, context)
    }
}

fn ask(id: i64, etcd: &mut grpc::Client) -> Result<Option<Lease>, Problem> {
    let LeaseTimeToLiveResponse { ttl, granted_ttl } =
        etcd.patiently(|etcd| etcd.call("Lease/LeaseTimeToLive", &LeaseRequest { id }))?;
    let granted = Duration::from_secs(granted_ttl.max(1).cast_unsigned());
    // etcd rounds down. While it is late in revoking a lease, the time is negative.
    let left = Duration::from_secs(ttl.max(0).cast_unsigned() + 1).min(granted);
    Ok((granted_ttl > 0).then_some(Lease { granted, left, held_at: None }))
}

/// Gives each lease its time in the cluster. No time ends it.
fn set(leases: &[(i64, Duration)], shortens: bool, context: &Context) -> Result<(), CliError> {
    let set_some = |some: &[(i64, Duration)]| {
        let mut client = Client::with(context.options().with(&context.access));
        some.iter().try_for_each(|&(id, time)| {
            let name = session_name(id);
            let mut attempt = || {
                if time.is_zero() {
                    return client.end_session(&name);
                } else if shortens {
                    // The cluster only shortens the time of a lease by taking it away.
                    client.ensure_session(&name, None)?;
                }
                client.ensure_session(&name, Some(time.max(MIN_TIME)))
            };
            match attempt() {
                Err(Failure::Unknown(_)) => attempt().map(drop),
                result => result.map(drop),
            }
        })
    };
    let result = thread::scope(|scope| {
        let shares = leases.chunks(leases.len().div_ceil(CONNECTIONS).max(CONNECTIONS));
        let threads: Vec<_> = shares.map(|some| scope.spawn(|| set_some(some))).collect();
        threads.into_iter().try_for_each(|it| it.join().expect("it doesn't panic"))
    });
    result.map_err(|failure| explain::failed(&failure, context))
}
