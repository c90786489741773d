//! Tests that very many keys can be listed and deleted within the working memory that a full 64 MiB
//! node has left.

use raft_commands::redis::{LocalExecutor, Reply};

use crate::keys::{bulk_strings, error_text, run_command};
use crate::scripts::{eval, store_with_lua};

const KEY_COUNT: usize = 130_000;

fn store_with_keys(names: &[String]) -> LocalExecutor {
    let mut store = store_with_lua();
    for chunk in names.chunks(1000) {
        assert_eq!(run_command(&mut store, &format!("MSET {} v", chunk.join(" v "))), Reply::OK);
    }
    store
}

fn full_store() -> (LocalExecutor, Vec<String>) {
    let names: Vec<String> = (0..KEY_COUNT).map(|i| format!("cache:{i:036}")).collect();
    let mut store = store_with_keys(&names);
    store.env.memory_bytes = 18 << 20;
    store.env.min_script_bytes = 72 << 20;
    (store, names)
}

#[test]
fn client_lists_all_keys_and_deletes_them_with_one_command() {
    let (mut store, names) = full_store();
    assert!(bulk_strings(&run_command(&mut store, "KEYS cache:*")) == names);
    assert_eq!(
        run_command(&mut store, &format!("DEL {}", names.join(" "))),
        Reply::count(KEY_COUNT)
    );
}

#[test]
fn script_lists_deletes_and_returns_all_keys() {
    let (mut store, names) = full_store();
    let script = "local names = redis.call('keys', 'cache:*')
        for first = 1, #names, 5000 do
            redis.call('del', unpack(names, first, math.min(first + 4999, #names)))
        end
        return names";
    assert!(bulk_strings(&eval(&mut store, script)) == names);
    assert_eq!(store.machine.key_count(), 0);
}

/// Returns a store whose key names fit into one log entry, but not together with their keyspace
/// notifications.
fn store_with_notifications() -> (LocalExecutor, Vec<String>) {
    let names: Vec<String> = (0..2000).map(|i| format!("{i:04000}")).collect();
    let mut store = store_with_keys(&names);
    run_command(&mut store, "RAFT.NOTIFICATIONS KEA");
    (store, names)
}

#[test]
fn deletion_omits_notifications_instead_of_failing() {
    // This message replaces the omitted notifications. With the kind `del`, the leader can derive
    // them from the deletions. With `any`, it reports a gap.
    let omission_marker = |kind: &str| (b"\xffshard/\xffomitted".to_vec(), kind.into());
    for (deletion, omitted_kind) in [
        ("redis.call('del', name)", "del"),
        ("redis.call('getdel', name)", "del"),
        ("redis.call('expire', name, 0)", "del"),
        ("redis.call('sunionstore', name, 'absent')", "any"),
        ("redis.call('unlink', name) redis.call('lpop', 'queue')", "any"),
    ] {
        let (mut store, _) = store_with_notifications();
        run_command(&mut store, "RPUSH queue job");
        let script = format!(
            "redis.call('publish', 'news', 'kept')
            for _, name in ipairs(redis.call('keys', '0*')) do {deletion} end"
        );
        assert_eq!(eval(&mut store, &script), Reply::Null, "{deletion}");
        assert_eq!(
            store.published,
            [("news".into(), "kept".into()), omission_marker(omitted_kind)],
            "{deletion}"
        );
        assert_eq!(run_command(&mut store, "KEYS 0*"), Reply::Array(Vec::new()));
    }
}

#[test]
fn queue_is_emptied_even_if_notifications_fill_the_entry() {
    // With the shorter queue, the entry overflows only when the removals are counted, at the end.
    for job_count in [800, 2000] {
        let mut store = store_with_lua();
        let for_each_job = |calls: &str| {
            format!("local key = ('q'):rep(4000) for job = 1, {job_count} do {calls} end")
        };
        eval(&mut store, &for_each_job("redis.call('sadd', key, job .. key)"));
        run_command(&mut store, "RAFT.NOTIFICATIONS KEA");
        // The write keeps the removals from being merged.
        let removal = "redis.call('sadd', key, 'last') redis.call('srem', key, job .. key)";
        assert_eq!(eval(&mut store, &for_each_job(removal)), Reply::Null);
        assert_eq!(store.call(&["SCARD", &"q".repeat(4000)]), Reply::Integer(1));
    }
}

#[test]
fn notifications_are_omitted_if_entry_overflows_while_storing_collection() {
    let (mut store, names) = store_with_notifications();
    run_command(&mut store, &format!("SADD source {}", names[..500].join(" ")));
    let script = "redis.call('del', unpack(redis.call('keys', '0*'), 1, 600))
        return redis.call('sunionstore', 'copy', 'source')";
    assert_eq!(eval(&mut store, script), Reply::Integer(500));
}

#[test]
fn only_deletions_can_make_subscribers_miss_notifications() {
    let (mut store, names) = store_with_notifications();
    let reply = run_command(&mut store, &format!("MSET {} w", names.join(" w ")));
    assert!(error_text(&reply).contains("more than an entry of the log can hold"));
    let reply = store.call(&[&b"SPUBLISH"[..], b"\xffomitted", b"any"]);
    assert_eq!(error_text(&reply), "ERR this shard channel is reserved");
}
