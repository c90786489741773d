//! Pipelines of clients that retry as redis-py and go-redis do, while the cluster fails.

use raft_wire::{NOT_A_USER, PERMISSION_DENIED};

use super::*;

/// What pipelines are made of. `N` is a counter that only this place of the pipeline increments.
const PARTS: &[&str] = &[
    "GET x",
    "EXISTS x",
    "SCAN 0",
    "PING",
    "INCR N",
    "APPEND N 1",
    "EVAL INCR,N 0",
    "MULTI; INCR N; EXEC",
    "WATCH x; MULTI; INCR N; EXEC",
];

/// The ways in which a question to the cluster fails.
#[derive(Clone, Copy, Debug)]
enum Fault {
    /// It is never sent.
    Expired,
    NoLeader,
    /// A node doesn't know the token.
    NoUser,
    Denied,
    Full,
    /// It is carried out, and the answer is lost.
    Lost,
}

const FAULTS: [Fault; 6] =
    [Fault::Expired, Fault::NoLeader, Fault::NoUser, Fault::Denied, Fault::Full, Fault::Lost];

fn is_retried(replies: &str) -> bool {
    replies.lines().any(|line| line.starts_with("-LOADING ") || line.starts_with("-NOAUTH "))
}

impl Store {
    /// Lets the next question fail. Returns false if there is none.
    fn fail(&mut self, fault: Fault) -> bool {
        self.go_on();
        let timeout = self.gate.timeout();
        if let Fault::Expired = fault {
            let waits = self.gate.deadline().is_some();
            self.wait(timeout);
            self.go_on();
            return waits;
        }
        let Some(work) = self.next_work() else { return false };
        let failure = match fault {
            Fault::Expired | Fault::NoLeader => refused(Reason::TimedOut(timeout)),
            Fault::NoUser => denied(NOT_A_USER),
            Fault::Denied => denied(PERMISSION_DENIED),
            Fault::Full => full(),
            Fault::Lost => {
                self.answer(&work);
                unknown()
            }
        };
        self.gate.answered(work, Err(failure), self.now);
        self.go_on();
        true
    }

    /// The first word of each line of the replies.
    fn codes(&mut self, client: ClientId) -> String {
        let replies = self.replies(client);
        replies.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
    }
}

/// Sends a pipeline, and again if its replies say so. The question of this number fails. Returns false if
/// there aren't so many.
fn check_retry(store: &mut Store, parts: [&str; 3], fault: Fault, question: usize) -> bool {
    let parts = [0, 1, 2]
        .map(|at| parts[at].replace(" N", &format!(" n{at}")).replace(",N", &format!(",n{at}")));
    let pipeline = requests(&parts.join("; "));
    let (client, other) = (store.connect(), store.connect());
    store.give(client, &pipeline);
    let has_answered_earlier_ones = (0..question).all(|_| store.step());
    let has_failed = has_answered_earlier_ones && store.fail(fault);
    let replies = store.replies(client);
    let is_repeated = is_retried(&replies);
    if is_repeated {
        store.give(client, &pipeline);
        let again = store.replies(client);
        let has_error = again.lines().any(|line| line.starts_with('-'));
        assert!(!has_error, "{parts:?}, {fault:?} at {question}: {again}");
    }
    // Each counter must be 1. It may be missing only after a failure that the client hasn't retried.
    for (at, part) in parts.iter().enumerate().filter(|(at, part)| part.contains(&format!("n{at}")))
    {
        let value = store.call(other, &["GETDEL", &format!("n{at}")]);
        let may_be_undone = has_failed && !is_repeated && value == "$-1\r\n";
        assert!(
            value == "$1\r\n1\r\n" || may_be_undone,
            "{part} of {parts:?}, {fault:?} at {question}: {value:?} after {replies}"
        );
    }
    store.gate.disconnect(client.place);
    store.gate.disconnect(other.place);
    has_failed
}

#[test]
fn no_change_is_made_twice_whatever_fails_at_whichever_place() {
    let mut store = Store::new();
    store.local.scripts = Box::new(Lists);
    let count = PARTS.len();
    for number in 0..count.pow(3) {
        // The three digits of `number` in base `count` choose the parts, so all combinations occur.
        let parts = [1, count, count * count].map(|step| PARTS[number / step % count]);
        // The leader may leave calls to the next batch.
        store.max_calls = 1 + number % 2;
        for fault in FAULTS {
            let mut question = 0;
            while check_retry(&mut store, parts, fault, question) {
                question += 1;
            }
        }
    }
}

#[test]
fn what_has_done_nothing_may_be_retried() {
    for (pipeline, expected) in [
        ("INCR n", "-LOADING"),
        ("GET x; INCR n", "-LOADING -LOADING"),
        ("MULTI; INCR n; EXEC", "+OK +QUEUED -LOADING"),
        ("WATCH x; MULTI; INCR n; EXEC", "-LOADING +OK +QUEUED -LOADING"),
        ("INCR n; INCR n", "-NOTREADY -NOTREADY"),
    ] {
        let (mut store, client) = Store::with_client();
        // Single changes before it don't count.
        assert_eq!(store.call(client, &["SET", "x", "1"]), "+OK\r\n");
        store.give(client, &requests(pipeline));
        assert!(store.fail(Fault::Expired));
        assert_eq!(store.codes(client), expected, "{pipeline}");
        assert_eq!(store.call(client, &["INCR", "n"]), ":1\r\n", "{pipeline}");
    }
}

