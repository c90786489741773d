//! Names that no key can have: they are absent, and only creating them fails.

use raft_commands::redis::{CallOutcome, Local, Reply};

use crate::keys::{error, say};
use crate::scripts::{eval, local};

/// These create no key `@`.
const LOOKUPS: &str = "get @; mget text @; exists @ text; touch @; del @ text; unlink @; type @; ttl @; \
    pexpiretime @; expire @ 5; persist @; getdel @; getex @ ex 5; delex @ ifeq a; set @ v xx; strlen @; \
    getrange @ 0 1; getbit @ 1; bitcount @; bitpos @ 0; bitfield @ get u8 0; bitop or new @ text; lcs @ text; \
    rename @ new; renamenx @ new; copy @ new; copy @ @ db 1; copy @ @; move @ 1; move @ 0; memory usage @; \
    sort @; sort @ store @; keys @; scan 0 match @ count 99; raft.token @; raft.watch @; pfcount @; \
    pfmerge new @; hget @ f; hgetall @; hdel @ f; hscan @ 0; hrandfield @; llen @; lrange @ 0 -1; lpop @; \
    lpushx @ a; lrem @ 0 a; ltrim @ 0 1; lset @ 0 a; linsert @ before a b; rpoplpush @ list; blpop @ list 0; \
    smembers @; srem @ a; spop @; smove @ set a; smove set @ b; sunion @ set; sinterstore @ @ set; zscore @ a; \
    zadd @ xx 1 a; zrem @ a; zpopmin @; zrange @ 0 -1; zunion 2 @ set; zremrangebyrank @ 0 1; xlen @; \
    xrange @ - +; xread streams @ 0; xdel @ 1; xack @ g 1; xtrim @ maxlen 0; xadd @ nomkstream * f v; \
    xinfo stream @";

const CREATIONS: &str = "set @ v; mset text b @ v; msetnx new v @ v; incr @; append @ a; setbit @ 9999 1; \
    rename text @; rename set @; copy list @; hset @ f v; rpush @ a; rpoplpush list @; sadd @ a; smove set @ a; \
    sunionstore @ set; sort set alpha store @; zadd @ 1 a; xadd @ * f v; xgroup create @ g 0 mkstream; pfadd @";

fn store() -> Local {
    let mut store = local();
    let setup =
        "SET text a; COPY text text DB 1; RPUSH list a; SADD set a; RAFT.NOTIFICATIONS KEAn";
    for command in setup.split("; ") {
        say(&mut store, command);
    }
    store
}

fn words<'a>(command: &'a str, name: &'a [u8]) -> Vec<&'a [u8]> {
    command.split(' ').map(|word| if word == "@" { name } else { word.as_bytes() }).collect()
}

#[test]
fn they_get_the_replies_of_any_absent_key() {
    for command in LOOKUPS.split("; ") {
        let expected = store().call(&words(command, b"absent"));
        // The last one is how the store names a key of database 1.
        for name in [&b""[..], &[b'k'; 70_000], b"\xff1/text"] {
            assert_eq!(store().call(&words(command, name)), expected, "{command}, {}", name.len());
        }
    }
}

#[test]
fn a_command_that_would_create_one_does_nothing_even_if_a_script_catches_its_error() {
    let mut store = store();
    let names = ["''", "('k'):rep(4097)", "'\\2551/text'"];
    let errors = ["a key has 1 to", "a key has 1 to", "can't begin with the byte 0xff"];
    for (name, expected) in names.into_iter().zip(errors) {
        for command in CREATIONS.split("; ") {
            let arguments = format!("'{}'", command.replace(' ', "', '")).replace("'@'", name);
            let reply = eval(&mut store, &format!("return {{redis.pcall({arguments})}}"));
            let Reply::Array(caught) = reply else { panic!("{arguments}: {reply:?}") };
            assert!(error(&caught[0]).contains(expected), "{arguments}: {caught:?}");
            assert_eq!(store.published, [], "{arguments}");
        }
    }
}

#[test]
fn a_client_waits_only_for_its_other_keys() {
    for command in ["blpop @ other 0", "xread block 0 streams @ other 0 0"] {
        let outcome = store().outcome(&words(command, &[b'k'; 4097]));
        assert!(
            matches!(&outcome, CallOutcome::Wait(wait) if wait.keys == ["other"]),
            "{outcome:?}"
        );
    }
}

#[test]
fn the_prefix_of_a_database_is_no_name() {
    let script = "redis.call('select', 1) return redis.pcall('xpending', '', 'g')";
    assert_eq!(error(&eval(&mut store(), script)), "NOGROUP No such key '' or consumer group 'g'");
}
