//! Tests of the cursors of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN`: in scripts, on a node that didn't
//! issue them, and while keys are being added.
//!
//! A scan visits keys in order. Scripts get a *short* cursor: a hash of the next key's name that
//! fits into a Lua number. The issuing node caches the name.

use std::collections::BTreeSet;
use std::sync::Arc;

use raft_commands::redis::{CursorCache, LocalExecutor, Reply};
use raft_state::kv::{AccessRight, Role};

use crate::keys::{bulk_strings, run_command};
use crate::scripts::{eval, store_with_lua};

const ELEMENT_COUNT: i64 = 300;

/// Returns a store populated by one `redis.call(call_args)` per element. The Lua variable `name`
/// holds the element's name.
fn populated_store(call_args: &str) -> LocalExecutor {
    let mut store = store_with_lua();
    let script = format!(
        "for number = 1, {ELEMENT_COUNT} do
            local name = string.format('wp:options:%03d', number)
            redis.call({call_args})
        end"
    );
    assert_eq!(eval(&mut store, &script), Reply::Null);
    store
}

/// Returns the short cursor that a script gets after scanning the first `count` keys.
fn cursor_after(store: &mut LocalExecutor, count: usize) -> String {
    bulk_strings(&eval(store, &format!("return redis.call('scan', 0, 'count', {count})[1]")))
        .remove(0)
}

/// Returns the first key that a script finds when it scans from `cursor`.
fn first_key(store: &mut LocalExecutor, cursor: &str, pattern: &str) -> String {
    let script = format!("return redis.call('scan', '{cursor}', 'match', '{pattern}')[2][1]");
    bulk_strings(&eval(store, &script)).remove(0)
}

#[test]
fn script_can_store_its_cursor_as_a_number() {
    let scans = [
        ("'set', name, 1", "'scan', cursor, 'match', 'wp:*'", "'del'"),
        ("'hset', 'k', name, 1", "'hscan', 'k', cursor, 'novalues'", "'hdel', 'k'"),
        ("'sadd', 'k', name", "'sscan', 'k', cursor", "'srem', 'k'"),
        ("'zadd', 'k', 1, name", "'zscan', 'k', cursor, 'noscores'", "'zrem', 'k'"),
    ];
    for (add, scan, delete) in scans {
        for cursor_expr in ["number", "tostring(number)", "cjson.encode(number)"] {
            let script = format!(
                "local cursor, deleted = 0, 0
                repeat
                    local page = redis.call({scan})
                    for _, name in ipairs(page[2]) do
                        deleted = deleted + redis.call({delete}, name)
                    end
                    local number = tonumber(page[1])
                    cursor = {cursor_expr}
                until number == 0
                return deleted"
            );
            assert_eq!(
                eval(&mut populated_store(add), &script),
                Reply::Integer(ELEMENT_COUNT),
                "{scan}, {cursor_expr}"
            );
        }
    }
}

#[test]
fn new_leader_resumes_scan_or_restarts_it_if_next_key_is_gone() {
    let mut store = populated_store("'set', name, 1");
    let cursor = cursor_after(&mut store, 100);
    run_command(&mut store, "DEL wp:options:001");
    store.env.cursors = CursorCache::default();
    assert_eq!(first_key(&mut store, &cursor, "*"), "wp:options:101");
    assert_eq!(
        bulk_strings(&run_command(&mut store, &format!("SCAN {cursor}")))[1],
        "wp:options:101"
    );
    run_command(&mut store, "DEL wp:options:101");
    assert_eq!(first_key(&mut store, &cursor, "*"), "wp:options:002");
    assert_eq!(
        bulk_strings(&run_command(&mut store, &format!("SCAN {cursor}")))[1],
        "wp:options:002"
    );
}

#[test]
fn cursor_does_not_reveal_unreadable_key() {
    let mut store = populated_store("'set', name, 1");
    let cursor = cursor_after(&mut store, 250);
    let mut role = Role::default();
    role.permit(b"wp:options:1", AccessRight::Read);
    store.env.roles = Some(vec![Arc::new(role)]);
    assert_eq!(first_key(&mut store, &cursor, "wp:options:1*"), "wp:options:100");
}

