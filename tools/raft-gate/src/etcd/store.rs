//! The store, as etcd's API sees it: what is read, and changes that depend on it.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use raft_node::client::{Client, Failure, InspectedKey, KeyLife};
use raft_node::kv::{
    Action, Comparand, Condition, Inspection, KeyRange, LEASE_PREFIX, MAX_KEYS, Operation,
    RangeQuery, Sign, TokenHash, TransactionBuilder,
};
use raft_node::model::{Index, LogId, LogTime, Term};

use super::fields::{Bytes, Long};
use super::messages::KeyValue;
use super::problem::{Code, LEASE_NOT_FOUND, NO_LEADER, Problem, TOO_MANY_OPS};
use super::txn::{Change, Changes, Keys, within};

/// The most bytes of keys and values that one answer has.
const MAX_ANSWER_BYTES: u32 = 32 << 20;

/// A session that wasn't used for so long isn't used again: the cluster evicts it when it was idle
/// for its timeout, which is an hour unless the cluster was bootstrapped with another one.
const FRESH_SESSION: Duration = Duration::from_secs(600);

/// The most keys that one answer has. Each takes some 400 bytes beside its own.
const MAX_ANSWER_KEYS: u32 = 300_000;

/// A session in which a client makes changes.
#[derive(Debug)]
pub(super) struct OwnSession {
    name: Vec<u8>,
    /// When it was used last; `None` if it isn't open.
    used: Option<Instant>,
}

impl OwnSession {
    pub(super) fn new() -> OwnSession {
        let name = format!("gate-etcd-{:016x}", rand::random::<u64>()).into_bytes();
        OwnSession { name, used: None }
    }

    /// The session of another client, which then replaces this one.
    pub(super) fn handed_on(self) -> OwnSession {
        OwnSession { used: None, ..self }
    }

    /// Its name, if it is open.
    pub(super) fn open_name(&self) -> Option<&[u8]> {
        self.used.map(|_| &self.name[..])
    }
}

/// A connection to the cluster, for one request.
pub(super) struct Store<'a> {
    pub(super) client: &'a mut Client,
    pub(super) session: &'a mut OwnSession,
}

/// Several ranges and leases, as of one entry.
#[derive(Debug)]
pub(super) struct View {
    /// The last entry whose changes are seen.
    pub(super) id: LogId,
    pub(super) keys: Keys,
    /// When each lease was granted.
    leases: HashMap<Long, LogTime>,
}

impl View {
    pub(super) fn new(id: LogId, keys: impl IntoIterator<Item = KeyValue>) -> View {
        let keys = keys.into_iter().map(|it| (it.key.0.clone(), it)).collect();
        View { id, keys, leases: HashMap::new() }
    }
}

#[derive(Debug)]
pub(super) struct FirstKeys {
    pub(super) id: LogId,
    pub(super) keys: Vec<KeyValue>,
    /// Whether the range has more.
    pub(super) has_more: bool,
    /// How many keys the range has, if they were counted.
    pub(super) count: usize,
}

