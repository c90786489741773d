//! Tests that the INI parser matches Python's `configparser` and never panics.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::process::Command;

use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::config::ini::{self, Document, SectionState, normalize_key};

/// Asserts that `text` has exactly one syntax error, given as `line:column: message`.
#[track_caller]
fn assert_syntax_error(text: &str, expected: &str) {
    let document = ini::parse(text.as_bytes());
    let errors: Vec<String> = document
        .errors
        .iter()
        .map(|error| {
            format!("{}:{}: {}", error.position.line, error.position.column, error.message)
        })
        .collect();
    assert_eq!(errors, [expected], "{text:?}");
}

#[test]
fn defaults_continuations_and_interpolation_are_errors() {
    assert_syntax_error(
        "[DEFAULT]\na = 1",
        "1:1: [DEFAULT] isn't supported: write each key in its own section",
    );
    let continuation_error = "an indented line continues the value above it, which isn't \
                              supported; remove the indentation";
    assert_syntax_error("[A]\na = 1\n  two", &format!("3:3: {continuation_error}"));
    assert_syntax_error("[A]\na = 1\n\n b = 2", &format!("4:2: {continuation_error}"));
    assert_syntax_error("[A]\na = 1\n [B]", &format!("3:2: {continuation_error}"));
    assert_syntax_error("[A]\na = x%(b)s", "2:5: %(...)s isn't supported; write the value out");
}

#[test]
fn malformed_lines_are_errors() {
    assert_syntax_error(
        "[A]\nabc",
        "2:1: \"abc\" is neither a section, a key with \"=\" or \":\", nor a comment",
    );
    assert_syntax_error("[A]\n  = 1", "2:3: a key is missing before the value");
    assert_syntax_error("a = 1\nb = 2", "1:1: this is before the first section, such as [Cluster]");
    assert_syntax_error("[A", "1:1: the section header has no closing \"]\"");
    assert_syntax_error("[]", "1:1: a section needs a name");
    assert_syntax_error("[A] b = 1", "1:1: \"b = 1\" follows the section header");
    assert_syntax_error("[A]\na = 5%", "2:5: a single \"%\"; write \"%%\" for a percent sign");
    assert_syntax_error(
        "[A]\nb=1\na = 1\nA : 2",
        "4:1: key \"A\" appears twice; the first is on line 3",
    );
    assert_syntax_error("[A]\n\n[A]", "3:1: section [A] appears twice; the first is on line 1");
    assert_syntax_error("[A]\na = x\0y", "2:6: control character U+0000; a value is plain text");
}

#[test]
fn positions_count_characters_and_all_line_endings() {
    let text = "\u{feff}[A]\r\n  \u{e4}\u{f6} =\t 1\r# c\r\r b: \u{20ac} 2 \n";
    let document = ini::parse(text.as_bytes());
    assert_eq!(document.errors, []);
    let entries: Vec<String> = document.sections[0]
        .entries
        .iter()
        .map(|entry| {
            let (key, value) = (entry.key_position, entry.value_position);
            let text = entry.value.as_deref().unwrap();
            format!("{}:{} {}:{} {text}", key.line, key.column, value.line, value.column)
        })
        .collect();
    assert_eq!(entries, ["2:3 2:9 1", "5:2 5:5 \u{20ac} 2"]);
    assert_eq!(document.lines.len(), 5);
}

/// The content that both parsers must agree on: `(section, None)` for each section, and
/// `(section, Some((normalized key, value)))` for each entry.
type IniContent = BTreeSet<(String, Option<(String, String)>)>;

fn extract_content(document: &Document) -> Option<IniContent> {
    if !document.errors.is_empty() {
        return None;
    }
    let mut content = IniContent::new();
    for section in &document.sections {
        assert_eq!(section.state, SectionState::Valid);
        content.insert((section.name.clone(), None));
        for entry in &section.entries {
            let value = entry.value.clone().expect("a document without errors has all values");
            content.insert((section.name.clone(), Some((normalize_key(&entry.key), value))));
        }
    }
    Some(content)
}

