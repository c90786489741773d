//! Tests of the gate's script cache, and of how scripts are sent to the nodes.

use super::*;

#[test]
fn loaded_script_is_found_by_digest() {
    let (mut harness, client) = Harness::with_client();
    let digest = "a27e7e8a43702b7046d4f6a7ccf5b60cef6b9bd9";
    let no_script = "-NOSCRIPT No matching script. Please use EVAL.\r\n";
    assert_eq!(harness.call(client, &["EVALSHA", digest, "0"]), no_script);
    let reply = harness.call(client, &["SCRIPT", "LOAD", "return 1+1"]);
    assert_eq!(reply, format!("$40\r\n{digest}\r\n"));
    assert_eq!(harness.call(client, &["EVALSHA", &digest.to_uppercase(), "0"]), ":2\r\n");
    assert_eq!(harness.call(client, &["SCRIPT", "EXISTS", digest, "x"]), "*2\r\n:1\r\n:0\r\n");
    assert_eq!(harness.call(client, &["SCRIPT", "FLUSH"]), "+OK\r\n");
    assert_eq!(harness.call(client, &["EVALSHA", digest, "0"]), no_script);
}

#[test]
fn script_uses_selected_database() {
    let (mut harness, client) = Harness::with_client();
    assert_eq!(harness.call(client, &["SELECT", "3"]), "+OK\r\n");
    let script = "redis.call('set', KEYS[1], KEYS[1]) return redis.call('get', 'k')";
    assert_eq!(harness.call(client, &["EVAL", script, "1", "k"]), "$1\r\nk\r\n");
    assert_eq!(harness.call(client, &["GET", "k"]), "$1\r\nk\r\n");
    assert_eq!(harness.call(client, &["SELECT", "0"]), "+OK\r\n");
    assert_eq!(harness.call(client, &["GET", "k"]), "$-1\r\n");
}

fn digest(script: &str) -> String {
    sha1_smol::Sha1::from(script).digest().to_string()
}

#[test]
fn script_is_usable_immediately_after_load() {
    let (mut harness, client) = Harness::with_client();
    let (first_digest, second_digest) = (digest("return(1)"), digest("return(2)"));
    let pipeline =
        format!("SCRIPT LOAD return(1); EVALSHA {first_digest} 0; EVALSHA_RO {first_digest} 0");
    check_replies(&mut harness, client, &[(&pipeline, &format!("$40 {first_digest} :1 :1"))]);
    let transaction = format!("MULTI; SCRIPT LOAD return(2); EVALSHA {second_digest} 0; EXEC");
    check_replies(
        &mut harness,
        client,
        &[(&transaction, &format!("+OK +QUEUED +QUEUED *2 $40 {second_digest} :2"))],
    );
}

#[test]
fn batched_script_calls_share_log_entry_and_script_text() {
    let mut harness = Harness::new();
    let clients = [(); 50].map(|()| harness.connect());
    for client in clients {
        harness.feed(client, &encode_pipeline("EVAL return(redis.call('incr','n')) 0"));
    }
    let Some(WorkItem::Batch(batch)) = harness.next_work() else { panic!("expected a batch") };
    assert_eq!((batch.calls.calls.len(), batch.calls.scripts.len()), (50, 1));
    // Resent calls need the script text too.
    harness.max_calls_per_batch = 20;
    harness.complete(WorkItem::Batch(batch));
    for (number, client) in (1..).zip(clients) {
        assert_eq!(harness.run_and_read(client), format!(":{number}\r\n"));
    }
}

#[test]
fn eval_does_not_evict_loaded_scripts() {
    let mut scripts = crate::redis::scripts::ScriptCache::default();
    scripts.insert_from_eval(b"loaded later").unwrap();
    let loaded =
        [&b"loaded"[..], b"loaded later"].map(|text| scripts.insert_from_load(text).unwrap());
    scripts.insert_from_eval(b"loaded").unwrap();
    let evaluated = scripts.insert_from_eval(b"sent").unwrap();
    for number in 0..10_000 {
        scripts.insert_from_eval(number.to_string().as_bytes()).unwrap();
    }
    assert!(loaded.iter().all(|script| scripts.find(&script.digest).as_ref() == Some(script)));
    assert_eq!(scripts.find(&evaluated.digest), None);
}

#[test]
fn queued_script_survives_flush_before_exec() {
    let mut harness = Harness::new();
    let (client, other) = (harness.connect(), harness.connect());
    let call = format!("EVALSHA {} 0", digest("return(5)"));
    harness.send(client, &encode_pipeline(&format!("SCRIPT LOAD return(5); MULTI; {call}")));
    check_replies(&mut harness, other, &[("SCRIPT FLUSH", "+OK")]);
    let no_script = "-NOSCRIPT No matching script. Please use EVAL.";
    check_replies(&mut harness, client, &[("EXEC", "*1 :5"), (&call, no_script)]);
}

#[test]
fn script_that_fails_to_compile_is_not_cached() {
    let (mut harness, client) = Harness::with_client();
    let oversized = " ".repeat((512 << 10) + 1);
    for (script, expected) in
        [("1", "Error compiling"), ("#!x\n", "shebang"), (&oversized, "at most 524288 bytes")]
    {
        for args in [["SCRIPT", "LOAD", script], ["EVAL", script, "0"]] {
            let reply = harness.call(client, &args);
            assert!(reply.starts_with("-ERR ") && reply.contains(expected), "{reply}");
            assert_eq!(
                harness.call(client, &["SCRIPT", "EXISTS", &digest(script)]),
                "*1\r\n:0\r\n"
            );
        }
    }
    // A script that fails only at run time stays cached.
    assert!(harness.call(client, &["EVAL", "error()", "0"]).starts_with("-ERR "));
    assert_eq!(harness.call(client, &["SCRIPT", "EXISTS", &digest("error()")]), "*1\r\n:1\r\n");
}

#[test]
fn only_script_batch_is_sent_while_another_is_in_flight() {
    let mut harness = Harness::new();
    let [pusher, script_client] = [(); 2].map(|()| harness.connect());
    harness.feed(pusher, &encode_pipeline("RPUSH l a"));
    // The closure returns the number of batches in flight.
    assert!(harness.gate.poll_write(UserId::GATE, |_| Some(1)).is_none());
    harness.feed(script_client, &encode_pipeline("EVAL return 0"));
    assert!(harness.gate.poll_write(UserId::GATE, |_| Some(2)).is_none());
    assert!(harness.gate.poll_write(UserId::GATE, |_| Some(1)).is_some());
}
