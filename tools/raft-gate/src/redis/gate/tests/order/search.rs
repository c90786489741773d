//! A depth-first search for a serial order of requests that explains all observed replies.

use raft_commands::redis::{
    BatchRequest, Call, CallOutcome, Database, ExecutionEnv, RespVersion, Script, WatchedKey,
    execute,
};
use raft_model::{Index, LogId, Term};
use raft_state::kv::State;

use super::*;

/// A store that executes requests serially, each in its own log entry.
#[derive(Clone)]
pub(super) struct ReferenceModel {
    state: State,
    last_index: u64,
}

impl ReferenceModel {
    pub(super) fn new() -> ReferenceModel {
        ReferenceModel { state: LocalExecutor::new(Box::new(())).machine.view(), last_index: 1 }
    }

    /// Executes a command, or the commands of a transaction, and returns the reply.
    fn execute(&mut self, commands: &[Argv], mut call: Call) -> Reply {
        let mut batch =
            raft_commands::redis::Batch { wall_clock_ms: 1_700_000_000_000, ..Default::default() };
        for args in commands {
            let mut args: Vec<Bytes> = args.iter().map(|arg| arg.clone().into()).collect();
            if args[0] == "EVAL" {
                let digest = Bytes::from(batch.scripts.len().to_string());
                let text = std::mem::replace(&mut args[1], digest.clone());
                args[0] = "EVALSHA".into();
                batch.scripts.push(Script { digest, text });
            }
            call.commands.push(args);
        }
        batch.calls.push(call);
        self.last_index += 1;
        let entry =
            (LogId::new(Term(1), Index(self.last_index)), LogTime(self.last_index * 1_000_000));
        let request = BatchRequest { session: None, user: None, batch: &batch };
        let result = execute(
            &mut self.state,
            entry,
            &request,
            &ExecutionEnv::default(),
            Some(&mut FakeScriptEngine),
        );
        match CallOutcome::decode_all(&result.response.unwrap().into()).unwrap().remove(0) {
            CallOutcome::Reply(reply) => reply,
            other => panic!("unexpected blocking outcome: {other:?}"),
        }
    }

    /// The current version of a key, as `WATCH` records it.
    fn watched_key(&mut self, database: Database, name: &str) -> WatchedKey {
        let call = Call { database, ..Call::default() };
        let reply = self.execute(&[split_args(&format!("RAFT.WATCH {name}"))], call);
        let Reply::Array(version) = reply else { panic!("{reply:?}") };
        let [Reply::Integer(index), Reply::Integer(expiry)] = version[..] else {
            panic!("{version:?}")
        };
        let key = database.to_store_key(&name.to_owned().into()).unwrap();
        WatchedKey { key, mod_index: Index(index as u64), expires_at: LogTime(expiry as u64) }
    }
}

/// A client's state and progress in a candidate order.
#[derive(Clone, Default)]
pub(super) struct ModelClient {
    /// The number of the client's requests that have been executed.
    next_request: usize,
    /// The total length of the replies to the executed requests.
    reply_offset: usize,
    database: Database,
    /// The commands after `MULTI`.
    queue: Option<Vec<Argv>>,
    /// The watched keys, with their versions at the time of `WATCH`.
    watched: Vec<WatchedKey>,
    /// Whether a `WATCH` was rejected, which may abort a transaction.
    has_failed_watch: bool,
}

