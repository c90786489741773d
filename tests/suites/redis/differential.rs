//! A harness for differential tests: it sends the same commands to our store and to a real Redis
//! server, and compares the replies and keyspace notifications.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_commands::redis::{LocalExecutor, RespVersion};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

/// A RESP reply as it appears on the wire.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum RespValue {
    /// The type byte, and the text or the escaped bytes.
    Scalar(char, String),
    /// The type byte, and the items. A map has two items per pair.
    Aggregate(char, Vec<RespValue>),
}

impl RespValue {
    pub(crate) fn read(input: &mut impl BufRead) -> RespValue {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line).expect("failed to read a reply");
        let (kind, text) =
            (char::from(line[0]), String::from_utf8_lossy(line[1..].trim_ascii_end()));
        match (kind, text.parse::<usize>()) {
            ('$' | '=', Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                input.read_exact(&mut bytes).expect("truncated reply");
                RespValue::Scalar(kind, bytes[..length].escape_ascii().to_string())
            }
            ('*' | '~' | '%' | '>', Ok(count)) => {
                let count = if kind == '%' { 2 * count } else { count };
                RespValue::Aggregate(kind, (0..count).map(|_| RespValue::read(input)).collect())
            }
            _ => RespValue::Scalar(kind, text.into_owned()),
        }
    }

    /// Sorts the items of an aggregate, keeping each run of `width` items together.
    pub(crate) fn sorted(self, width: usize) -> RespValue {
        let RespValue::Aggregate(kind, items) = self else { return self };
        let mut groups: Vec<&[RespValue]> = items.chunks(width).collect();
        groups.sort();
        RespValue::Aggregate(kind, groups.concat())
    }
}

/// Generates random commands from templates.
pub(crate) struct CommandGenerator(pub(crate) StdRng);

impl CommandGenerator {
    pub(crate) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.random_range(0..choices.len())]
    }

    /// Expands a template into the arguments of a random command.
    ///
    /// - `a|b|` picks one alternative, which may be empty.
    /// - `$name` expands the template of that name in `placeholders`.
    /// - A comma separates arguments within an alternative.
    /// - `""` is an empty argument.
    pub(crate) fn expand(&mut self, template: &str, placeholders: &[(&str, &str)]) -> Vec<String> {
        let mut args = Vec::new();
        for choices in template.split(' ') {
            for arg in self.pick(&choices.split('|').collect::<Vec<_>>()).split(',') {
                match placeholders.iter().find(|(name, _)| arg.strip_prefix('$') == Some(name)) {
                    Some((_, nested)) => args.extend(self.expand(nested, placeholders)),
                    None if arg.is_empty() => {}
                    None => args.push(if arg == "\"\"" { "" } else { arg }.to_owned()),
                }
            }
        }
        args
    }
}

/// The store under test, and the `redis-server` process that serves as its reference.
pub(crate) struct RedisHarness {
    pub(crate) store: LocalExecutor,
    pub(crate) resp_version: RespVersion,
    redis: BufReader<UnixStream>,
    /// A second connection to Redis, subscribed to all keyspace notifications.
    subscriber: BufReader<UnixStream>,
    /// The commands of the current round, for failure messages.
    command_log: Vec<String>,
    redis_process: Child,
    _directory: TempDir,
}

/// Returns an empty store without a Lua interpreter.
pub(crate) fn new_store() -> LocalExecutor {
    LocalExecutor::new(Box::new(()))
}

impl RedisHarness {
    pub(crate) fn start() -> RedisHarness {
        raft_test_support::deadline::start();
        let directory = TempDir::new().expect("failed to create a temporary directory");
        let socket = directory.path().join("socket");
        let mut command = Command::new("redis-server");
        command.args(["--port", "0", "--save", "", "--unixsocket"]).arg(&socket);
        let redis_process = command
            .stdout(Stdio::null())
            .spawn()
            .expect("tools/setup/install-test-tools installs redis-server");
        let deadline = Instant::now() + Duration::from_secs(60);
        let stream = loop {
            match UnixStream::connect(&socket) {
                Ok(stream) => break stream,
                Err(error) => assert!(Instant::now() < deadline, "Redis isn't listening: {error}"),
            }
            std::thread::sleep(Duration::from_millis(10)); // polls
        };
        let redis = BufReader::new(stream);
        let mut subscriber =
            BufReader::new(UnixStream::connect(&socket).expect("failed to connect to Redis"));
        subscriber.get_mut().write_all(b"PSUBSCRIBE __key*\r\n").expect("failed to write to Redis");
        RespValue::read(&mut subscriber);
        RedisHarness {
            store: new_store(),
            resp_version: RespVersion::Resp2,
            redis,
            subscriber,
            command_log: Vec::new(),
            redis_process,
            _directory: directory,
        }
    }