impl Store<'_> {
    /// Reads these ranges and leases at one index.
    pub(super) fn view(
        &mut self,
        ranges: &HashSet<KeyRange>,
        leases: &HashSet<Long>,
    ) -> Result<View, Problem> {
        if ranges.len().max(leases.len()) > MAX_KEYS as usize {
            return Err(TOO_MANY_OPS);
        }
        let share = u32::try_from(ranges.len().max(1)).unwrap_or(u32::MAX);
        let names: Vec<Vec<u8>> = leases.iter().copied().map(session_name).collect();
        let (limit, max_bytes) = (MAX_ANSWER_KEYS / share, MAX_ANSWER_BYTES / share);
        let ranges = ranges.iter().map(|it| RangeQuery { limit, max_bytes, ..query(it) }).collect();
        let inspection = Inspection { ranges, sessions: names.iter().map(Vec::as_slice).collect() };
        let found = self.client.inspect(&inspection)?.answer;
        if found.ranges.iter().any(|range| range.has_more) {
            return Err(too_much());
        }
        let keys = found.ranges.into_iter().flat_map(|range| range.keys).map(KeyValue::from);
        let granted = leases.iter().zip(found.sessions);
        let granted = granted.filter_map(|(lease, it)| Some((*lease, it?.opened_at)));
        Ok(View { leases: granted.collect(), ..View::new(found.id, keys) })
    }

    /// What is known of these keys now, without their values.
    pub(super) fn states(&mut self, keys: &HashSet<KeyRange>) -> Result<Keys, Problem> {
        let mut states = Keys::new();
        let queries = keys.iter().map(|key| RangeQuery { keys_only: true, ..query(key) });
        for ranges in queries.collect::<Vec<_>>().chunks(MAX_KEYS as usize) {
            let inspection = Inspection { ranges: ranges.to_vec(), sessions: Vec::new() };
            let found = self.client.inspect(&inspection)?.answer.ranges;
            let keys = found.into_iter().flat_map(|range| range.keys).map(KeyValue::from);
            states.extend(keys.map(|it| (it.key.0.clone(), it)));
        }
        Ok(states)
    }

    /// The user to whom a token belongs, and whether permissions are on.
    pub(super) fn owner(&mut self, token: &str) -> Result<(Option<String>, bool), Problem> {
        let known = self.client.known_users(&[TokenHash::of(token.as_bytes())])?.answer;
        Ok((known.owners.into_iter().next().flatten(), known.is_enabled))
    }

    /// The term of the leader that a majority follows. Unlike [`Store::now`], this needs no permission.
    pub(super) fn term(&mut self) -> Result<Term, Problem> {
        let confirmed = self.client.known_users(&[])?.read_index;
        let status = self.client.status()?;
        // Another node may have answered, which lags. And the term of a candidate may never get a leader.
        let is_current = status.applied >= confirmed && status.leader.is_some();
        is_current.then_some(status.term).ok_or(NO_LEADER)
    }

    /// The last entry of the store.
    pub(super) fn now(&mut self) -> Result<LogId, Problem> {
        Ok(self.client.inspect(&Inspection::default())?.answer.id)
    }

    /// Reads the first keys of a range, as many as are asked for.
    pub(super) fn first_keys(&mut self, query: &RangeQuery<'_>) -> Result<FirstKeys, Problem> {
        let wanted = query.limit;
        let limit = wanted.min(MAX_ANSWER_KEYS);
        let query = RangeQuery { limit, max_bytes: MAX_ANSWER_BYTES, ..*query };
        let inspection = Inspection { ranges: vec![query], sessions: Vec::new() };
        let found = self.client.inspect(&inspection)?.answer;
        let range = found.ranges.into_iter().next().unwrap_or_default();
        if range.has_more && range.keys.len() < wanted as usize {
            return Err(too_much());
        }
        let count = usize::try_from(range.count).unwrap_or(usize::MAX);
        let keys = range.keys.into_iter().map(KeyValue::from).collect();
        Ok(FirstKeys { id: found.id, keys, has_more: range.has_more, count })
    }

    /// Makes the changes if all that they depend on is as it was seen. Otherwise nothing is done, and
    /// the answer is `None`.
    pub(super) fn commit(
        &mut self,
        view: &View,
        seen: &HashSet<KeyRange>,
        changes: &Changes,
    ) -> Result<Option<LogId>, Problem> {
        let mut builder = TransactionBuilder::default();
        let mut deleted = HashSet::new();
        for range in seen {
            builder.require(&unchanged(range, &view.keys));
            let found = within(&view.keys, range);
            let is_deleted = |it: &&KeyValue| changes.get(&it.key.0) == Some(&Change::Delete);
            if found.len() > 1 && found.iter().all(is_deleted) {
                // It comes before all puts, so it deletes just these keys.
                let (from, to) = (range.from(), range.to().unwrap_or_default());
                let most = u32::try_from(found.len()).unwrap_or(u32::MAX);
                builder.then_do(&Action::DeleteRange { from, to, most });
                deleted.extend(found.iter().map(|it| &it.key.0));
            }
        }
        let mut leases = HashSet::new();
        for (key, change) in changes {
            match change {
                Change::Put(now) => {
                    put(&mut builder, key, &now.value.0, now.lease);
                    leases.insert(now.lease);
                }
                Change::Replace(now) => {
                    builder.then_do(&Action::Replace { key, value: &now.value.0 });
                }
                Change::Delete if deleted.contains(key) => {}
                Change::Delete => {
                    builder.then_do(&Action::Change(Operation::Delete { key }));
                }
            }
        }
        for lease in leases.into_iter().filter(|lease| lease.0 != 0) {
            let opened_at = view.leases.get(&lease).ok_or(LEASE_NOT_FOUND)?;
            let (key, operand) = (&session_name(lease), Comparand::SessionOpened(*opened_at));
            builder.require(&Condition { key, sign: Sign::Equal, operand });
        }
        self.transact(&builder)
    }

    /// Sets the value of a key, whatever it is now.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8], lease: Long) -> Result<LogId, Problem> {
        let mut builder = TransactionBuilder::default();
        if lease.0 != 0 {
            let (key, operand) = (&session_name(lease), Comparand::SessionOpened(LogTime(0)));
            builder.require(&Condition { key, sign: Sign::NotEqual, operand });
        }
        put(&mut builder, key, value, lease);
        self.transact(&builder)?.ok_or(LEASE_NOT_FOUND)
    }

    /// Makes changes, and returns their entry; `None` if the conditions didn't hold.
    fn transact(&mut self, builder: &TransactionBuilder) -> Result<Option<LogId>, Problem> {
        let transaction = builder.transaction().map_err(|_| TOO_MANY_OPS)?;
        let done = self.change(|client| client.transact(&transaction))?;
        Ok(done.answer.matched.then_some(done.id))
    }

    /// Makes a change that takes effect once, even if its answer is lost and it is sent again.
    pub(super) fn change<T>(
        &mut self,
        change: impl Fn(&mut Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let result = self.change_once(&change);
        // The cluster has evicted the session, or was restored from an earlier backup. If that was the
        // answer to the first attempt, nothing was done.
        let is_refused = |it: &Failure| it.is_by_end_of_session() && it.tried().is_empty();
        if result.as_ref().is_err_and(is_refused) { self.change_once(&change) } else { result }
    }

    fn change_once<T>(
        &mut self,
        change: impl Fn(&mut Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if self.session.used.is_none_or(|used| used.elapsed() >= FRESH_SESSION) {
            self.session.used = None;
            self.client.open_session(&self.session.name)?;
        }
        let result = change(self.client);
        let has_ended = result.as_ref().is_err_and(Failure::is_by_end_of_session);
        self.session.used = (!has_ended).then(Instant::now);
        result
    }
}

fn put(builder: &mut TransactionBuilder, key: &[u8], value: &[u8], lease: Long) {
    match lease {
        Long(0) => builder.then_do(&Action::Change(Operation::Put { key, value })),
        _ => builder.then_do(&Action::PutWithSession { key, value, session: &session_name(lease) }),
    };
}

/// Asks for all keys of a range.
pub(super) fn query(range: &KeyRange) -> RangeQuery<'_> {
    RangeQuery::new(range.from(), range.to().unwrap_or_default())
}

