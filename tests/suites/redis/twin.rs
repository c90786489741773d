//! Sends the same commands to the executor and to a real Redis, and compares replies and keyspace notifications.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use raft_commands::redis::{Local, Version};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

/// A reply as it was sent.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Resp {
    /// The first byte, and the text or the escaped bytes.
    Leaf(char, String),
    /// The first byte, and the items. A map has two for each pair.
    List(char, Vec<Resp>),
}

impl Resp {
    pub(crate) fn read(input: &mut impl BufRead) -> Resp {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line).expect("a reply comes");
        let (kind, text) =
            (char::from(line[0]), String::from_utf8_lossy(line[1..].trim_ascii_end()));
        match (kind, text.parse::<usize>()) {
            ('$' | '=', Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                input.read_exact(&mut bytes).expect("the reply is whole");
                Resp::Leaf(kind, bytes[..length].escape_ascii().to_string())
            }
            ('*' | '~' | '%' | '>', Ok(count)) => {
                let count = if kind == '%' { 2 * count } else { count };
                Resp::List(kind, (0..count).map(|_| Resp::read(input)).collect())
            }
            _ => Resp::Leaf(kind, text.into_owned()),
        }
    }

    /// The same list in sorted order, in which `width` items stay together.
    pub(crate) fn sorted(self, width: usize) -> Resp {
        let Resp::List(kind, items) = self else { return self };
        let mut groups: Vec<&[Resp]> = items.chunks(width).collect();
        groups.sort();
        Resp::List(kind, groups.concat())
    }
}

pub(crate) struct Dice(pub(crate) StdRng);

impl Dice {
    pub(crate) fn one<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.0.random_range(0..of.len())]
    }

    /// Makes a command from a template. Of `a|b|` it takes one, which may be nothing. `$name` stands for
    /// the template of that name in `parts`, and a comma for a space. A word `""` is empty.
    pub(crate) fn fill(&mut self, template: &str, parts: &[(&str, &str)]) -> Vec<String> {
        let mut words = Vec::new();
        for choices in template.split(' ') {
            for word in self.one(&choices.split('|').collect::<Vec<_>>()).split(',') {
                match parts.iter().find(|(name, _)| word.strip_prefix('$') == Some(name)) {
                    Some((_, part)) => words.extend(self.fill(part, parts)),
                    None if word.is_empty() => {}
                    None => words.push(if word == "\"\"" { "" } else { word }.to_owned()),
                }
            }
        }
        words
    }
}

pub(crate) struct Twin {
    pub(crate) local: Local,
    pub(crate) version: Version,
    redis: BufReader<UnixStream>,
    /// Another connection to Redis, which subscribes to all channels.
    subscriber: BufReader<UnixStream>,
    /// The commands of this round, for the report of a difference.
    past: Vec<String>,
    child: Child,
    _directory: TempDir,
}

/// A store without scripts.
pub(crate) fn local() -> Local {
    Local::new(Box::new(()))
}

impl Twin {
    pub(crate) fn start() -> Twin {
        raft_test_support::deadline::start();
        let directory = TempDir::new().expect("a directory can be made");
        let socket = directory.path().join("socket");
        let mut command = Command::new("redis-server");
        command.args(["--port", "0", "--save", "", "--unixsocket"]).arg(&socket);
        let child = command
            .stdout(Stdio::null())
            .spawn()
            .expect("tools/setup/install-test-tools installs redis-server");
        let deadline = Instant::now() + Duration::from_secs(60);
        let stream = loop {
            match UnixStream::connect(&socket) {
                Ok(stream) => break stream,
                Err(error) => assert!(Instant::now() < deadline, "Redis doesn't listen: {error}"),
            }
            std::thread::sleep(Duration::from_millis(10)); // polls
        };
        let redis = BufReader::new(stream);
        let mut subscriber = BufReader::new(UnixStream::connect(&socket).expect("Redis listens"));
        subscriber.get_mut().write_all(b"PSUBSCRIBE __key*\r\n").expect("Redis reads");
        Resp::read(&mut subscriber);
        Twin {
            local: local(),
            version: Version::Two,
            redis,
            subscriber,
            past: Vec::new(),
            child,
            _directory: directory,
        }
    }