/// Parses each file and prints its content, with all strings hex-encoded.
const PYTHON_SCRIPT: &str = r#"
import configparser, sys
def h(text): return text.encode('utf-8').hex()
for number in range(int(sys.argv[2])):
    parser = configparser.ConfigParser()
    try:
        with open(f'{sys.argv[1]}/{number}', encoding='utf-8-sig') as file:
            parser.read_file(file)
        rows = []
        for section in parser.sections():
            rows.append(f'{number} s {h(section)}')
            for key in parser.options(section):
                rows.append(f'{number} k {h(section)} {h(key)} {h(parser.get(section, key))}')
    except (configparser.Error, UnicodeError):
        print(f'{number} refused')
    else:
        print(f'{number} read')
        for row in rows: print(row)
"#;

fn decode_hex(hex: &str) -> String {
    String::from_utf8(data_encoding::HEXLOWER.decode(hex.as_bytes()).unwrap()).unwrap()
}

/// Parses each file with Python. The result is `None` for a file that Python rejects.
fn parse_with_python(files: &[String]) -> Vec<Option<IniContent>> {
    raft_test_support::deadline::start();
    let directory = tempfile::tempdir().unwrap();
    for (number, text) in files.iter().enumerate() {
        std::fs::write(directory.path().join(number.to_string()), text).unwrap();
    }
    let count = files.len().to_string();
    let output = Command::new("python3")
        .args(["-c", PYTHON_SCRIPT, directory.path().to_str().unwrap(), &count])
        .output()
        .expect("this test needs python3; tools/setup/install-test-tools installs it");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut contents: Vec<Option<IniContent>> = vec![None; files.len()];
    for line in String::from_utf8(output.stdout).unwrap().lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let content = &mut contents[fields[0].parse::<usize>().unwrap()];
        match fields[1..] {
            ["refused"] => {}
            ["read"] => *content = Some(IniContent::new()),
            ["s", section] => {
                content.as_mut().unwrap().insert((decode_hex(section), None));
            }
            ["k", section, key, value] => {
                let entry = (decode_hex(section), Some((decode_hex(key), decode_hex(value))));
                content.as_mut().unwrap().insert(entry);
            }
            _ => panic!("{line}"),
        }
    }
    contents
}

/// The errors for input that Python accepts.
const STRICTER_THAN_PYTHON: &[&str] = &[
    "[DEFAULT] isn't supported",
    "an indented line continues",
    "%(...)s isn't supported",
    "follows the section header",
    "no closing",
    "a section needs a name",
];

/// Generates a file from fragments that INI parsers tend to disagree on.
fn random_file(rng: &mut StdRng) -> String {
    const FRAGMENTS: &[&str] = &[
        "[A]",
        "[B]",
        "[a]",
        "[ A ]",
        "[C] ; c",
        "[D",
        "[]",
        "[DEFAULT]",
        "a",
        "b",
        "K",
        "k",
        " ",
        "  ",
        "\t",
        "=",
        " = ",
        ":",
        " : ",
        "==",
        "1",
        "True",
        "x y",
        "%%",
        "%",
        "%(a)s",
        ";",
        "#",
        "; c",
        "# c",
        " ;",
        "\u{e4}",
        "\u{c4}",
        "\u{a0}",
        "\u{2003}",
        "\u{feff}",
        "\r\n",
        "\r",
    ];
    let mut text = String::from("[Start]\n");
    for line in 0..rng.random_range(1..12) {
        match rng.random_range(0..10) {
            0 => write!(text, "[S{line}]").unwrap(),
            1..=6 => write!(text, "k{} = v{line}", rng.random_range(0..40)).unwrap(),
            _ => {
                for _ in 0..rng.random_range(0..6) {
                    text.push_str(FRAGMENTS[rng.random_range(0..FRAGMENTS.len())]);
                }
            }
        }
        text.push_str(["\n", "\n", "\n", "\r\n", "\r"][rng.random_range(0..5)]);
    }
    text
}

