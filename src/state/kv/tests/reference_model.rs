//! A deliberately simple reference model of the state machine. It shares no data, maintains no
//! running totals, and uses linear searches.
//!
//! Limits, tags and feature levels appear as literals; docs/specs/state-machine.md specifies them. A
//! *lease* is a session that implements an etcd lease.

mod transactions;

use raft_model::Hash128;

use super::*;

#[derive(Clone, Debug, Default)]
pub(super) struct ReferenceModel {
    /// The value, version and modification index of each key.
    pub(super) map: BTreeMap<Vec<u8>, (Vec<u8>, u64, u64)>,
    sessions: Vec<ModelSession>,
    /// The latest open time of an evicted session.
    eviction_watermark: u64,
    settings: Settings,
    /// The index of the current entry.
    index: u64,
    time: u64,
    feature_level: u32,
    /// The index of the entry that created each key, or 1 if the key was overwritten before
    /// level 5.
    pub(super) create_indexes: BTreeMap<Vec<u8>, u64>,
    /// The user who sends the next command.
    pub(super) user: Option<&'static str>,
    /// The keys that expire.
    expiries: BTreeMap<Vec<u8>, ModelExpiry>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum ModelExpiry {
    Time(u64),
    Session(Vec<u8>),
}

#[derive(Clone, Debug)]
struct ModelSession {
    name: Vec<u8>,
    opened_at: u64,
    lowest_seq: u64,
    is_closed: bool,
    owner: Option<&'static str>,
    /// The index of the entry at which the session was last active.
    active_index: u64,
    active_time: u64,
    timeout: Option<Duration>,
    /// By sequence number: the index of the entry that executed the command, and the cached
    /// response.
    responses: BTreeMap<u64, (u64, Vec<u8>)>,
}

impl ReferenceModel {
    fn start_entry(&mut self, time: u64) {
        self.index += 1;
        self.time = self.time.max(time);
        self.expire_sessions();
        self.remove_keys_if(
            |expiry| matches!(expiry, ModelExpiry::Time(expires_at) if *expires_at <= time),
        );
    }

    fn expire_sessions(&mut self) {
        let (default_timeout, now) = (self.settings.session_timeout, self.time);
        let level = self.feature_level;
        self.evict_sessions_if(|session| {
            let is_uncapped = level >= 8 && !session.is_closed && is_lease(&session.name);
            let timeout = session
                .timeout
                .filter(|requested| is_uncapped || *requested < default_timeout)
                .unwrap_or(default_timeout);
            session.active_time + timeout.as_nanos() as u64 <= now
        });
    }

    pub(super) fn apply_settings(&mut self, time: u64, settings: Settings) {
        self.start_entry(time);
        self.settings = settings;
        self.expire_sessions();
        self.evict_excess_sessions();
    }

    pub(super) fn raise_feature_level(&mut self, time: u64, level: u32) {
        self.start_entry(time);
        self.feature_level = self.feature_level.max(level);
    }

    /// Returns the index of the entry that executed the command, and the encoded response.
    pub(super) fn apply_command(&mut self, time: u64, command: &Command<'_>) -> (Index, Vec<u8>) {
        self.start_entry(time);
        // `[19]` is the response to using another user's session, and 4,096 is the number of value
        // bytes that a response may contain.
        let (index, response) = match command {
            _ if self.uses_foreign_session(command) => (self.index, vec![19]),
            Command::Change { session: None, operation } => {
                (self.index, encode_response(&self.apply_operation(operation, None, &mut 4096)))
            }
            Command::Change { session: Some(header), operation } => self
                .execute_once(header, |model| {
                    model.apply_operation(operation, Some(header.id.name), &mut 4096)
                }),
            Command::Transact { session: None, transaction } => {
                (self.index, encode_response(&self.transact(transaction, None, &mut 4096)))
            }
            Command::Transact { session: Some(header), transaction } => self
                .execute_once(header, |model| {
                    model.transact(transaction, Some(header.id.name), &mut 4096)
                }),
            Command::OpenSession { id, timeout } => {
                (self.index, encode_response(&self.open_session(id, *timeout)))
            }
            Command::CloseSession(id) => (self.index, encode_response(&self.close_session(id))),
        };
        self.evict_excess_sessions();
        (Index(index), response)
    }

