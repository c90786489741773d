use std::io::Cursor;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::value::FIELDS_EXPIRE;
use super::*;

/// What each version has saved after the commands of tests/dumps/commands.txt.
const DUMPS: [&[u8]; 4] = [
    include_bytes!("../../../../../tests/dumps/redis-6.2.rdb"),
    include_bytes!("../../../../../tests/dumps/redis-7.4.rdb"),
    include_bytes!("../../../../../tests/dumps/redis-8.8.rdb"),
    include_bytes!("../../../../../tests/dumps/valkey-9.1.rdb"),
];

/// Parses a dump, and describes each key in a line. The lines are sorted.
fn lines(bytes: &[u8]) -> Result<Vec<String>> {
    let mut dump = Dump::open(Cursor::new(bytes))?;
    let mut lines = Vec::new();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace(&"ab".repeat(40), "LONG");
    loop {
        let key = match dump.next()? {
            Next::Key(key) => key,
            Next::Other(what) => {
                lines.push(what);
                continue;
            }
            Next::End => break,
        };
        let mut elements = Vec::new();
        let value = dump.value(&key, &mut |_, mut element| {
            // The times of a consumer differ between the files.
            if element[0] == "consumer" {
                element.truncate(3);
            }
            elements.push(text(&element.join(&b' ')));
            Ok(())
        })?;
        let value = match value {
            Value::String(value) => text(&value),
            Value::Collection => elements.join(", "),
            Value::Unfit(why) => why,
        };
        let deadline = key.deadline_ms.map(|time| format!(" until {time}")).unwrap_or_default();
        lines.push(format!("{}/{}{deadline}: {value}", key.database, text(&key.name)));
    }
    lines.sort();
    Ok(lines)
}

/// Completes a dump with the zeros that turn its checksum off.
fn without_checksum(body: &[u8]) -> Vec<u8> {
    [body, &[0; 8]].concat()
}

#[test]
fn the_dumps_of_all_versions_have_what_was_written() {
    for dump in DUMPS {
        // Redis 6.2 lacks some counters of streams, and its fields can't expire.
        let is_old = dump == DUMPS[0];
        let read = if is_old { -1 } else { 2 };
        let end = if is_old { "2 0-0" } else { "3 2-0" };
        let expiring = |plain| if is_old { plain } else { FIELDS_EXPIRE };
        let numbers = "0, 12, 13, -1, 127, 128, -4096, 4096, -32769, 8388608, -2147483649";
        let expected = [
            "0/integers: -3, 70000",
            "0/large: LONG value",
            &format!("0/list: a, {numbers}, {}, z", "x".repeat(300)),
            "0/members: LONG",
            "0/number until 4102444800000: -70000",
            "0/scores: a -inf, b 0.1, c 3",
            "0/skiplist: LONG 1e+300",
            "0/small: field 5",
            &format!(
                "0/stream: group group 2-0 {read}, pending group 2-0 ann 2000 1, consumer group ann, \
                 pending group 1-5 ben 1000 7, consumer group ben, entry 1-5 a 1, \
                 entry 3-0 b 3 c 4, end 3-0 {end}"
            ),
            "0/text: LONG",
            &format!("3/expiring: {}", expiring("a 1")),
            &format!("3/long-expiring: {}", expiring("LONG 1")),
        ];
        assert_eq!(lines(dump).unwrap(), expected);
    }
}

#[test]
fn modules_and_overlong_strings_are_named_and_skipped() {
    let module_id = number(0x45e2_5238_df91_2c03);
    // An integer, a string, a float, and the end.
    let module_data = [&module_id[..], b"\x02\x07", b"\x05\x01x", b"\x03abcd", b"\0"].concat();
    let overlong_string = [number(17 << 20), vec![0; 17 << 20]].concat();
    let body = [
        &b"REDIS0009"[..],
        &[MODULE_DATA],
        &module_data,
        b"\x07\x01j", // the key "j", of a module's type
        &module_data,
        b"\0\x01k", // the key "k", a string
        &overlong_string,
        &[END],
    ];
    let expected = [
        "0/j: its value belongs to the module ReJSON-RL",
        "0/k: it holds a string of 17825792 bytes",
        "data of the module ReJSON-RL",
    ];
    assert_eq!(lines(&without_checksum(&body.concat())).unwrap(), expected);
}

#[test]
fn an_overlong_property_does_not_make_the_next_key_unfit() {
    let overlong_string = [number(17 << 20), vec![0; 17 << 20]].concat();
    for name in ["redis-ver", "repl-stream-db"] {
        let name_length = number(name.len() as u64);
        let body = [
            &b"REDIS0009"[..],
            &[PROPERTY],
            &name_length,
            name.as_bytes(),
            &overlong_string,
            b"\0\x01k\x01v", // the key "k", with the string "v"
            &[END],
        ];
        assert_eq!(lines(&without_checksum(&body.concat())).unwrap(), ["0/k: v"], "{name}");
    }
}

#[test]
fn every_cut_and_every_changed_byte_is_noticed() {
    let dump = DUMPS[1];
    for at in 0..dump.len() {
        let mut changed = dump.to_vec();
        changed[at] ^= 4;
        assert!(lines(&changed).is_err() && lines(&dump[..at]).is_err(), "{at}");
    }
}

#[test]
fn damage_behind_a_missing_checksum_gives_an_error_or_other_keys() {
    let mut random = StdRng::seed_from_u64(1);
    let mut errors = 0;
    for dump in DUMPS.iter().cycle().take(20_000) {
        let mut body = dump[..dump.len() - CHECKSUM_BYTES as usize].to_vec();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(HEADER_BYTES as usize..body.len());
            // Insert a number of any size, remove a byte, flip a bit, or replace a byte.
            match random.random_range(0..8) {
                0 => drop(body.splice(at..=at, number(u64::MAX >> random.random_range(0..64)))),
                1 => drop(body.remove(at)),
                2 | 3 => body[at] ^= 1 << random.random_range(0..8),
                _ => body[at] = random.random(),
            }
        }
        errors += usize::from(lines(&without_checksum(&body)).is_err());
    }
    assert!((5000..19_000).contains(&errors), "{errors}");
}
