//! The scripts that the gate keeps, and sends to the nodes.

use super::*;

#[test]
fn a_script_is_found_by_its_digest_once_it_was_sent() {
    let (mut store, client) = Store::with_client();
    let digest = "a27e7e8a43702b7046d4f6a7ccf5b60cef6b9bd9";
    let absent = "-NOSCRIPT No matching script. Please use EVAL.\r\n";
    assert_eq!(store.call(client, &["EVALSHA", digest, "0"]), absent);
    let reply = store.call(client, &["SCRIPT", "LOAD", "return 1+1"]);
    assert_eq!(reply, format!("$40\r\n{digest}\r\n"));
    assert_eq!(store.call(client, &["EVALSHA", &digest.to_uppercase(), "0"]), ":2\r\n");
    assert_eq!(store.call(client, &["SCRIPT", "EXISTS", digest, "x"]), "*2\r\n:1\r\n:0\r\n");
    assert_eq!(store.call(client, &["SCRIPT", "FLUSH"]), "+OK\r\n");
    assert_eq!(store.call(client, &["EVALSHA", digest, "0"]), absent);
}

#[test]
fn keys_of_a_script_belong_to_the_database_of_its_client() {
    let (mut store, client) = Store::with_client();
    assert_eq!(store.call(client, &["SELECT", "3"]), "+OK\r\n");
    let script = "redis.call('set', KEYS[1], KEYS[1]) return redis.call('get', 'k')";
    assert_eq!(store.call(client, &["EVAL", script, "1", "k"]), "$1\r\nk\r\n");
    assert_eq!(store.call(client, &["GET", "k"]), "$1\r\nk\r\n");
    assert_eq!(store.call(client, &["SELECT", "0"]), "+OK\r\n");
    assert_eq!(store.call(client, &["GET", "k"]), "$-1\r\n");
}

fn digest(script: &str) -> String {
    sha1_smol::Sha1::from(script).digest().to_string()
}

#[test]
fn a_script_can_be_used_right_after_it_is_loaded() {
    let (mut store, client) = Store::with_client();
    let (one, two) = (digest("return(1)"), digest("return(2)"));
    let pipeline = format!("SCRIPT LOAD return(1); EVALSHA {one} 0; EVALSHA_RO {one} 0");
    check(&mut store, client, &[(&pipeline, &format!("$40 {one} :1 :1"))]);
    let transaction = format!("MULTI; SCRIPT LOAD return(2); EVALSHA {two} 0; EXEC");
    check(&mut store, client, &[(&transaction, &format!("+OK +QUEUED +QUEUED *2 $40 {two} :2"))]);
}

#[test]
fn scripts_of_many_clients_share_an_entry_and_their_text() {
    let mut store = Store::new();
    let clients = [(); 50].map(|()| store.connect());
    for client in clients {
        store.give(client, &requests("EVAL return(redis.call('incr','n')) 0"));
    }
    let Some(Work::Batch(batch)) = store.next_work() else { panic!("there are calls") };
    assert_eq!((batch.calls.calls.len(), batch.calls.scripts.len()), (50, 1));
    // Those that are sent again need the text, too.
    store.max_calls = 20;
    store.complete(Work::Batch(batch));
    for (number, client) in (1..).zip(clients) {
        assert_eq!(store.replies(client), format!(":{number}\r\n"));
    }
}

#[test]
fn eval_evicts_no_script_of_script_load() {
    let mut scripts = crate::redis::scripts::Scripts::default();
    scripts.add(b"loaded later").unwrap();
    let loaded = [&b"loaded"[..], b"loaded later"].map(|text| scripts.load(text).unwrap());
    scripts.add(b"loaded").unwrap();
    let sent = scripts.add(b"sent").unwrap();
    for number in 0..10_000 {
        scripts.add(number.to_string().as_bytes()).unwrap();
    }
    assert!(loaded.iter().all(|script| scripts.find(&script.digest).as_ref() == Some(script)));
    assert_eq!(scripts.find(&sent.digest), None);
}

#[test]
fn a_script_that_was_queued_runs_although_it_is_flushed_before_exec() {
    let mut store = Store::new();
    let (client, other) = (store.connect(), store.connect());
    let call = format!("EVALSHA {} 0", digest("return(5)"));
    store.send(client, &requests(&format!("SCRIPT LOAD return(5); MULTI; {call}")));
    check(&mut store, other, &[("SCRIPT FLUSH", "+OK")]);
    let absent = "-NOSCRIPT No matching script. Please use EVAL.";
    check(&mut store, client, &[("EXEC", "*1 :5"), (&call, absent)]);
}

#[test]
fn a_script_that_can_not_be_compiled_is_not_kept() {
    let (mut store, client) = Store::with_client();
    let long = " ".repeat((512 << 10) + 1);
    for (script, expected) in
        [("1", "Error compiling"), ("#!x\n", "shebang"), (&long, "at most 524288 bytes")]
    {
        for words in [["SCRIPT", "LOAD", script], ["EVAL", script, "0"]] {
            let reply = store.call(client, &words);
            assert!(reply.starts_with("-ERR ") && reply.contains(expected), "{reply}");
            assert_eq!(store.call(client, &["SCRIPT", "EXISTS", &digest(script)]), "*1\r\n:0\r\n");
        }
    }
    // One that fails when it runs is kept.
    assert!(store.call(client, &["EVAL", "error()", "0"]).starts_with("-ERR "));
    assert_eq!(store.call(client, &["SCRIPT", "EXISTS", &digest("error()")]), "*1\r\n:1\r\n");
}

#[test]
fn only_a_batch_with_scripts_is_sent_while_another_is_under_way() {
    let mut store = Store::new();
    let [pusher, scripter] = [(); 2].map(|()| store.connect());
    store.give(pusher, &requests("RPUSH l a"));
    assert!(store.gate.next_change(UserId::GATE, |_| 1).is_none());
    store.give(scripter, &requests("EVAL return 0"));
    assert!(store.gate.next_change(UserId::GATE, |_| 2).is_none());
    assert!(store.gate.next_change(UserId::GATE, |_| 1).is_some());
}
