//! Tests of the RDB parser, with dumps from real servers and with handcrafted or corrupted ones.

use std::io::Cursor;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::value::FIELD_TTL_MESSAGE;
use super::*;

/// The dumps that each server version saved after running tests/dumps/commands.txt.
const DUMPS: [&[u8]; 4] = [
    include_bytes!("../../../../tests/dumps/redis-6.2.rdb"),
    include_bytes!("../../../../tests/dumps/redis-7.4.rdb"),
    include_bytes!("../../../../tests/dumps/redis-8.8.rdb"),
    include_bytes!("../../../../tests/dumps/valkey-9.1.rdb"),
];

/// Parses a dump, and describes each key in a line: `DATABASE/NAME[ until EXPIRY_MS]: VALUE`. The
/// lines are sorted, and the 80-byte test string is abbreviated as `LONG`.
fn describe_keys(bytes: &[u8]) -> Result<Vec<String>> {
    let mut reader = RdbReader::open(Cursor::new(bytes))?;
    let mut lines = Vec::new();
    let to_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace(&"ab".repeat(40), "LONG");
    loop {
        let key = match reader.next_record()? {
            RdbRecord::Key(key) => key,
            RdbRecord::Unsupported(description) => {
                lines.push(description);
                continue;
            }
            RdbRecord::Eof => break,
        };
        let mut elements = Vec::new();
        let value = reader.read_value(&key, &mut |_, mut element| {
            // The times of a consumer differ between the files.
            if element[0] == "consumer" {
                element.truncate(3);
            }
            elements.push(to_text(&element.join(&b' ')));
            Ok(())
        })?;
        let value = match value {
            RdbValue::String(value) => to_text(&value),
            RdbValue::Collection => elements.join(", "),
            RdbValue::Unsupported(reason) => reason,
        };
        let expiry = key.expires_at_ms.map(|time| format!(" until {time}")).unwrap_or_default();
        lines.push(format!("{}/{}{expiry}: {value}", key.database, to_text(&key.name)));
    }
    lines.sort();
    Ok(lines)
}

/// Appends an all-zero checksum, which disables verification.
fn with_zero_checksum(body: &[u8]) -> Vec<u8> {
    [body, &[0; 8]].concat()
}

#[test]
fn dumps_of_all_versions_are_parsed() {
    for dump in DUMPS {
        // Redis 6.2 lacks some stream counters, and its hash fields can't expire.
        let is_redis_6 = dump == DUMPS[0];
        let entries_read = if is_redis_6 { -1 } else { 2 };
        // The stream's count of added entries, and its greatest deleted id.
        let end_counters = if is_redis_6 { "2 0-0" } else { "3 2-0" };
        let expiring_hash = |plain| if is_redis_6 { plain } else { FIELD_TTL_MESSAGE };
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
                "0/stream: group group 2-0 {entries_read}, pending group 2-0 ann 2000 1, consumer \
                 group ann, pending group 1-5 ben 1000 7, consumer group ben, entry 1-5 a 1, \
                 entry 3-0 b 3 c 4, end 3-0 {end_counters}"
            ),
            "0/text: LONG",
            &format!("3/expiring: {}", expiring_hash("a 1")),
            &format!("3/long-expiring: {}", expiring_hash("LONG 1")),
        ];
        assert_eq!(describe_keys(dump).unwrap(), expected);
    }
}

#[test]
fn modules_and_oversized_strings_are_reported_and_skipped() {
    // This id encodes the module name "ReJSON-RL".
    let module_id = encode_number(0x45e2_5238_df91_2c03);
    // An integer, a string, a float, and the end.
    let module_data = [&module_id[..], b"\x02\x07", b"\x05\x01x", b"\x03abcd", b"\0"].concat();
    // The parser's limit is 16 MiB.
    let oversized_string = [encode_number(17 << 20), vec![0; 17 << 20]].concat();
    let body = [
        &b"REDIS0009"[..],
        &[OPCODE_MODULE_AUX],
        &module_data,
        b"\x07\x01j", // the key "j", of a module's type
        &module_data,
        b"\0\x01k", // the key "k", a string
        &oversized_string,
        &[OPCODE_EOF],
    ];
    let expected = [
        "0/j: its value belongs to the module ReJSON-RL",
        "0/k: it holds a string of 17825792 bytes",
        "data of the module ReJSON-RL",
    ];
    assert_eq!(describe_keys(&with_zero_checksum(&body.concat())).unwrap(), expected);
}