#[test]
#[ignore = "needs python3"]
fn accepted_files_parse_the_same_in_python() {
    let mut files: Vec<String> = [
        ORIGINAL_INI,
        SHIPPED_INI,
        "",
        "# only a comment",
        "[A]",
        "[A]\na=1\nb:2\nc = x=y:z\nd : = 1\ne =\nf:\ng h = i j\n",
        "[A]\n  a = 1\n  b = 2\n c = 3\n# x\n   ; y\n\n[B]\n a=1\n",
        "\u{feff}[A]\r\na = 1\r\n\r\n[B]\rc=2\r",
        "[A]\n\u{c4}B = \u{e4}  \n%%x = 100%%\n",
        "[a]b]\nx = 1\n",
        "[A] # comment\nx = 1 ; kept\ny = 2 # kept\n",
        "[A]\nx = \"quoted\"\ny = \\n\n",
    ]
    .map(str::to_owned)
    .to_vec();
    files.push(load(ORIGINAL_INI).unwrap().effective());
    let mut rng = StdRng::seed_from_u64(3111);
    files.extend((0..3000).map(|_| random_file(&mut rng)));
    let python_contents = parse_with_python(&files);
    let mut accepted_count = 0;
    for (file, python_content) in files.iter().zip(python_contents) {
        let document = ini::parse(file.as_bytes());
        let Some(rust_content) = extract_content(&document) else {
            let is_stricter = |message: &str| {
                STRICTER_THAN_PYTHON.iter().any(|fragment| message.contains(fragment))
            };
            let is_intentional = document.errors.iter().any(|error| is_stricter(&error.message));
            assert!(is_intentional || python_content.is_none(), "{file:?}: {:?}", document.errors);
            continue;
        };
        accepted_count += 1;
        assert_eq!(Some(rust_content), python_content, "{file:?}");
    }
    assert!(accepted_count > 500, "only {accepted_count} files were accepted");
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
        let _ = parse("raft.ini", &bytes, &Overrides::default(), EMPTY_ENV);
    }

    #[test]
    fn corrupted_file_does_not_panic(
        offset in 0..ORIGINAL_INI.len(),
        length in 0..40_usize,
        bytes in proptest::collection::vec(any::<u8>(), 0..20),
    ) {
        let mut corrupted = ORIGINAL_INI.as_bytes().to_vec();
        let end = (offset + length).min(corrupted.len());
        corrupted.splice(offset..end, bytes);
        if let Err(errors) = parse("raft.ini", &corrupted, &Overrides::default(), EMPTY_ENV) {
            prop_assert!(errors.error_count() > 0);
            prop_assert!(!errors.to_string().is_empty());
        }
    }

    #[test]
    fn arbitrary_overrides_do_not_panic(flag in ".*", name in "[A-Z_.]{0,20}", value in ".*") {
        let overrides = Overrides {
            set: vec![flag, format!("Cluster.{name}={value}"), format!("Node.A.Host={value}")],
            node: Some(name.clone()),
            host: Some(value.clone()),
            port: Some(value.clone()),
            data: Some(value.clone()),
        };
        let variables = [(format!("RAFT_CLUSTER_{name}"), value.clone())];
        let variables = variables.into_iter().chain([(format!("RAFT_NODE_{name}"), value)]);
        let _ = parse("raft.ini", ORIGINAL_INI.as_bytes(), &overrides, variables);
    }

    #[test]
    fn any_cluster_name_round_trips_through_effective_config(name in "\\PC{1,20}") {
        let overrides = Overrides {
            set: vec![format!("Cluster.Name={name}")],
            ..Overrides::default()
        };
        if let Ok(first) = parse("raft.ini", ORIGINAL_INI.as_bytes(), &overrides, EMPTY_ENV) {
            let second = load(&first.effective()).unwrap();
            prop_assert_eq!(first.config, second.config);
        }
    }
}