    /// Whether the command names an open session that another user has opened.
    fn uses_foreign_session(&self, command: &Command<'_>) -> bool {
        let mut names = match command {
            Command::Change { session, .. } | Command::Transact { session, .. } => {
                Vec::from_iter(session.map(|header| header.id.name))
            }
            Command::OpenSession { id, .. } | Command::CloseSession(id) => vec![id.name],
        };
        let mut actions = match command {
            Command::Transact { transaction, .. } => vec![Action::Nested(*transaction)],
            _ => Vec::new(),
        };
        while let Some(action) = actions.pop() {
            match action {
                Action::Nested(txn) => actions.extend(txn.actions(true).chain(txn.actions(false))),
                Action::PutWithSession { session, .. } => names.push(session),
                _ => {}
            }
        }
        let mut owners = names.iter().filter_map(|name| self.find_open_session(name)?.owner);
        self.user.is_some_and(|user| owners.any(|owner| owner != user))
    }

    /// Executes a command in its session, unless the session rejects it or has cached its response.
    fn execute_once(
        &mut self,
        header: &SessionHeader<'_>,
        execute: impl FnOnce(&mut ReferenceModel) -> Response<'static>,
    ) -> (u64, Vec<u8>) {
        let reject = |rejection| encode_response(&Response::Refused(rejection));
        let id = &header.id;
        if self.find_session(id).is_none() {
            if let Err(rejection) = self.check_open_and_lease_limit(id, header.number == 1, false) {
                return (self.index, reject(rejection));
            }
            self.insert_session(id, None);
        }
        let (index, time) = (self.index, self.time);
        let session = self.find_session(id).unwrap();
        if session.is_closed {
            return (index, reject(CommandRejection::SessionForgotten));
        }
        let lowest = session.lowest_seq;
        if header.number < lowest {
            return (index, reject(CommandRejection::NumberForgotten { lowest }));
        }
        let lowest = lowest.max(header.lowest);
        // The window spans 1,024 sequence numbers.
        if header.number > lowest + 1023 {
            return (index, reject(CommandRejection::AboveWindow { lowest }));
        }
        session.lowest_seq = lowest;
        session.responses.retain(|seq, _| *seq >= lowest);
        (session.active_index, session.active_time) = (index, time);
        if let Some((executed_at, response)) = session.responses.get(&header.number) {
            return (*executed_at, response.clone());
        }
        let response = encode_response(&execute(self));
        self.find_session(id).unwrap().responses.insert(header.number, (index, response.clone()));
        while self.cached_response_bytes() > self.settings.max_answer_bytes {
            let session = self.find_session(id).unwrap();
            let oldest_seq = *session.responses.keys().next().unwrap();
            if oldest_seq >= header.number {
                break;
            }
            session.responses.remove(&oldest_seq);
            session.lowest_seq = oldest_seq + 1;
        }
        (index, response)
    }

    fn cached_response_bytes(&self) -> u64 {
        let responses = self.sessions.iter().flat_map(|session| session.responses.values());
        // Each response has 64 bytes of overhead.
        responses.map(|(_, response)| response.len() as u64 + 64).sum()
    }