    /// Takes `steps` steps in each round. Rounds begin without keys, and alternate between the versions.
    /// Every third one has no notifications.
    pub(crate) fn rounds(
        &mut self,
        rounds: u64,
        steps: usize,
        step: impl Fn(&mut Twin, &mut Dice),
    ) {
        for round in 0..rounds {
            self.version = if round % 2 == 0 { Version::Two } else { Version::Three };
            self.theirs(&["HELLO", &(self.version as u8).to_string()]);
            self.theirs(&["FLUSHALL"]);
            (self.local, self.past) = (local(), Vec::new());
            let letters = if round % 3 == 2 { "" } else { "AKEn" };
            self.theirs(&["CONFIG", "SET", "notify-keyspace-events", letters]);
            self.local.call(&["RAFT.NOTIFICATIONS", letters]);
            let mut dice = Dice(StdRng::seed_from_u64(round));
            (0..steps).for_each(|_| step(self, &mut dice));
        }
    }

    pub(crate) fn theirs<W: AsRef<str>>(&mut self, words: &[W]) -> Resp {
        let word = |word: &W| format!("${}\r\n{}\r\n", word.as_ref().len(), word.as_ref());
        let request = format!("*{}\r\n{}", words.len(), words.iter().map(word).collect::<String>());
        self.redis.get_mut().write_all(request.as_bytes()).expect("Redis reads");
        Resp::read(&mut self.redis)
    }

    pub(crate) fn ours<W: AsRef<str>>(&mut self, words: &[W]) -> Resp {
        let (words, mut out) = (words.iter().map(W::as_ref).collect::<Vec<_>>(), BytesMut::new());
        self.past.push(words.join(" "));
        self.local.call(&words).encode(self.version, &mut out);
        Resp::read(&mut &out[..])
    }

    /// Both give the same reply.
    pub(crate) fn same<W: AsRef<str>>(&mut self, words: &[W]) {
        self.alike(words, |reply| reply);
    }

    /// Both give the same reply, but for what `level` takes out, such as an order that Redis doesn't promise.
    pub(crate) fn alike<W: AsRef<str>>(&mut self, words: &[W], level: impl Fn(Resp) -> Resp) {
        // These are left from commands that only one of the two has got.
        self.their_events();
        self.our_events();
        let (ours, theirs) = (level(self.ours(words)), level(self.theirs(words)));
        assert_eq!(ours, theirs, "ours is left; {:?} after {}", self.version, self.past.join("; "));
        if may_have_other_events(words) {
            return;
        }
        let ours = self.our_events();
        let theirs = self.their_events();
        assert_eq!(ours, theirs, "our events are left; after {}", self.past.join("; "));
    }

    /// Takes the notifications of the last write, each as its channel and its message.
    fn our_events(&mut self) -> Vec<String> {
        let published = self.local.published.drain(..);
        let events = published.filter(|(channel, _)| channel.starts_with(b"__key"));
        events
            .map(|(channel, text)| format!("{} {}", channel.escape_ascii(), text.escape_ascii()))
            .collect()
    }

    fn their_events(&mut self) -> Vec<String> {
        self.subscriber.get_mut().write_all(b"PING\r\n").expect("Redis reads");
        let mut events = Vec::new();
        // The reply to `PING` follows the messages, and has only two parts.
        while let Resp::List(_, parts) = Resp::read(&mut self.subscriber)
            && let [_, _, Resp::Leaf(_, channel), Resp::Leaf(_, text)] = &parts[..]
        {
            events.push(format!("{channel} {text}"));
        }
        // Here no command publishes these: the leader derives them from its record of changes.
        events.retain(|event| !event.contains("expired"));
        events
    }
}

fn may_have_other_events<W: AsRef<str>>(words: &[W]) -> bool {
    match words[0].as_ref() {
        // Ours notifies exactly if the value has changed. Redis goes by the single operations.
        "BITFIELD" => true,
        // Redis 7.0 creates the consumer only if it claims something, and 7.2 always.
        "XAUTOCLAIM" => true,
        // After a date in the past, Redis sets the key and lets it expire. Ours deletes it.
        "SET" => words.iter().any(|word| ["EXAT", "PXAT"].contains(&word.as_ref())),
        _ => false,
    }
}

impl Drop for Twin {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