impl ModelClient {
    /// Executes a request that doesn't need the cluster, and returns the reply. Returns `None` for
    /// any other request.
    fn execute_locally(&mut self, request: &Argv) -> Option<&'static str> {
        match (&request[0][..], &mut self.queue) {
            ("EXEC", Some(queue)) if queue.iter().any(|args| args[0] == "NONSENSE") => {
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

    /// Advances to the next request if the client actually received `reply`. For an error, the code
    /// is enough.
    fn match_reply(mut self, transcript: &Transcript, reply: &str) -> Option<ModelClient> {
        let rest = transcript.replies[self.reply_offset..].strip_prefix(reply)?;
        let rest = if reply.ends_with("\r\n") { rest } else { rest.split_once("\r\n")?.1 };
        self.reply_offset = transcript.replies.len() - rest.len();
        self.next_request += 1;
        Some(self)
    }
}

/// Searches for an order of the requests that produces the replies that the clients received.
pub(super) struct OrderSearch<'a> {
    /// One per client. The last client started after all others had finished.
    pub(super) transcripts: &'a [Transcript],
    pub(super) is_restricted: bool,
    pub(super) visited: HashSet<String>,
}

impl OrderSearch<'_> {
    /// Whether some order of the remaining requests produces the remaining replies.
    pub(super) fn has_valid_order(
        &mut self,
        model: &ReferenceModel,
        clients: &[ModelClient],
    ) -> bool {
        let has_remaining =
            |index: &usize| clients[*index].next_request < self.transcripts[*index].requests.len();
        let last_client = clients.len() - 1;
        let mut candidates: Vec<usize> = (0..last_client).filter(has_remaining).collect();
        if candidates.is_empty() {
            candidates.extend(Some(last_client).filter(has_remaining));
        }
        if candidates.is_empty() {
            let mut pairs = clients.iter().zip(self.transcripts);
            return pairs
                .all(|(client, transcript)| client.reply_offset == transcript.replies.len());
        }
        for index in &candidates {
            let (mut client, transcript) = (clients[*index].clone(), &self.transcripts[*index]);
            if let Some(reply) = client.execute_locally(&transcript.requests[client.next_request]) {
                // A local request is invisible to other clients, so it may as well come first.
                let client = client.match_reply(transcript, reply);
                return client.is_some_and(|client| {
                    self.has_valid_order_after(model, clients, *index, client)
                });
            }
        }
        let positions: Vec<_> =
            clients.iter().map(|state| (state.next_request, &state.watched)).collect();
        if !self.visited.insert(format!("{positions:?} {:?}", model.state.state_hash())) {
            return false;
        }
        candidates.into_iter().any(|index| {
            let successors = self.successors(model, &clients[index], &self.transcripts[index]);
            successors
                .into_iter()
                .any(|(model, client)| self.has_valid_order_after(&model, clients, index, client))
        })
    }

    /// Like `has_valid_order`, after the client at `index` has advanced to the state `client`.
    fn has_valid_order_after(
        &mut self,
        model: &ReferenceModel,
        clients: &[ModelClient],
        index: usize,
        client: ModelClient,
    ) -> bool {
        let mut clients = clients.to_vec();
        clients[index] = client;
        self.has_valid_order(model, &clients)
    }

    /// The states that can result from executing the client's next request now. Empty if the client
    /// received a different reply.
    fn successors(
        &self,
        model: &ReferenceModel,
        client: &ModelClient,
        transcript: &Transcript,
    ) -> Vec<(ReferenceModel, ModelClient)> {
        let request = &transcript.requests[client.next_request];
        let mut client = client.clone();
        let queue = client.queue.take();
        let watched =
            if queue.is_some() { std::mem::take(&mut client.watched) } else { Vec::new() };
        let commands = queue.as_deref().unwrap_or(std::slice::from_ref(request));
        let rejected = self
            .possible_errors(&client, commands)
            .find_map(|prefix| client.clone().match_reply(transcript, prefix));
        let may_abort = queue.is_some() && client.has_failed_watch;
        let aborted = client.clone().match_reply(transcript, "-EXECABORT ").filter(|_| may_abort);
        if let Some(mut client) = rejected.or(aborted) {
            client.has_failed_watch |= request[0] == "WATCH";
            return vec![(model.clone(), client)];
        }
        let after_unknown_outcome = client.clone().match_reply(transcript, "-UNKNOWN ");
        let mut next_model = model.clone();
        let reply = if request[0] == "WATCH" {
            let key = next_model.watched_key(client.database, &request[1]);
            if client.watched.iter().all(|other| other.key != key.key) {
                client.watched.push(key);
            }
            OK.to_owned()
        } else {
            let (database, is_transaction) = (client.database, queue.is_some());
            let call = Call { database, is_transaction, watched, ..Call::default() };
            encode_reply(&next_model.execute(commands, call))
        };
        // With an unknown outcome, the request may or may not have taken effect.
        if let Some(client) = after_unknown_outcome {
            return vec![(model.clone(), client.clone()), (next_model, client)];
        }
        client
            .match_reply(transcript, &reply)
            .map(|client| (next_model, client))
            .into_iter()
            .collect()
    }

    /// The errors that these commands may get if they aren't executed.
    fn possible_errors(
        &self,
        client: &ModelClient,
        commands: &[Argv],
    ) -> impl Iterator<Item = &'static str> {
        let uses_forbidden_key = commands.iter().flatten().any(|arg| arg.contains("cat"));
        let may_be_denied =
            self.is_restricted && (client.database.number() != 0 || uses_forbidden_key);
        REJECTION_PREFIXES.iter().copied().chain(may_be_denied.then_some("-NOPERM "))
    }
}

fn encode_reply(reply: &Reply) -> String {
    let mut bytes = BytesMut::new();
    reply.encode(RespVersion::Resp2, &mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}