/// The condition that a range is as it was read.
fn unchanged<'a>(range: &'a KeyRange, keys: &Keys) -> Condition<'a> {
    let found = within(keys, range);
    let newest = found.iter().map(|it| it.mod_revision.0).max().unwrap_or(0);
    let newest = Index(newest.cast_unsigned());
    let operand = if *range == KeyRange::key(range.from()) {
        Comparand::ModIndex(newest)
    } else {
        let keys = u32::try_from(found.len()).unwrap_or(u32::MAX);
        Comparand::Range { to: range.to().unwrap_or_default(), keys, newest }
    };
    Condition { key: range.from(), sign: Sign::Equal, operand }
}

fn too_much() -> Problem {
    let text = format!(
        "the answer would have more than {} MiB or {MAX_ANSWER_KEYS} keys: use limit, keys_only or \
         count_only",
        MAX_ANSWER_BYTES >> 20
    );
    Problem::new(Code::ResourceExhausted, text)
}

pub(super) fn session_name(lease: Long) -> Vec<u8> {
    [LEASE_PREFIX, format!("{:016x}", lease.0).as_bytes()].concat()
}

/// The lease to which a key belongs; 0 if there is none.
pub(super) fn lease_of(life: &KeyLife) -> Long {
    let KeyLife::WithSession(name) = life else { return Long(0) };
    let number = name.strip_prefix(LEASE_PREFIX).and_then(|number| str::from_utf8(number).ok());
    let number = number.and_then(|number| u64::from_str_radix(number, 16).ok());
    Long(number.unwrap_or(0).cast_signed())
}

impl From<InspectedKey> for KeyValue {
    fn from(key: InspectedKey) -> KeyValue {
        KeyValue {
            key: Bytes(key.key),
            create_revision: Long::of(key.created.0),
            mod_revision: Long::of(key.mod_index.0),
            version: Long::of(key.version),
            value: Bytes(key.value.unwrap_or_default()),
            lease: lease_of(&key.life),
        }
    }
}
