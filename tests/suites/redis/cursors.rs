//! The cursors of the four scans: in scripts, at a node that hasn't handed them out, and while keys are added.

use std::collections::BTreeSet;
use std::sync::Arc;

use raft_commands::redis::{Cursors, Local, Reply};
use raft_state::kv::{Right, Role};

use crate::keys::{say, texts};
use crate::scripts::{eval, local};

const ELEMENTS: i64 = 300;

/// A store in which a command has added each element, which it knows as `name`.
fn filled(command: &str) -> Local {
    let mut store = local();
    let script = format!(
        "for number = 1, {ELEMENTS} do
            local name = string.format('wp:options:%03d', number)
            redis.call({command})
        end"
    );
    assert_eq!(eval(&mut store, &script), Reply::Null);
    store
}

/// The short cursor after the first `count` keys.
fn cursor_after(store: &mut Local, count: usize) -> String {
    texts(&eval(store, &format!("return redis.call('scan', 0, 'count', {count})[1]"))).remove(0)
}

/// The first key from a cursor on, for a script.
fn first_key(store: &mut Local, cursor: &str, pattern: &str) -> String {
    let script = format!("return redis.call('scan', '{cursor}', 'match', '{pattern}')[2][1]");
    texts(&eval(store, &script)).remove(0)
}

#[test]
fn a_script_that_keeps_its_cursor_in_a_number_deletes_everything() {
    let scans = [
        ("'set', name, 1", "'scan', cursor, 'match', 'wp:*'", "'del'"),
        ("'hset', 'k', name, 1", "'hscan', 'k', cursor, 'novalues'", "'hdel', 'k'"),
        ("'sadd', 'k', name", "'sscan', 'k', cursor", "'srem', 'k'"),
        ("'zadd', 'k', 1, name", "'zscan', 'k', cursor, 'noscores'", "'zrem', 'k'"),
    ];
    for (add, scan, delete) in scans {
        for kept in ["number", "tostring(number)", "cjson.encode(number)"] {
            let script = format!(
                "local cursor, deleted = 0, 0
                repeat
                    local page = redis.call({scan})
                    for _, name in ipairs(page[2]) do
                        deleted = deleted + redis.call({delete}, name)
                    end
                    local number = tonumber(page[1])
                    cursor = {kept}
                until number == 0
                return deleted"
            );
            assert_eq!(eval(&mut filled(add), &script), Reply::Integer(ELEMENTS), "{scan}, {kept}");
        }
    }
}

#[test]
fn a_new_leader_continues_a_scan_or_begins_again_if_the_next_key_is_gone() {
    let mut store = filled("'set', name, 1");
    let cursor = cursor_after(&mut store, 100);
    say(&mut store, "DEL wp:options:001");
    store.environment.cursors = Cursors::default();
    assert_eq!(first_key(&mut store, &cursor, "*"), "wp:options:101");
    assert_eq!(texts(&say(&mut store, &format!("SCAN {cursor}")))[1], "wp:options:101");
    say(&mut store, "DEL wp:options:101");
    assert_eq!(first_key(&mut store, &cursor, "*"), "wp:options:002");
    assert_eq!(texts(&say(&mut store, &format!("SCAN {cursor}")))[1], "wp:options:002");
}

#[test]
fn a_cursor_does_not_reveal_a_key_that_the_user_may_not_read() {
    let mut store = filled("'set', name, 1");
    let cursor = cursor_after(&mut store, 250);
    let mut role = Role::default();
    role.permit(b"wp:options:1", Right::Read);
    store.environment.roles = Some(vec![Arc::new(role)]);
    assert_eq!(first_key(&mut store, &cursor, "wp:options:1*"), "wp:options:100");
}

