//! Tests of invalid key names: empty, too long, or with a reserved prefix. Commands treat such a
//! key as absent, and fail only if they would create it.

use raft_commands::redis::{CallOutcome, LocalExecutor, Reply};

use crate::keys::{error_text, run_command};
use crate::scripts::{eval, store_with_lua};

/// Commands that don't create the key under test, which is written as `@`.
const NON_CREATING_COMMANDS: &str = "get @; mget text @; exists @ text; touch @; del @ text; \
                                     unlink @; type @; ttl @; pexpiretime @; expire @ 5; persist \
                                     @; getdel @; getex @ ex 5; delex @ ifeq a; set @ v xx; \
                                     strlen @; getrange @ 0 1; getbit @ 1; bitcount @; bitpos @ \
                                     0; bitfield @ get u8 0; bitop or new @ text; lcs @ text; \
                                     rename @ new; renamenx @ new; copy @ new; copy @ @ db 1; \
                                     copy @ @; move @ 1; move @ 0; memory usage @; sort @; sort @ \
                                     store @; keys @; scan 0 match @ count 99; raft.token @; \
                                     raft.watch @; pfcount @; pfmerge new @; hget @ f; hgetall @; \
                                     hdel @ f; hscan @ 0; hrandfield @; llen @; lrange @ 0 -1; \
                                     lpop @; lpushx @ a; lrem @ 0 a; ltrim @ 0 1; lset @ 0 a; \
                                     linsert @ before a b; rpoplpush @ list; blpop @ list 0; \
                                     smembers @; srem @ a; spop @; smove @ set a; smove set @ b; \
                                     sunion @ set; sinterstore @ @ set; zscore @ a; zadd @ xx 1 \
                                     a; zrem @ a; zpopmin @; zrange @ 0 -1; zunion 2 @ set; \
                                     zremrangebyrank @ 0 1; xlen @; xrange @ - +; xread streams @ \
                                     0; xdel @ 1; xack @ g 1; xtrim @ maxlen 0; xadd @ nomkstream \
                                     * f v; xinfo stream @";

/// Commands that would create the key `@`.
const CREATING_COMMANDS: &str = "set @ v; mset text b @ v; msetnx new v @ v; incr @; append @ a; \
                                 setbit @ 9999 1; rename text @; rename set @; copy list @; hset \
                                 @ f v; rpush @ a; rpoplpush list @; sadd @ a; smove set @ a; \
                                 sunionstore @ set; sort set alpha store @; zadd @ 1 a; xadd @ * \
                                 f v; xgroup create @ g 0 mkstream; pfadd @";

fn populated_store() -> LocalExecutor {
    let mut store = store_with_lua();
    let setup =
        "SET text a; COPY text text DB 1; RPUSH list a; SADD set a; RAFT.NOTIFICATIONS KEAn";
    for command in setup.split("; ") {
        run_command(&mut store, command);
    }
    store
}

fn args_with_key<'a>(command: &'a str, key: &'a [u8]) -> Vec<&'a [u8]> {
    command.split(' ').map(|arg| if arg == "@" { key } else { arg.as_bytes() }).collect()
}

#[test]
fn invalid_key_behaves_like_absent_key() {
    for command in NON_CREATING_COMMANDS.split("; ") {
        let expected = populated_store().call(&args_with_key(command, b"absent"));
        // The last name is the store's internal name for a key of database 1.
        for name in [&b""[..], &[b'k'; 70_000], b"\xff1/text"] {
            assert_eq!(
                populated_store().call(&args_with_key(command, name)),
                expected,
                "{command}, {}",
                name.len()
            );
        }
    }
}

#[test]
fn creating_invalid_key_has_no_effect_even_if_script_catches_error() {
    let mut store = populated_store();
    let lua_key_exprs = ["''", "('k'):rep(4097)", "'\\2551/text'"];
    let errors = ["a key has 1 to", "a key has 1 to", "can't begin with the byte 0xff"];
    for (key_expr, expected) in lua_key_exprs.into_iter().zip(errors) {
        for command in CREATING_COMMANDS.split("; ") {
            let args = format!("'{}'", command.replace(' ', "', '")).replace("'@'", key_expr);
            let reply = eval(&mut store, &format!("return {{redis.pcall({args})}}"));
            let Reply::Array(caught_errors) = reply else { panic!("{args}: {reply:?}") };
            assert!(error_text(&caught_errors[0]).contains(expected), "{args}: {caught_errors:?}");
            assert_eq!(store.published, [], "{args}");
        }
    }
}

#[test]
fn blocking_command_waits_only_for_valid_keys() {
    for command in ["blpop @ other 0", "xread block 0 streams @ other 0 0"] {
        let outcome = populated_store().run_command(&args_with_key(command, &[b'k'; 4097]));
        assert!(
            matches!(&outcome, CallOutcome::Wait(wait) if wait.keys == ["other"]),
            "{outcome:?}"
        );
    }
}

#[test]
fn empty_key_does_not_expose_database_prefix() {
    let script = "redis.call('select', 1) return redis.pcall('xpending', '', 'g')";
    assert_eq!(
        error_text(&eval(&mut populated_store(), script)),
        "NOGROUP No such key '' or consumer group 'g'"
    );
}