#[test]
fn key_with_metadata_keeps_its_expiry() {
    let expiry = [&[OPCODE_EXPIRE_TIME_MS][..], &7_i64.to_le_bytes()].concat();
    let metadata = [&[OPCODE_KEY_META][..], b"\x01abcd\x02\x07\0"].concat();
    let body = [&b"REDIS0013"[..], &expiry, &metadata, b"\0\x01k\x01v\0\x01l\x01w", &[OPCODE_EOF]];
    let keys = describe_keys(&with_zero_checksum(&body.concat())).unwrap();
    assert_eq!(keys, ["0/k until 7: v", "0/l: w"]);
}

#[test]
fn oversized_aux_field_does_not_affect_next_key() {
    let oversized_string = [encode_number(17 << 20), vec![0; 17 << 20]].concat();
    for name in ["redis-ver", "repl-stream-db"] {
        let name_length = encode_number(name.len() as u64);
        let body = [
            &b"REDIS0009"[..],
            &[OPCODE_AUX],
            &name_length,
            name.as_bytes(),
            &oversized_string,
            b"\0\x01k\x01v", // the key "k", with the string "v"
            &[OPCODE_EOF],
        ];
        assert_eq!(
            describe_keys(&with_zero_checksum(&body.concat())).unwrap(),
            ["0/k: v"],
            "{name}"
        );
    }
}

#[test]
fn formats_before_version_5_have_no_checksum() {
    // The value "hi" has an unused byte, and the second value a length of five bytes.
    let zipmap =
        [&b"\x02\x01a\x02\x01hi?\x01b\xfe\x2c\x01\0\0\0"[..], &[b'x'; 300], b"\xff"].concat();
    let hash = [&b"\x09\x01h"[..], &encode_number(zipmap.len() as u64), &zipmap].concat();
    for header in HEADERS_WITHOUT_CHECKSUM {
        let dump = [header, b"\xfe\0", b"\0\x01k\x01v", &hash, &[OPCODE_EOF]].concat();
        let expected = [format!("0/h: a hi, b {}", "x".repeat(300)), "0/k: v".to_owned()];
        assert_eq!(describe_keys(&dump).unwrap(), expected);
        assert!((0..dump.len()).all(|length| describe_keys(&dump[..length]).is_err()));
        assert!(describe_keys(&with_zero_checksum(&dump)).is_err());
        assert_eq!(describe_keys(&[header, &[OPCODE_EOF]].concat()), Ok(Vec::new()));
    }
    assert!(describe_keys(b"REDIS0005\0\x01k\x01v\xff").is_err());
}

#[test]
fn append_only_file_with_a_preamble_is_not_called_damaged() {
    let preamble = with_zero_checksum(b"REDIS0009\xfa\x0caof-preamble\xc0\x01\0\x01k\x01v\xff");
    assert_eq!(describe_keys(&preamble).unwrap(), ["0/k: v"]);
    let error = describe_keys(&[&preamble[..], b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n"].concat());
    assert!(error.unwrap_err().message().contains("append-only file"));
}

#[test]
fn truncation_and_bit_flips_are_detected() {
    let dump = DUMPS[1];
    for offset in 0..dump.len() {
        let mut corrupted = dump.to_vec();
        corrupted[offset] ^= 4;
        assert!(
            describe_keys(&corrupted).is_err() && describe_keys(&dump[..offset]).is_err(),
            "{offset}"
        );
    }
}

#[test]
fn corruption_without_checksum_does_not_panic() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut error_count = 0;
    for dump in DUMPS.iter().cycle().take(20_000) {
        let mut body = dump[..dump.len() - CHECKSUM_BYTES as usize].to_vec();
        for _ in 0..rng.random_range(1..4) {
            let offset = rng.random_range(HEADER_BYTES as usize..body.len());
            // Replace a byte with a number of any size, remove a byte, flip a bit, or randomize a
            // byte.
            match rng.random_range(0..8) {
                0 => {
                    drop(body.splice(
                        offset..=offset,
                        encode_number(u64::MAX >> rng.random_range(0..64)),
                    ))
                }
                1 => drop(body.remove(offset)),
                2 | 3 => body[offset] ^= 1 << rng.random_range(0..8),
                _ => body[offset] = rng.random(),
            }
        }
        error_count += usize::from(describe_keys(&with_zero_checksum(&body)).is_err());
    }
    // Both outcomes must be common: some corrupted dumps are rejected, and others still parse.
    assert!((5000..19_000).contains(&error_count), "{error_count}");
}