/// Scans to the end, which must come within `most_pages`. `after_page` gets the names of each page.
fn scan_within(
    store: &mut Local,
    command: &str,
    most_pages: usize,
    mut after_page: impl FnMut(&mut Local, &[String]),
) -> BTreeSet<String> {
    let mut cursor = "0".to_owned();
    let mut found = BTreeSet::new();
    for _ in 0..most_pages {
        let mut page = texts(&say(store, &command.replace("CURSOR", &cursor)));
        cursor = page.remove(0);
        after_page(store, &page);
        found.extend(page);
        if cursor == "0" {
            return found;
        }
    }
    panic!("{command} hasn't ended after {most_pages} pages");
}

#[test]
fn all_scans_end_while_rising_names_replace_the_oldest() {
    for (add, remove, scan) in [
        ("SET @ 1", "DEL @", "SCAN CURSOR"),
        ("HSET k @ 1", "HDEL k @", "HSCAN k CURSOR NOVALUES"),
        ("SADD k @", "SREM k @", "SSCAN k CURSOR"),
        ("ZADD k 1 @", "ZREM k @", "ZSCAN k CURSOR NOSCORES"),
    ] {
        let for_job = |command: &str, job: usize| command.replace('@', &format!("job:{job:06}"));
        let mut store = local();
        let lasting = ["aaa", "job:000500+", "job:001500+", "zzz"];
        for name in lasting {
            say(&mut store, &add.replace('@', name));
        }
        for job in 0..1000 {
            say(&mut store, &for_job(add, job));
        }
        let mut oldest = 0..;
        let found = scan_within(&mut store, scan, 120, |store, _| {
            for job in oldest.by_ref().take(12) {
                say(store, &for_job(add, job + 1000));
                say(store, &for_job(remove, job));
            }
        });
        assert!(lasting.iter().all(|name| found.contains(*name)), "{scan}");
    }
}

#[test]
fn a_scan_ends_although_it_renames_each_key_to_a_later_name() {
    // The larger number is more than an ordinary page can have.
    for (keys, most_pages) in [(200, 21), (9000, 904)] {
        let names: BTreeSet<String> = (0..keys).map(|number| format!("user:{number}")).collect();
        let mut store = local();
        for name in &names {
            store.call(&["SET", name, "1"]);
        }
        let found = scan_within(&mut store, "SCAN CURSOR", most_pages, |store, page| {
            for name in page {
                assert_eq!(say(store, &format!("RENAME {name} v2:{name}")), Reply::OK);
            }
        });
        assert!(found.is_superset(&names));
    }
}

#[test]
fn a_scan_ends_while_later_scans_share_its_cursors() {
    let mut store = filled("'set', name, 1");
    scan_within(&mut store, "SCAN CURSOR", 31, |store, page| {
        for name in page {
            say(store, &format!("RENAME {name} x{name}"));
        }
        let others = scan_within(store, "SCAN CURSOR", 30, |_, _| ());
        assert_eq!(others.len(), ELEMENTS as usize);
    });
}

fn for_jobs(store: &mut Local, command: &str, jobs: std::ops::Range<usize>) {
    for job in jobs {
        say(store, &command.replace('@', &format!("job:{job:06}")));
    }
}

#[test]
fn an_abandoned_scan_of_more_keys_does_not_prolong_a_later_one() {
    let mut store = local();
    for_jobs(&mut store, "SET @ 1", 0..5000);
    say(&mut store, "SCAN 0");
    for_jobs(&mut store, "DEL @", 100..5000);
    let mut next = 100;
    scan_within(&mut store, "SCAN CURSOR", 11, |store, _| {
        for_jobs(store, "SET @ 1", next..next + 12);
        next += 12;
    });
}

#[test]
fn other_scans_with_the_same_cursors_do_not_enlarge_the_pages_of_unchanging_keys() {
    let mut store = local();
    for_jobs(&mut store, "SET @ 1", 0..1000);
    say(&mut store, "SCAN 0 COUNT 990");
    for_jobs(&mut store, "DEL @", 0..900);
    for_jobs(&mut store, "SET @ 1", 1000..2000);
    scan_within(&mut store, "SCAN CURSOR", 110, |store, page| {
        assert_eq!(page.len(), 10);
        say(store, "SCAN 0 MATCH job:0015*");
    });
}
