//! Connections to the cluster, each for one request at a time.

use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raft_node::client::{Access, Client, Options, Setup};
use raft_node::daemon;

use super::problem::{BAD_TOKEN, Problem, TIMED_OUT};
use super::store::{OwnSession, Store};

/// How many requests the cluster answers at a time. Others wait.
pub(super) const MAX_CLIENTS: usize = 16;

/// The longest time that a request may take. If there are two gates, Patroni asks the other one after
/// 2.5 seconds.
const MAX_TIME: Duration = Duration::from_millis(2400);

/// The token of a user; `None` for the gate's own user.
pub(super) type User = Option<Token>;

/// Proves who a client is. It must appear in no log.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Token(Arc<str>);

impl From<&str> for Token {
    fn from(token: &str) -> Token {
        Token(token.into())
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

/// The connections that the gate has to the cluster for etcd's clients.
#[derive(Debug)]
pub(super) struct Pool {
    options: Options,
    access: Access,
    shelf: Mutex<Shelf>,
    returned: Condvar,
}

#[derive(Debug, Default)]
struct Shelf {
    /// Those that nobody uses, the latest last.
    idle: Vec<Lent>,
    used: usize,
}

#[derive(Debug)]
struct Lent {
    user: User,
    client: Client,
    session: OwnSession,
}

impl Pool {
    pub(super) fn new(options: Options, access: Access) -> Pool {
        let options = Options { timeout: options.timeout.min(MAX_TIME), ..options };
        Pool { options, access, shelf: Mutex::default(), returned: Condvar::new() }
    }

    /// How to reach the cluster as this user.
    pub(super) fn setup(&self, user: &User) -> Result<Setup, Problem> {
        Ok(self.options.clone().with(&self.access(user)?))
    }

    fn access(&self, user: &User) -> Result<Access, Problem> {
        let access = self.access.clone();
        match user {
            None => Ok(access),
            Some(Token(token)) => access.token(token.as_bytes()).map_err(|_| BAD_TOKEN),
        }
    }

    /// Waits for a connection, and carries out a request with it. All of that together ends within the
    /// timeout.
    pub(super) fn with<T>(
        &self,
        user: &User,
        request: impl FnOnce(&mut Store<'_>) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        self.within(self.options.timeout, user, request)
    }

    /// The same within this time, if it is shorter.
    pub(super) fn within<T>(
        &self,
        time: Duration,
        user: &User,
        request: impl FnOnce(&mut Store<'_>) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let began = Instant::now();
        let left = || self.options.timeout.min(time).saturating_sub(began.elapsed());
        if let Some(token) = user {
            self.check(user, token)?;
        }
        let Lent { user, mut client, mut session } = self.lend(user, left())?;
        let call = |client: &mut Client| Ok(request(&mut Store { client, session: &mut session }));
        let result = client.within(left(), call).map_err(Problem::from).flatten();
        let mut shelf = self.shelf();
        shelf.used -= 1;
        shelf.idle.push(Lent { user, client, session });
        self.returned.notify_one();
        result
    }

    /// Refuses tokens that nobody has. Nodes do so only while permissions are on, and connections with
    /// such tokens would take the places of others.
    fn check(&self, user: &User, Token(token): &Token) -> Result<(), Problem> {
        if self.shelf().idle.iter().any(|lent| lent.user == *user) {
            return Ok(());
        }
        match self.with(&None, |store| store.owner(token))? {
            (Some(_), _) => Ok(()),
            (None, _) => Err(BAD_TOKEN),
        }
    }

    /// Waits for a connection, at most for this time.
    fn lend(&self, user: &User, time: Duration) -> Result<Lent, Problem> {
        let setup = self.setup(user)?;
        let is_full = |shelf: &mut Shelf| shelf.used == MAX_CLIENTS;
        let waited = self.returned.wait_timeout_while(self.shelf(), time, is_full);
        let (mut shelf, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        if waited.timed_out() {
            return Err(TIMED_OUT);
        }
        shelf.used += 1;
        if let Some(place) = shelf.idle.iter().rposition(|lent| lent.user == *user) {
            return Ok(shelf.idle.remove(place));
        }
        // With many users, connections come and go, and each session is remembered for an hour.
        let is_full = shelf.used + shelf.idle.len() > MAX_CLIENTS;
        let session =
            if is_full { shelf.idle.remove(0).session.handed_on() } else { OwnSession::new() };
        if user.is_some() {
            daemon::keep_secrets();
        }
        let client = Client::with(setup);
        Ok(Lent { user: user.clone(), client, session })
    }

    /// The sessions that are open, and who can close them when no more requests come.
    pub(super) fn sessions(&self) -> Vec<(Access, Vec<u8>)> {
        let session =
            |lent: &Lent| Some((self.access(&lent.user).ok()?, lent.session.open_name()?.to_vec()));
        self.shelf().idle.iter().filter_map(session).collect()
    }

    fn shelf(&self) -> MutexGuard<'_, Shelf> {
        // A panic elsewhere has left the list as it was.
        self.shelf.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