    fn open_session(&mut self, id: &SessionId<'_>, timeout: Option<Duration>) -> Response<'static> {
        let (index, time) = (self.index, self.time);
        let never_shortens = self.feature_level >= 8 && is_lease(id.name) && timeout.is_some();
        if let Some(session) = self.find_session(id) {
            if session.is_closed {
                return Response::Refused(CommandRejection::SessionForgotten);
            }
            (session.active_index, session.active_time) = (index, time);
            session.timeout = if never_shortens { timeout.max(session.timeout) } else { timeout };
            return Response::SessionOpened;
        }
        match self.check_open_and_lease_limit(id, true, true) {
            Ok(()) => {
                self.insert_session(id, timeout);
                Response::SessionOpened
            }
            Err(rejection) => Response::Refused(rejection),
        }
    }

    fn close_session(&mut self, id: &SessionId<'_>) -> Response<'static> {
        if self.find_session(id).is_none() {
            match self.check_open(id, true, false) {
                Ok(()) => self.insert_session(id, None),
                Err(CommandRejection::SessionForgotten) => return Response::SessionClosed,
                Err(rejection) => return Response::Refused(rejection),
            }
        }
        let (index, time) = (self.index, self.time);
        let session = self.find_session(id).unwrap();
        session.is_closed = true;
        session.responses.clear();
        (session.active_index, session.active_time) = (index, time);
        self.remove_session_keys(id.name);
        Response::SessionClosed
    }

    /// Whether a command may open a session that doesn't exist.
    fn check_open(
        &self,
        id: &SessionId<'_>,
        can_open: bool,
        can_replace: bool,
    ) -> Result<(), CommandRejection> {
        let same_name_session = self.sessions.iter().find(|session| session.name == id.name);
        if !can_open
            || id.opened_at.0 <= self.eviction_watermark
            || same_name_session
                .is_some_and(|same_name_session| same_name_session.opened_at > id.opened_at.0)
        {
            return Err(CommandRejection::SessionForgotten);
        }
        if id.opened_at.0 > self.time {
            return Err(CommandRejection::OpeningAhead { now: LogTime(self.time) });
        }
        match same_name_session {
            Some(same_name_session)
                if !same_name_session.is_closed
                    && (!can_replace || self.is_eviction_exempt(same_name_session)) =>
            {
                Err(CommandRejection::SessionInUse {
                    opened_at: LogTime(same_name_session.opened_at),
                })
            }
            _ => Ok(()),
        }
    }

    /// Like `check_open`, for a command that leaves the session open.
    fn check_open_and_lease_limit(
        &self,
        id: &SessionId<'_>,
        can_open: bool,
        can_replace: bool,
    ) -> Result<(), CommandRejection> {
        self.check_open(id, can_open, can_replace)?;
        let lease_count =
            self.sessions.iter().filter(|session| self.is_eviction_exempt(session)).count();
        let max_leases = self.settings.max_sessions * if self.feature_level >= 8 { 16 } else { 1 };
        if lease_count >= max_leases as usize && is_lease(id.name) {
            return Err(if can_replace {
                CommandRejection::TooManyKeys
            } else {
                CommandRejection::SessionForgotten
            });
        }
        Ok(())
    }

    /// Whether the session is a lease, which is never evicted for capacity.
    fn is_eviction_exempt(&self, session: &ModelSession) -> bool {
        self.feature_level >= 6 && !session.is_closed && is_lease(&session.name)
    }

    fn evictable_sessions(&self) -> impl Iterator<Item = &ModelSession> {
        self.sessions.iter().filter(|session| !self.is_eviction_exempt(session))
    }

    fn find_session(&mut self, id: &SessionId<'_>) -> Option<&mut ModelSession> {
        self.sessions
            .iter_mut()
            .find(|session| session.name == id.name && session.opened_at == id.opened_at.0)
    }

    fn find_open_session(&self, name: &[u8]) -> Option<&ModelSession> {
        self.sessions.iter().find(|session| session.name == name && !session.is_closed)
    }

    fn insert_session(&mut self, id: &SessionId<'_>, timeout: Option<Duration>) {
        self.remove_session_keys(id.name);
        self.sessions.retain(|session| session.name != id.name);
        self.sessions.push(ModelSession {
            name: id.name.to_vec(),
            opened_at: id.opened_at.0,
            lowest_seq: 1,
            is_closed: false,
            owner: self.user,
            active_index: self.index,
            active_time: self.time,
            timeout,
            responses: BTreeMap::new(),
        });
    }

    fn evict_sessions_if(&mut self, should_evict: impl Fn(&ModelSession) -> bool) {
        let evicted: Vec<ModelSession> =
            self.sessions.iter().filter(|session| should_evict(session)).cloned().collect();
        for session in evicted {
            self.eviction_watermark = self.eviction_watermark.max(session.opened_at);
            self.remove_session_keys(&session.name);
        }
        self.sessions.retain(|session| !should_evict(session));
    }

    fn has_keys(&self, session: &ModelSession) -> bool {
        let attached = ModelExpiry::Session(session.name.clone());
        self.expiries.values().any(|expiry| *expiry == attached)
    }

    fn evict_excess_sessions(&mut self) {
        if self.feature_level < 13 {
            return self.evict_excess_among(|_, _| true);
        }
        self.evict_excess_among(|model, session| !session.is_closed && !model.has_keys(session));
        self.evict_excess_among(|_, session| session.is_closed);
    }

    fn evict_excess_among(&mut self, shares_limit: fn(&Self, &ModelSession) -> bool) {
        loop {
            let group = Vec::from_iter(
                self.evictable_sessions().filter(|session| shares_limit(self, session)),
            );
            if group.len() <= self.settings.max_sessions as usize {
                return;
            }
            // The current entry's session is evicted last, and sessions with keys after those
            // without.
            let eviction_order = |session: &&ModelSession| {
                (session.active_index == self.index, self.has_keys(session), session.active_index)
            };
            let victim_index = group.into_iter().min_by_key(eviction_order).unwrap().active_index;
            self.evict_sessions_if(|session| session.active_index == victim_index);
        }
    }

    fn remove_key(&mut self, key: &[u8]) -> bool {
        self.create_indexes.remove(key);
        self.expiries.remove(key);
        self.map.remove(key).is_some()
    }

    /// Deletes the keys attached to the named session.
    fn remove_session_keys(&mut self, name: &[u8]) {
        self.remove_keys_if(
            |expiry| matches!(expiry, ModelExpiry::Session(session) if session == name),
        );
    }

    fn remove_keys_if(&mut self, should_remove: impl Fn(&ModelExpiry) -> bool) {
        for (key, _) in self.expiries.clone().iter().filter(|(_, expiry)| should_remove(expiry)) {
            self.remove_key(key);
        }
    }

    /// Returns false, and changes nothing, if the session has reached its key limit.
    fn set_expiry(&mut self, key: &[u8], policy: ExpiryPolicy, session: Option<&[u8]>) -> bool {
        let expiry = match policy {
            ExpiryPolicy::Permanent => {
                self.expiries.remove(key);
                return true;
            }
            ExpiryPolicy::TimeToLive(ttl) => ModelExpiry::Time(self.time + ttl.as_nanos() as u64),
            ExpiryPolicy::Session => ModelExpiry::Session(session.unwrap().to_vec()),
        };
        let other_keys = self
            .expiries
            .iter()
            .filter(|(other, other_expiry)| *other != key && **other_expiry == expiry);
        if policy == ExpiryPolicy::Session && other_keys.count() >= 1024 {
            return false;
        }
        self.expiries.insert(key.to_vec(), expiry);
        true
    }

    fn apply_operation(
        &mut self,
        operation: &Operation<'_>,
        session: Option<&[u8]>,
        value_budget: &mut usize,
    ) -> Response<'static> {
        let current = self.map.get(operation.key()).cloned();
        match *operation {
            Operation::Put { key, value } => {
                self.expiries.remove(key);
                Response::Put { version: self.write(key, value) }
            }
            Operation::PutFor { key, value, lifetime: policy } => {
                if self.set_expiry(key, policy, session) {
                    Response::Put { version: self.write(key, value) }
                } else {
                    Response::Refused(CommandRejection::TooManyKeys)
                }
            }
            Operation::SetLifetime { key, lifetime: policy } => {
                let existed = current.is_some();
                if existed && !self.set_expiry(key, policy, session) {
                    Response::Refused(CommandRejection::TooManyKeys)
                } else {
                    Response::LifetimeSet { existed }
                }
            }
            Operation::Delete { key } => Response::Deleted { existed: self.remove_key(key) },
            Operation::CompareAndSwap { key, expected, value } => {
                let is_match = match (expected, &current) {
                    (ExpectedState::Absent, None) => true,
                    (ExpectedState::Value(expected_value), Some((current_value, _, _))) => {
                        expected_value == current_value
                    }
                    (ExpectedState::Version(expected_version), Some((_, current_version, _))) => {
                        expected_version == *current_version
                    }
                    _ => false,
                };
                if !is_match {
                    return Response::NotSwapped(previous_state(current.as_ref(), value_budget));
                }
                self.expiries.remove(key);
                Response::Swapped { version: self.write(key, value) }
            }
            Operation::Increment { key, by } => match self.integer_value(key) {
                None => Response::Refused(CommandRejection::NotANumber),
                Some(number) => match number.checked_add(by) {
                    None => Response::Refused(CommandRejection::Overflow),
                    Some(value) => {
                        let version = self.write(key, value.to_string().as_bytes());
                        Response::Incremented { value, version }
                    }
                },
            },
        }
    }

    /// Parses the key's value as an integer. A missing key counts as 0.
    fn integer_value(&self, key: &[u8]) -> Option<i64> {
        let value = self.map.get(key).map_or(&b"0"[..], |(value, ..)| value);
        let text = String::from_utf8_lossy(value);
        text.parse::<i64>().ok().filter(|number| number.to_string() == text)
    }

    fn write(&mut self, key: &[u8], value: &[u8]) -> u64 {
        let version = self.map.get(key).map_or(0, |(_, version, _)| *version) + 1;
        self.map.insert(key.to_vec(), (value.to_vec(), version, self.index));
        match version {
            1 => drop(self.create_indexes.insert(key.to_vec(), self.index)),
            2 if self.feature_level < 5 => drop(self.create_indexes.insert(key.to_vec(), 1)),
            _ => {}
        }
        version
    }

    /// Computes the state hash from scratch, as docs/specs/state-machine.md defines it.
    pub(super) fn state_hash(&self) -> u128 {
        // The first byte of each element is the tag of its kind.
        let mut elements: Vec<Vec<u8>> = Vec::new();
        for (key, (value, version, index)) in &self.map {
            let length = (key.len() as u32).to_le_bytes();
            let fields = [version.to_le_bytes(), index.to_le_bytes()].concat();
            elements.push([&[1][..], &fields, &length, key, value].concat());
            let create_index = self.create_indexes[key];
            if *version > 1 && create_index > 1 {
                elements.push([&[10][..], &create_index.to_le_bytes(), key].concat());
            }
        }
        for session in &self.sessions {
            let lowest = if session.is_closed { u64::MAX } else { session.lowest_seq };
            let timeout = session.timeout.unwrap_or_default().as_nanos() as u64;
            let ModelSession { opened_at, active_index, active_time, .. } = session;
            let fields = [*opened_at, lowest, *active_index, *active_time, timeout]
                .map(u64::to_le_bytes)
                .concat();
            let prefix = match session.owner.filter(|_| !session.is_closed) {
                Some(owner) => [&[11, owner.len() as u8], owner.as_bytes()].concat(),
                None => vec![2],
            };
            elements.push([&prefix[..], &fields, &session.name].concat());
            for (seq, (index, response)) in &session.responses {
                // The test replica applies all entries in term 3.
                let fields = [*seq, *index, 3].map(u64::to_le_bytes).concat();
                let name = [&[session.name.len() as u8], &session.name[..]].concat();
                elements.push([&[3][..], &name, &fields, response].concat());
            }
        }
        for (key, expiry) in &self.expiries {
            elements.push(match expiry {
                ModelExpiry::Time(expires_at) => {
                    [&[7][..], &expires_at.to_le_bytes(), key].concat()
                }
                ModelExpiry::Session(name) => [&[8, name.len() as u8][..], name, key].concat(),
            });
        }
        elements.push([&[4][..], &self.settings.encode()].concat());
        elements.push([&[5][..], &self.eviction_watermark.to_le_bytes()].concat());
        elements.push([&[6][..], &self.feature_level.to_le_bytes()].concat());
        elements.iter().fold(0, |sum, element| {
            sum.wrapping_add(Hash128::element(element[0]).bytes(&element[1..]).finish())
        })
    }
}

/// Describes a key for a response, with its value if that fits in `value_budget`. Values are
/// leaked, so that the model needs no lifetime.
fn previous_state(
    current: Option<&(Vec<u8>, u64, u64)>,
    value_budget: &mut usize,
) -> PreviousState<'static> {
    let Some((value, version, mod_index)) = current else { return PreviousState::Absent };
    let (version, mod_index) = (*version, Index(*mod_index));
    if value.len() > *value_budget {
        return PreviousState::Longer { length: value.len() as u32, version, mod_index };
    }
    *value_budget -= value.len();
    PreviousState::Value(Item { value: value.clone().leak(), version, mod_index })
}

fn is_lease(name: &[u8]) -> bool {
    name.starts_with(b"etcd-lease-")
}

fn encode_response(response: &Response<'_>) -> Vec<u8> {
    encode_to_vec(|out| response.encode(out))
}