#[test]
fn the_rest_of_a_pipeline_is_refused_if_the_error_overtakes_it() {
    let pipeline = requests("GET x; MULTI; INCR n; EXEC; INCR n");
    let whole = ["GET x", "GET x; MULTI; INCR n; EXEC"].map(|sent| requests(sent).len());
    // Between two commands, the rest can't be told from a new pipeline.
    for cut in (whole[0]..pipeline.len()).filter(|cut| !whole.contains(cut)) {
        let (mut store, client) = Store::with_client();
        store.give(client, &pipeline[..cut]);
        assert!(store.fail(Fault::Expired));
        assert!(is_retried(&store.replies(client)));
        store.send(client, &pipeline[cut..]);
        assert_eq!(store.call(client, &["INCR", "n"]), ":1\r\n", "cut at {cut}");
    }
}

#[test]
fn a_client_that_is_still_sending_is_not_told_to_retry() {
    let (mut store, client) = Store::with_client();
    store.give(client, &requests("GET x"));
    store.pass(store.gate.timeout());
    store.give(client, &requests("GET y; SCAN 0"));
    store.gate.expire(store.now);
    assert_eq!(store.codes(client), "-NOTREADY -NOTREADY -NOTREADY");
}

#[test]
fn a_change_is_not_forgotten_when_it_is_answered_before_the_rest_arrives() {
    for first in ["GET x; INCR n", "INCR n; GET x"] {
        let (mut store, client) = Store::with_client();
        store.send(client, &requests(first));
        store.give(client, &requests("GET y"));
        assert!(store.fail(Fault::Expired));
        assert_eq!(store.codes(client), "-NOTREADY", "{first}");
    }
}

#[test]
fn a_command_that_arrives_before_the_reply_to_a_change_is_written_did_not_come_alone() {
    let (mut store, client) = Store::with_client();
    store.give(client, &requests("INCR n"));
    assert!(store.step());
    store.give(client, &requests("GET x"));
    assert!(store.fail(Fault::Expired));
    assert_eq!(store.codes(client), ":1 -NOTREADY");
}

#[test]
fn nothing_waits_for_the_cluster_again_after_a_lost_answer() {
    let (mut store, client) = Store::with_client();
    store.give(client, &requests("INCR n; GET x; INCR n"));
    assert!(store.fail(Fault::Lost));
    assert!(store.next_work().is_none());
    assert_eq!(store.codes(client), "-UNKNOWN -NOTREADY -NOTREADY");
}

#[test]
fn only_a_waiting_client_of_sentinel_is_disconnected_after_a_lost_answer() {
    let cases = [
        ("127.0.0.1:2", "BRPOP jobs 1", ""),
        ("127.0.0.1:2", "BLMOVE jobs taken LEFT LEFT 0", ""),
        ("127.0.0.2:2", "BRPOP jobs 1", "-UNKNOWN"),
        // After a lost connection, the client would repeat these writes.
        ("127.0.0.1:2", "LPUSH jobs a", "-UNKNOWN"),
        ("127.0.0.1:2", "LPUSH done a; BRPOP jobs 1", "-UNKNOWN -UNKNOWN"),
    ];
    for (address, commands, codes) in cases {
        let mut store = Store::new();
        let asker = store.gate.connect("127.0.0.1:1".to_owned());
        store.gate.clients[asker.place].local_address = "127.0.0.1:6379".into();
        store.send(asker, &requests("SENTINEL MASTERS"));
        let client = store.gate.connect(address.to_owned());
        store.give(client, &requests(commands));
        assert!(store.fail(Fault::Lost));
        assert_eq!(store.codes(client), codes, "{commands}");
        assert_eq!(store.gate.clients[client.place].is_ending, codes.is_empty(), "{commands}");
    }
}

#[test]
fn a_transaction_does_not_run_without_the_watch_that_was_sent_with_it() {
    let mut store = Store::with_users();
    let client = store.logged_in("bot");
    let too_long = format!("WATCH bot{0} bots{0}", "x".repeat(4 << 20));
    for (watch, code) in [("WATCH cat", "-NOPERM"), (&too_long, "-ERR")] {
        store.give(client, &requests(&format!("{watch}; WATCH bot; MULTI; INCR bot; EXEC")));
        assert_eq!(store.codes(client), format!("{code} +OK +OK +QUEUED -EXECABORT"));
    }
    // A client that has seen the error knows what it does.
    store.send(client, &requests("WATCH cat"));
    store.give(client, &requests("MULTI; INCR bot; EXEC"));
    assert_eq!(store.codes(client), "+OK +QUEUED *1 :1");
}
