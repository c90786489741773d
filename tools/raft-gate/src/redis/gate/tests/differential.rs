//! Differential tests: the gate and a real Redis server must give the same replies to the same
//! commands.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command as Program, Stdio};
use std::time::Instant;

use super::*;

/// A Redis server on a port of its own.
pub(super) struct RedisServer {
    child: Child,
    stream: TcpStream,
}

/// A successful connect alone proves nothing: a child process that another test is spawning may
/// still hold the listener that was used to pick the port.
fn connect_and_ping(port: u16) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(b"PING\r\n")?;
    stream.read_exact(&mut [0; "+PONG\r\n".len()])?;
    Ok(stream)
}

impl RedisServer {
    pub(super) fn start() -> RedisServer {
        raft_test_support::deadline::start();
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let args = ["--port", &port.to_string(), "--save", "", "--bind", "127.0.0.1"];
        let child = Program::new("redis-server").args(args).stdout(Stdio::null()).spawn();
        let child = child
            .expect("this test needs redis-server; tools/setup/install-test-tools installs it");
        let deadline = Instant::now() + Duration::from_secs(20);
        let stream = loop {
            match connect_and_ping(port) {
                Ok(stream) => break stream,
                Err(error) if Instant::now() > deadline => panic!("Redis isn't listening: {error}"),
                Err(_) => std::thread::sleep(Duration::from_millis(10)),
            }
        };
        RedisServer { child, stream }
    }

    /// Sends bytes on a connection of its own, and returns all replies until Redis closes it.
    pub(super) fn send(&self, bytes: &[u8]) -> Vec<u8> {
        let mut stream = TcpStream::connect(self.stream.peer_addr().unwrap()).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        stream.write_all(bytes).unwrap();
        let mut replies = Vec::new();
        stream.read_to_end(&mut replies).unwrap();
        replies
    }

    /// Sends a command, and returns its reply.
    pub(super) fn call(&mut self, args: &[&str]) -> String {
        self.stream.write_all(&encode_request(args)).unwrap();
        let mut reply = Vec::new();
        while reply_len(&reply) != Some(reply.len()) {
            let mut chunk = [0; 4096];
            let count = self.stream.read(&mut chunk).unwrap();
            assert_ne!(count, 0, "Redis has closed the connection");
            reply.extend_from_slice(&chunk[..count]);
        }
        String::from_utf8_lossy(&reply).into_owned()
    }

    /// Creates a harness, and switches both its client and the Redis connection to this protocol
    /// version.
    pub(super) fn new_harness(&mut self, version: &str) -> (Harness, ClientId) {
        let (mut harness, client) = Harness::with_client();
        // The server details in the two replies differ, so only the reply type is checked.
        for hello in [self.call(&["HELLO", version]), harness.call(client, &["HELLO", version])] {
            assert_eq!(hello.starts_with('%'), version == "3", "{hello}");
        }
        (harness, client)
    }

    /// Sends a command to both the gate and Redis, and asserts that the replies are equal.
    pub(super) fn assert_same_reply(
        &mut self,
        harness: &mut Harness,
        id: ClientId,
        args: &[&str],
        context: &str,
    ) {
        assert_eq!(harness.call(id, args), self.call(args), "{args:?}, {context}");
    }
}

/// The length of the first reply; `None` if it is incomplete.
fn reply_len(bytes: &[u8]) -> Option<usize> {
    let header_len = bytes.iter().position(|byte| *byte == b'\n')? + 1;
    let header_value =
        || std::str::from_utf8(&bytes[1..header_len]).unwrap().trim_end().parse::<i64>().unwrap();
    match bytes[0] {
        b'$' | b'=' if header_value() >= 0 => {
            let total_len = header_len + header_value() as usize + 2;
            (bytes.len() >= total_len).then_some(total_len)
        }
        b'%' => (0..2 * header_value())
            .try_fold(header_len, |offset, _| Some(offset + reply_len(&bytes[offset..])?)),
        b'*' | b'~' => (0..header_value())
            .try_fold(header_len, |offset, _| Some(offset + reply_len(&bytes[offset..])?)),
        _ => Some(header_len),
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A seeded linear congruential generator.
pub(super) struct TestRng(pub(super) u64);

impl TestRng {
    pub(super) fn below(&mut self, end: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % end
    }

    pub(super) fn choose<'a>(&mut self, options: &[&'a str]) -> &'a str {
        options[self.below(options.len())]
    }
}

