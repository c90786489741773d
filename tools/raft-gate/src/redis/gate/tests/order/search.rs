//! Looks for an order of requests that explains all replies.

use raft_commands::redis::{
    Call, CallOutcome, Database, Environment, Request, Script, Version, Watched, execute,
};
use raft_model::{Index, LogId, Term};
use raft_state::kv::State;

use super::*;

/// A store that carries out one request after the other, each in an entry of its own.
#[derive(Clone)]
pub(super) struct Model {
    state: State,
    entries: u64,
}

impl Model {
    pub(super) fn new() -> Model {
        Model { state: Local::new(Box::new(())).machine.view(), entries: 1 }
    }

    /// Carries out a command, or those of a transaction, and returns the reply.
    fn execute(&mut self, commands: &[Words], mut call: Call) -> Reply {
        let mut batch =
            raft_commands::redis::Batch { wall: 1_700_000_000_000, ..Default::default() };
        for words in commands {
            let mut words: Vec<Bytes> = words.iter().map(|word| word.clone().into()).collect();
            if words[0] == "EVAL" {
                let digest = Bytes::from(batch.scripts.len().to_string());
                let text = std::mem::replace(&mut words[1], digest.clone());
                words[0] = "EVALSHA".into();
                batch.scripts.push(Script { digest, text });
            }
            call.commands.push(words);
        }
        batch.calls.push(call);
        self.entries += 1;
        let at = (LogId::new(Term(1), Index(self.entries)), LogTime(self.entries * 1_000_000));
        let request = Request { session: None, sent: None, batch: &batch };
        let done =
            execute(&mut self.state, at, &request, &Environment::default(), Some(&mut Lists));
        match CallOutcome::decode_all(&done.answer.unwrap().into()).unwrap().remove(0) {
            CallOutcome::Reply(reply) => reply,
            CallOutcome::Wait(wait) => panic!("no command waits for {wait:?}"),
        }
    }

    /// A key as it is now.
    fn watch(&mut self, database: Database, name: &str) -> Watched {
        let call = Call { database, ..Call::default() };
        let reply = self.execute(&[words(&format!("RAFT.WATCH {name}"))], call);
        let Reply::Array(state) = reply else { panic!("{reply:?}") };
        let [Reply::Integer(index), Reply::Integer(time)] = state[..] else { panic!("{state:?}") };
        let key = database.key(&name.to_owned().into()).unwrap();
        Watched { key, mod_index: Index(index as u64), expires_at: LogTime(time as u64) }
    }
}

/// How far a client has come in an order of the requests.
#[derive(Clone, Default)]
pub(super) struct Client {
    /// How many of its requests were carried out.
    requests: usize,
    /// How many bytes its replies to them have.
    replies: usize,
    database: Database,
    /// The commands after `MULTI`.
    queue: Option<Vec<Words>>,
    /// The watched keys, as they were.
    watched: Vec<Watched>,
    /// Whether a `WATCH` was refused, which may abort a transaction.
    has_failed_watch: bool,
}

impl Client {
    /// Carries out a request that doesn't need the cluster, and returns the reply. `None` if it needs it.
    fn carry_out(&mut self, request: &Words) -> Option<&'static str> {
        match (&request[0][..], &mut self.queue) {
            ("EXEC", Some(queue)) if queue.iter().any(|words| words[0] == "NONSENSE") => {
                (self.queue, self.watched) = (None, Vec::new());
                Some("-EXECABORT ")
            }
            ("EXEC", _) => None,
            ("DISCARD", _) => {
                (self.queue, self.watched) = (None, Vec::new());
                Some(OK)
            }
            ("NONSENSE", queue) => {
                queue.iter_mut().for_each(|queue| queue.push(request.clone()));
                Some("-ERR ")
            }
            (_, Some(queue)) => {
                queue.push(request.clone());
                Some("+QUEUED\r\n")
            }
            ("MULTI", None) => {
                self.queue = Some(Vec::new());
                Some(OK)
            }
            ("SELECT", None) => {
                self.database = Database::new(request[1].parse().unwrap()).unwrap();
                Some(OK)
            }
            _ => None,
        }
    }

    /// Goes on to the next request if the client got this reply. The first word of an error is enough.
    fn receive(mut self, talk: &Talk, reply: &str) -> Option<Client> {
        let rest = talk.replies[self.replies..].strip_prefix(reply)?;
        let rest = if reply.ends_with("\r\n") { rest } else { rest.split_once("\r\n")?.1 };
        self.replies = talk.replies.len() - rest.len();
        self.requests += 1;
        Some(self)
    }
}