/// Runs a scan to completion, and panics if it takes more than `max_pages`. `CURSOR` in `command`
/// stands for the cursor. Calls `after_page` with the names of each page.
fn scan_with_page_limit(
    store: &mut LocalExecutor,
    command: &str,
    max_pages: usize,
    mut after_page: impl FnMut(&mut LocalExecutor, &[String]),
) -> BTreeSet<String> {
    let mut cursor = "0".to_owned();
    let mut scanned_names = BTreeSet::new();
    for _ in 0..max_pages {
        let mut page = bulk_strings(&run_command(store, &command.replace("CURSOR", &cursor)));
        cursor = page.remove(0);
        after_page(store, &page);
        scanned_names.extend(page);
        if cursor == "0" {
            return scanned_names;
        }
    }
    panic!("{command} didn't finish within {max_pages} pages");
}

#[test]
fn scans_terminate_while_ascending_names_replace_the_oldest() {
    for (add, remove, scan) in [
        ("SET @ 1", "DEL @", "SCAN CURSOR"),
        ("HSET k @ 1", "HDEL k @", "HSCAN k CURSOR NOVALUES"),
        ("SADD k @", "SREM k @", "SSCAN k CURSOR"),
        ("ZADD k 1 @", "ZREM k @", "ZSCAN k CURSOR NOSCORES"),
    ] {
        let job_command =
            |command: &str, job: usize| command.replace('@', &format!("job:{job:06}"));
        let mut store = store_with_lua();
        let permanent_names = ["aaa", "job:000500+", "job:001500+", "zzz"];
        for name in permanent_names {
            run_command(&mut store, &add.replace('@', name));
        }
        for job in 0..1000 {
            run_command(&mut store, &job_command(add, job));
        }
        let mut oldest_jobs = 0..;
        let scanned_names = scan_with_page_limit(&mut store, scan, 120, |store, _| {
            for job in oldest_jobs.by_ref().take(12) {
                run_command(store, &job_command(add, job + 1000));
                run_command(store, &job_command(remove, job));
            }
        });
        assert!(permanent_names.iter().all(|name| scanned_names.contains(*name)), "{scan}");
    }
}

#[test]
fn scan_terminates_while_each_key_is_renamed_ahead_of_it() {
    // The larger key count exceeds the size limit of an ordinary page.
    for (key_count, max_pages) in [(200, 21), (9000, 904)] {
        let names: BTreeSet<String> = (0..key_count).map(|i| format!("user:{i}")).collect();
        let mut store = store_with_lua();
        for name in &names {
            store.call(&["SET", name, "1"]);
        }
        let scanned_names =
            scan_with_page_limit(&mut store, "SCAN CURSOR", max_pages, |store, page| {
                for name in page {
                    assert_eq!(run_command(store, &format!("RENAME {name} v2:{name}")), Reply::OK);
                }
            });
        assert!(scanned_names.is_superset(&names));
    }
}

#[test]
fn scan_terminates_while_later_scans_share_its_cursors() {
    let mut store = populated_store("'set', name, 1");
    scan_with_page_limit(&mut store, "SCAN CURSOR", 31, |store, page| {
        for name in page {
            run_command(store, &format!("RENAME {name} x{name}"));
        }
        let inner_scan = scan_with_page_limit(store, "SCAN CURSOR", 30, |_, _| ());
        assert_eq!(inner_scan.len(), ELEMENT_COUNT as usize);
    });
}

/// Runs `command` once per job, with `@` replaced by the job's key.
fn run_for_each_job(store: &mut LocalExecutor, command: &str, jobs: std::ops::Range<usize>) {
    for job in jobs {
        run_command(store, &command.replace('@', &format!("job:{job:06}")));
    }
}

#[test]
fn abandoned_scan_of_more_keys_does_not_prolong_later_scan() {
    let mut store = store_with_lua();
    run_for_each_job(&mut store, "SET @ 1", 0..5000);
    run_command(&mut store, "SCAN 0");
    run_for_each_job(&mut store, "DEL @", 100..5000);
    let mut next_job = 100;
    scan_with_page_limit(&mut store, "SCAN CURSOR", 11, |store, _| {
        run_for_each_job(store, "SET @ 1", next_job..next_job + 12);
        next_job += 12;
    });
}

#[test]
fn scans_sharing_cursors_do_not_enlarge_pages_of_stable_keys() {
    let mut store = store_with_lua();
    run_for_each_job(&mut store, "SET @ 1", 0..1000);
    run_command(&mut store, "SCAN 0 COUNT 990");
    run_for_each_job(&mut store, "DEL @", 0..900);
    run_for_each_job(&mut store, "SET @ 1", 1000..2000);
    scan_with_page_limit(&mut store, "SCAN CURSOR", 110, |store, page| {
        assert_eq!(page.len(), 10);
        run_command(store, "SCAN 0 MATCH job:0015*");
    });
}