const KEYS: &[&str] = &["a", "b", "c", "d"];
const VALUES: &[&str] = &["", "0", "7", "-3", "007", "9223372036854775807", "some text", "x"];
const NUMBERS: &[&str] = &["0", "1", "-1", "5", "-9223372036854775808", "x", "3000"];

/// A random command, usually a valid one. TTLs are far longer than the test could take. `seconds`
/// must differ for each command, because two equal TTLs would differ by the elapsed time.
fn random_command<'a>(rng: &mut TestRng, seconds: &'a str) -> Vec<&'a str> {
    let (key, other_key, value) = (rng.choose(KEYS), rng.choose(KEYS), rng.choose(VALUES));
    let number = rng.choose(NUMBERS);
    match rng.below(48) {
        0 | 1 => vec!["GET", key],
        2 | 3 => vec!["SET", key, value],
        4 => vec!["SET", key, value, "NX"],
        5 => vec!["SET", key, value, "XX", "GET"],
        6 => vec!["SET", key, value, "EX", "1000"],
        7 => vec!["SET", key, value, "KEEPTTL"],
        8 => vec!["SET", key, value, "EX", number],
        9 => vec!["SET", key, value, "NX", "XX"],
        10 => vec!["SETNX", key, value],
        11 => vec!["SETEX", key, number, value],
        12 => vec!["GETSET", key, value],
        13 => vec!["GETDEL", key],
        14 => vec!["GETEX", key, "PERSIST"],
        15 => vec!["GETEX", key, "EX", "2000"],
        16 => vec!["MGET", key, other_key, "none"],
        17 => vec!["MSET", key, value, other_key, "m"],
        18 => vec!["MSETNX", key, value, other_key, "m"],
        19 => vec!["APPEND", key, value],
        20 => vec!["STRLEN", key],
        21 => vec!["GETRANGE", key, number, rng.choose(NUMBERS)],
        22 => vec!["SETRANGE", key, rng.choose(&["0", "2", "5", "-1"]), value],
        23 => vec!["INCR", key],
        24 => vec!["DECR", key],
        25 => vec!["INCRBY", key, number],
        26 => vec!["DECRBY", key, number],
        27 => vec!["DEL", key, other_key],
        28 => vec!["UNLINK", key],
        29 => vec!["EXISTS", key, other_key, key],
        30 => vec!["TYPE", key],
        31 => vec!["EXPIRE", key, number],
        32 => vec!["EXPIRE", key, seconds, rng.choose(&["NX", "XX", "GT", "LT", "ZZ"])],
        33 => vec!["EXPIRE", key, "500", "GT", "LT"],
        34 => vec!["PEXPIRE", key, "5000000"],
        35 => vec!["TTL", key],
        36 => vec!["PERSIST", key],
        37 => vec!["RENAME", key, other_key],
        38 => vec!["DBSIZE"],
        39 => vec!["GET"],
        40 => vec!["INCRBY", key, "1", "2"],
        41 => vec!["SET", key, value, "PX"],
        42 => vec!["ECHO", value],
        43 => vec!["RENAMENX", key, other_key],
        44 => vec!["TOUCH", key, other_key],
        45 => vec!["SUBSTR", key, "1", "-2"],
        46 => vec!["PING"],
        _ => vec!["MSET", key, value, other_key],
    }
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_match_redis() {
    let mut redis = RedisServer::start();
    let mut rng = TestRng(7);
    // 40 distinct TTLs, 20 seconds apart, in a shuffled order.
    let seconds: Vec<String> =
        (0..40).map(|index| (1100 + index * 37 % 40 * 20).to_string()).collect();
    for round in 0..200 {
        redis.call(&["RESET"]);
        assert_eq!(redis.call(&["FLUSHALL"]), "+OK\r\n");
        let (mut harness, client) = redis.new_harness(["2", "3"][round % 2]);
        let mut sent_commands = Vec::new();
        let mut remaining_in_multi = 0;
        for seconds in &seconds {
            let args = match remaining_in_multi {
                0 if rng.below(10) == 0 => {
                    remaining_in_multi = 1 + rng.below(5);
                    vec!["MULTI"]
                }
                0 => random_command(&mut rng, seconds),
                1 => {
                    remaining_in_multi = 0;
                    vec!["EXEC"]
                }
                _ => {
                    remaining_in_multi -= 1;
                    random_command(&mut rng, seconds)
                }
            };
            redis.assert_same_reply(
                &mut harness,
                client,
                &args,
                &format!("round {round}, after {sent_commands:?}"),
            );
            sent_commands.push(args);
        }
    }
}