/// Looks for an order of the requests that gives the replies that the clients got.
pub(super) struct Search<'a> {
    /// The last client began when all others were done.
    pub(super) talks: &'a [Talk],
    pub(super) has_few_rights: bool,
    /// The states that were reached before.
    pub(super) tried: HashSet<String>,
}

impl Search<'_> {
    /// Whether an order of the requests that are left gives the rest of the replies.
    pub(super) fn finds_order(&mut self, model: &Model, clients: &[Client]) -> bool {
        let is_left = |at: &usize| clients[*at].requests < self.talks[*at].requests.len();
        let last = clients.len() - 1;
        let mut next: Vec<usize> = (0..last).filter(is_left).collect();
        if next.is_empty() {
            next.extend(Some(last).filter(is_left));
        }
        if next.is_empty() {
            let mut all = clients.iter().zip(self.talks);
            return all.all(|(client, talk)| client.replies == talk.replies.len());
        }
        for at in &next {
            let (mut client, talk) = (clients[*at].clone(), &self.talks[*at]);
            if let Some(reply) = client.carry_out(&talk.requests[client.requests]) {
                // Others don't notice it, so it can as well come first.
                let client = client.receive(talk, reply);
                return client.is_some_and(|client| self.goes_on(model, clients, *at, client));
            }
        }
        let places: Vec<_> = clients.iter().map(|it| (it.requests, &it.watched)).collect();
        if !self.tried.insert(format!("{places:?} {:?}", model.state.state_hash())) {
            return false;
        }
        next.into_iter().any(|at| {
            let outcomes = self.outcomes(model, &clients[at], &self.talks[at]);
            outcomes.into_iter().any(|(model, client)| self.goes_on(&model, clients, at, client))
        })
    }

    /// The same once this client has come further.
    fn goes_on(&mut self, model: &Model, clients: &[Client], at: usize, client: Client) -> bool {
        let mut clients = clients.to_vec();
        clients[at] = client;
        self.finds_order(model, &clients)
    }

    /// What the client's next request can have led to if it is carried out now. Nothing if the client got
    /// another reply.
    fn outcomes(&self, model: &Model, client: &Client, talk: &Talk) -> Vec<(Model, Client)> {
        let request = &talk.requests[client.requests];
        let mut client = client.clone();
        let queue = client.queue.take();
        let watched =
            if queue.is_some() { std::mem::take(&mut client.watched) } else { Vec::new() };
        let commands = queue.as_deref().unwrap_or(std::slice::from_ref(request));
        let refused =
            self.errors(&client, commands).find_map(|it| client.clone().receive(talk, it));
        let may_abort = queue.is_some() && client.has_failed_watch;
        let aborted = client.clone().receive(talk, "-EXECABORT ").filter(|_| may_abort);
        if let Some(mut client) = refused.or(aborted) {
            client.has_failed_watch |= request[0] == "WATCH";
            return vec![(model.clone(), client)];
        }
        let unknown = client.clone().receive(talk, "-UNKNOWN ");
        let mut after = model.clone();
        let reply = if request[0] == "WATCH" {
            let key = after.watch(client.database, &request[1]);
            if client.watched.iter().all(|other| other.key != key.key) {
                client.watched.push(key);
            }
            OK.to_owned()
        } else {
            let (database, is_transaction) = (client.database, queue.is_some());
            let call = Call { database, is_transaction, watched, ..Call::default() };
            encoded(&after.execute(commands, call))
        };
        if let Some(client) = unknown {
            return vec![(model.clone(), client.clone()), (after, client)];
        }
        client.receive(talk, &reply).map(|client| (after, client)).into_iter().collect()
    }

    /// The errors that these commands may get if they aren't carried out.
    fn errors(&self, client: &Client, commands: &[Words]) -> impl Iterator<Item = &'static str> {
        let uses_others = commands.iter().flatten().any(|word| word.contains("cat"));
        let may_be_denied = self.has_few_rights && (client.database.number() != 0 || uses_others);
        REFUSALS.iter().copied().chain(may_be_denied.then_some("-NOPERM "))
    }
}

/// A reply as clients get it.
fn encoded(reply: &Reply) -> String {
    let mut bytes = BytesMut::new();
    reply.encode(Version::Two, &mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}
