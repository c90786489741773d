//! Compares the `Keys` columns of output-formats.md with the JSON that raft-ctl builds.
//!
//! The tokens don't show which command prints an object, so the tables are written by hand. All keys
//! of an object must appear together in some row, and each documented key must be in some object.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use proc_macro2::TokenTree;

use super::page::{cells, page_path};
use super::tokens::{
    children, find_groups, is_any, mentions, name_literal, name_literals, starts_with,
    string_literal, tokenize_sources, walk,
};
use crate::assert_no_violations;

type Keys = BTreeSet<String>;

/// The JSON between `raft-ctl ui` and its web page is private. `ui/mod.rs` has the command's output.
const UI_DIR: &str = "tools/raft-ctl/src/commands/ui/";
const UI_TYPES: &[&str] = &["NarrativeStep", "Outage"];

/// The methods of `MessageSummary` that add a key to the output of `raft-ctl log wire`.
const SUMMARY_METHODS: &[&str] = &["text", "number", "count", "flag", "node", "field"];

/// Returns the value of `option` in the `#[serde(...)]` attributes among `tokens`.
fn serde_option(tokens: &[TokenTree], option: &str) -> Option<String> {
    let options = find_groups(tokens, &[&["serde"], &["("]]).concat();
    string_literal(&options.windows(3).find(|window| is_any(&window[0], &[option]))?[2])
}

/// Returns the serialized keys of a struct's or variant's named fields.
fn field_keys(body: &[TokenTree]) -> Keys {
    let key = |field: &[TokenTree]| {
        let colon = field.iter().position(|token| is_any(token, &[":"]))?;
        let (name, attributes) = field[..colon].split_last()?;
        // A comma between type arguments may be followed by a path.
        let is_path = is_any(&field[colon + 1], &[":"]);
        (!is_path && !mentions(attributes, &["skip", "flatten"]))
            .then(|| serde_option(attributes, "rename").unwrap_or_else(|| name.to_string()))
    };
    body.split(|token| is_any(token, &[","])).filter_map(key).collect()
}

/// Returns the keys of each object in a file. A key that is added separately counts as an object.
fn find_objects(tokens: &[TokenTree]) -> Vec<Keys> {
    let mut objects = Vec::new();
    walk(tokens, &mut |rest| {
        if starts_with(rest, &[&["#"], &["["]])
            && mentions(&rest[..2], &["Serialize"])
            && let Some(end) = rest.iter().position(|token| is_any(token, &["{", ";"]))
            && !mentions(&rest[..end], UI_TYPES)
        {
            let bodies = find_groups(&rest[end..=end], &[&["{"]]);
            objects.extend(bodies.iter().map(|body| field_keys(body)));
            objects.push(Keys::from_iter(serde_option(&rest[..end], "tag")));
        }
        // object["key"] = value
        if starts_with(rest, &[&["["], &["="]]) && !starts_with(&rest[2..], &[&["=", ">"]]) {
            objects.push(Keys::from_iter(name_literals(&children(&rest[0]))));
        }
    });
    let literals = find_groups(tokens, &[&["json"], &["!"], &["("]]).concat();
    for body in find_groups(&literals, &[&["{"]]) {
        let pairs = body.windows(2).filter(|pair| is_any(&pair[1], &[":"]));
        objects.push(pairs.filter_map(|pair| string_literal(&pair[0])).collect());
    }
    let calls =
        find_groups(tokens, &[&["serialize_entry", "serialize_field", "collect_map"], &["("]]);
    objects.extend(calls.iter().map(|arguments| Keys::from_iter(name_literals(arguments))));
    objects
}

/// Returns the keys in the `Keys` column by the row's first cell. Expands groups such as `ENTRY`.
fn documented_keys(page: &str) -> BTreeMap<&str, Keys> {
    let mut rows: BTreeMap<&str, Keys> = BTreeMap::new();
    for table in page.split("\n\n") {
        let mut lines = table.lines().map(cells);
        if lines.next().is_none_or(|header| header.get(1) != Some(&"Keys")) {
            continue;
        }
        for row in lines {
            let spans = row[1].split('`').skip(1).step_by(2);
            let words = spans.flat_map(|span| span.split([' ', ',', '[', ']', '{', '}']));
            for word in words.filter(|word| !word.is_empty()) {
                let keys = if word.starts_with(char::is_uppercase) {
                    rows.get(word).expect("a group is defined before its use").clone()
                } else {
                    Keys::from([word.to_owned()])
                };
                rows.entry(row[0].trim_matches('`')).or_default().extend(keys);
            }
        }
    }
    rows
}

#[test]
fn output_formats_page_lists_the_json_keys() {
    let page = fs::read_to_string(page_path("output-formats.md")).expect("failed to read the page");
    let rows = documented_keys(&page);
    let mut unused_keys: Keys = rows.values().flatten().cloned().collect();
    let mut violations = Vec::new();
    for (path, tokens) in tokenize_sources(&["tools/raft-ctl/", "src/"]) {
        let mut objects = Vec::new();
        if mentions(&tokens, &["MessageSummary"]) {
            let calls = find_groups(&tokens, &[&["."], SUMMARY_METHODS, &["("]]);
            objects.extend(
                calls.iter().map(|call| Keys::from_iter(call.first().and_then(name_literal))),
            );
        }
        if path.starts_with("tools/")
            && path.strip_prefix(UI_DIR).is_none_or(|file| file == "mod.rs")
        {
            objects.extend(find_objects(&tokens));
        }
        for keys in objects {
            unused_keys.retain(|key| !keys.contains(key));
            let keys = &keys - &rows["COMMON"];
            let missing_keys = rows.values().map(|row| &keys - row).min_by_key(Keys::len);
            if let Some(missing_keys) = missing_keys.filter(|keys| !keys.is_empty()) {
                violations
                    .push(format!("{path}: output-formats.md lacks {missing_keys:?} of {keys:?}"));
            }
        }
    }
    violations
        .extend(unused_keys.iter().map(|key| format!("output-formats.md: no code prints {key}")));
    assert_no_violations(&violations);
}