/// Commands that clients send besides ordinary key commands, run in this order. Arguments are
/// separated by spaces.
const CONNECTION_COMMANDS: &[&str] = &[
    "PING hello",
    "PING a b",
    "ECHO",
    "CLIENT GETNAME",
    "CLIENT SETNAME foo",
    "CLIENT GETNAME",
    "CLIENT SETNAME",
    "CLIENT FOO",
    "CLIENT HELP x",
    "CLIENT",
    "CLIENT ID x",
    "CLIENT NO-EVICT ON",
    "CLIENT NO-EVICT FOO",
    // go-redis and redis-py send this command, and accept the reply.
    "CLIENT MAINT_NOTIFICATIONS ON",
    "HELLO 4",
    "HELLO x",
    "HELLO 3 AUTH default",
    "HELLO 3 AUTH nobody x",
    "HELLO 3 SETNAME",
    "HELLO 3 FOO",
    "AUTH x",
    "AUTH default x",
    "AUTH nobody x",
    "AUTH a b c",
    "SELECT 1",
    "SELECT x",
    "SELECT 99",
    "SELECT 0",
    "COMMAND FOO",
    "COMMAND GETKEYS SET a b",
    "COMMAND GETKEYS MSET a b c d",
    "COMMAND GETKEYS DEL a b c",
    "COMMAND GETKEYS EVAL return 2 a b c",
    "COMMAND GETKEYS ECHO a",
    "COMMAND GETKEYS FOO a",
    "COMMAND GETKEYS GET a b c",
    "SCRIPT",
    "SCRIPT FOO",
    "SCRIPT EXISTS",
    "SCRIPT EXISTS foo",
    "SCRIPT LOAD return(1)",
    "SCRIPT FLUSH FOO",
    "SCRIPT FLUSH ASYNC SYNC",
    "SCRIPT FLUSH",
    "SET k v EX 10 EX 20",
    "TTL k",
    "SET k v EX x EX 20",
    "SET k v EX 20 EX x",
    "SET k v EX x FOO",
    "SET k v EX 10 PX 20",
    "SET k v EX 10 EXAT 20",
    "SET k v KEEPTTL KEEPTTL",
    "SET k v KEEPTTL EX 10",
    "SET k v NX NX",
    "SET k w XX XX GET GET",
    "SET k v NX XX",
    "GETEX k EX 10 EX 20",
    "GETEX k EX 10 PERSIST",
    "GETEX k PERSIST PERSIST",
    "GETEX k KEEPTTL",
    "TTL k",
    "FLUSHALL FOO",
    "FLUSHALL ASYNC FOO",
    "FLUSHALL SYNC SYNC",
    "FLUSHDB SYNC x",
    "GET k",
    "FLUSHDB ASYNC",
    "GET k",
    "SCAN x",
    "SCAN 0 COUNT 5 MATCH",
    "PSETEX k 9223372036854775807 v",
    "PEXPIRE k 9223372036854775807",
    "EXPIRE k 9223372036854775",
    // Errors that leave a transaction intact, and errors that abort it.
    "MULTI",
    "MULTI",
    "WATCH k",
    "PING",
    "EXEC",
    "MULTI",
    "GET",
    "EXEC",
    "MULTI",
    "SET n 1",
    "EVAL return(redis.call('incr',KEYS[1])) 1 n",
    "EVAL return(redis.call('get','n')) 0",
    "EVAL return( 0",
    "EVAL return x",
    "GET n",
    "EXEC",
    "MULTI",
    "EVALSHA foo 0",
    "EXEC",
    "RESET",
];

#[test]
#[ignore = "needs redis-server"]
fn connection_commands_match_redis() {
    let mut redis = RedisServer::start();
    for version in ["2", "3"] {
        let (mut harness, client) = redis.new_harness(version);
        for command in CONNECTION_COMMANDS {
            redis.assert_same_reply(
                &mut harness,
                client,
                &command.split(' ').collect::<Vec<_>>(),
                version,
            );
        }
    }
}