    /// Runs `round_count` rounds, each of which starts with no keys and calls `step` repeatedly.
    /// Rounds alternate between RESP2 and RESP3, and every third round has notifications disabled.
    pub(crate) fn run_rounds(
        &mut self,
        round_count: u64,
        steps_per_round: usize,
        step: impl Fn(&mut RedisHarness, &mut CommandGenerator),
    ) {
        for round in 0..round_count {
            self.resp_version =
                if round % 2 == 0 { RespVersion::Resp2 } else { RespVersion::Resp3 };
            self.call_redis(&["HELLO", &(self.resp_version as u8).to_string()]);
            self.call_redis(&["FLUSHALL"]);
            (self.store, self.command_log) = (new_store(), Vec::new());
            let event_flags = if round % 3 == 2 { "" } else { "AKEn" };
            self.call_redis(&["CONFIG", "SET", "notify-keyspace-events", event_flags]);
            self.store.call(&["RAFT.NOTIFICATIONS", event_flags]);
            let mut generator = CommandGenerator(StdRng::seed_from_u64(round));
            (0..steps_per_round).for_each(|_| step(self, &mut generator));
        }
    }

    pub(crate) fn call_redis<S: AsRef<str>>(&mut self, args: &[S]) -> RespValue {
        let encode_arg = |arg: &S| format!("${}\r\n{}\r\n", arg.as_ref().len(), arg.as_ref());
        let request =
            format!("*{}\r\n{}", args.len(), args.iter().map(encode_arg).collect::<String>());
        self.redis.get_mut().write_all(request.as_bytes()).expect("failed to write to Redis");
        RespValue::read(&mut self.redis)
    }

    pub(crate) fn call_store<S: AsRef<str>>(&mut self, args: &[S]) -> RespValue {
        let (args, mut out) = (args.iter().map(S::as_ref).collect::<Vec<_>>(), BytesMut::new());
        self.command_log.push(args.join(" "));
        self.store.call(&args).encode(self.resp_version, &mut out);
        RespValue::read(&mut &out[..])
    }

    /// Runs a command on both sides, and asserts that the replies and notifications are equal.
    pub(crate) fn assert_same<S: AsRef<str>>(&mut self, args: &[S]) {
        self.assert_same_by(args, |reply| reply);
    }

    /// Like `assert_same`, but first applies `normalize` to both replies, for example to remove an
    /// order that Redis doesn't guarantee.
    pub(crate) fn assert_same_by<S: AsRef<str>>(
        &mut self,
        args: &[S],
        normalize: impl Fn(RespValue) -> RespValue,
    ) {
        // Discard the events of commands that were sent to only one side.
        self.take_redis_events();
        self.take_store_events();
        let (actual, expected) =
            (normalize(self.call_store(args)), normalize(self.call_redis(args)));
        assert_eq!(
            actual,
            expected,
            "replies differ (left: ours, right: Redis); {:?} after {}",
            self.resp_version,
            self.command_log.join("; ")
        );
        if events_may_differ(args) {
            return;
        }
        let actual = self.take_store_events();
        let expected = self.take_redis_events();
        assert_eq!(
            actual,
            expected,
            "events differ (left: ours, right: Redis); after {}",
            self.command_log.join("; ")
        );
    }

    /// Takes the notifications of the last write, each as its channel and its message.
    fn take_store_events(&mut self) -> Vec<String> {
        let published = self.store.published.drain(..);
        let events = published.filter(|(channel, _)| channel.starts_with(b"__key"));
        events
            .map(|(channel, text)| format!("{} {}", channel.escape_ascii(), text.escape_ascii()))
            .collect()
    }

    fn take_redis_events(&mut self) -> Vec<String> {
        self.subscriber.get_mut().write_all(b"PING\r\n").expect("failed to write to Redis");
        let mut events = Vec::new();
        // The reply to `PING` follows the messages, and has only two parts.
        while let RespValue::Aggregate(_, parts) = RespValue::read(&mut self.subscriber)
            && let [_, _, RespValue::Scalar(_, channel), RespValue::Scalar(_, text)] = &parts[..]
        {
            events.push(format!("{channel} {text}"));
        }
        // In our store, no command publishes `expired` events: the leader derives them from its
        // change journal.
        events.retain(|event| !event.contains("expired"));
        events
    }
}

fn events_may_differ<S: AsRef<str>>(args: &[S]) -> bool {
    match args[0].as_ref() {
        // Our store notifies only if the value has changed. Redis decides per operation.
        "BITFIELD" => true,
        // Redis 7.0 creates the consumer only if it claims something, and 7.2 always.
        "XAUTOCLAIM" => true,
        // With an expiry in the past, Redis sets the key and lets it expire. Our store deletes it.
        "SET" => args.iter().any(|arg| ["EXAT", "PXAT"].contains(&arg.as_ref())),
        _ => false,
    }
}

impl Drop for RedisHarness {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.redis_process.kill();
        let _ = self.redis_process.wait();
    }
}
