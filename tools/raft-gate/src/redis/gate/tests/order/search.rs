//! Looks for an order of requests that explains all replies.

use super::*;

/// A store that carries out one request after the other.
#[derive(Clone)]
pub(super) struct Model {
    keys: ReadSet,
    changes: u64,
}

impl Model {
    pub(super) fn new() -> Model {
        let keys = (0..2).flat_map(|database| KEYS.iter().map(move |name| key(database, name)));
        Model { keys: keys.map(|key| (key, None)).collect(), changes: 0 }
    }

    /// Carries out commands at one moment, and returns their replies.
    fn execute(&mut self, commands: &[Words], database: i64, scripts: &mut Scripts) -> Vec<Reply> {
        let mut view = View::new(&self.keys, LogTime(0), 1_700_000_000_000);
        let replies = commands.iter().map(|words| reply(words, database, &mut view, scripts));
        let replies = replies.collect();
        let write_set = view.into_write_set();
        self.change(&write_set);
        replies
    }

    /// Changes the keys as commands have left them.
    fn change(&mut self, write_set: &WriteSet) {
        for (key, write) in write_set {
            self.changes += 1;
            let (mod_index, time) = (Index(self.changes), LogTime(self.changes));
            let end = |lifetime| matches!(lifetime, Lifetime::TimeToLive(_)).then_some(time);
            let record = |value: &[u8], expires_at| {
                Some(Record { value: Bytes::copy_from_slice(value), mod_index, expires_at })
            };
            let before = self.keys.get_mut(key).expect("commands use no other keys");
            *before = match write.action(key) {
                Action::Change(Operation::Delete { .. }) => None,
                Action::Change(Operation::Put { value, .. }) => record(value, None),
                Action::Change(Operation::PutFor { value, lifetime, .. }) => {
                    record(value, end(lifetime))
                }
                Action::Replace { value, .. } => {
                    record(value, before.as_ref().and_then(|record| record.expires_at))
                }
                Action::Change(Operation::SetLifetime { lifetime, .. }) => {
                    before.take().map(|record| Record { expires_at: end(lifetime), ..record })
                }
                other => panic!("commands do nothing like {other:?}"),
            };
        }
    }
}

/// A key of this database, as the cluster knows it.
fn key(database: i64, name: &str) -> Bytes {
    Database::new(database).unwrap().key(&Bytes::copy_from_slice(name.as_bytes())).unwrap()
}

/// The reply to a command or script on these keys.
fn reply(words: &Words, database: i64, view: &mut View<'_>, scripts: &mut Scripts) -> Reply {
    let bytes: Vec<Bytes> = words.iter().map(|word| word.clone().into()).collect();
    if words[0] == "EVAL" {
        let invocation = Invocation {
            script: scripts.load(&bytes[1]).unwrap(),
            seed: 1,
            names: bytes[3..].to_vec(),
            keys: words[3..].iter().map(|name| key(database, name)).collect(),
            arguments: Vec::new(),
            database: Database::new(database).unwrap(),
        };
        return scripts.run(&invocation, view, Start::now()).unwrap();
    }
    match parse(find(&bytes[0]).unwrap(), &bytes[1..], Database::new(database).unwrap()) {
        Ok(command) => execute(&command.expect("it uses keys"), view).unwrap(),
        Err(mistake) => mistake.into(),
    }
}

/// How far a client has come in an order of the requests.
#[derive(Clone, Default)]
pub(super) struct Client {
    /// How many of its requests were carried out.
    requests: usize,
    /// How many bytes its replies to them have.
    replies: usize,
    database: i64,
    /// The commands after `MULTI`.
    queue: Option<Vec<Words>>,
    /// The watched keys, as they were.
    watched: Vec<(Bytes, Option<Record>)>,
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
                self.database = request[1].parse().unwrap();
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
    pub(super) scripts: &'a mut Scripts,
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
        if !self.tried.insert(format!("{places:?} {:?}", model.keys)) {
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
    fn outcomes(&mut self, model: &Model, client: &Client, talk: &Talk) -> Vec<(Model, Client)> {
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
            let key = key(client.database, &request[1]);
            if client.watched.iter().all(|(other, _)| *other != key) {
                client.watched.push((key.clone(), model.keys[&key].clone()));
            }
            OK.to_owned()
        } else if watched.iter().any(|(key, before)| model.keys[key] != *before) {
            "*-1\r\n".to_owned()
        } else {
            let mut replies = after.execute(commands, client.database, self.scripts);
            encoded(&if queue.is_some() { Reply::Array(replies) } else { replies.remove(0) })
        };
        if let Some(client) = unknown {
            return vec![(model.clone(), client.clone()), (after, client)];
        }
        client.receive(talk, &reply).map(|client| (after, client)).into_iter().collect()
    }

    /// The errors that these commands may get if they aren't carried out.
    fn errors(&self, client: &Client, commands: &[Words]) -> impl Iterator<Item = &'static str> {
        let uses_others = commands.iter().flatten().any(|word| word.contains("cat"));
        let may_be_denied = self.has_few_rights && (client.database != 0 || uses_others);
        REFUSALS.iter().copied().chain(may_be_denied.then_some("-NOPERM "))
    }
}

/// A reply as clients get it.
fn encoded(reply: &Reply) -> String {
    let mut bytes = BytesMut::new();
    reply.encode(Version::Two, &mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}
