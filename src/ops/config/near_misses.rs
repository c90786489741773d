//! Finds the environment variables that were meant to be a setting, but have the wrong name.
//!
//! Such a variable is an error, because it may ask for protection. Other unknown variables belong
//! to the user's scripts or to a container platform, and must not stop a program.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

use strsim::damerau_levenshtein;

use super::diagnostics::Diagnostics;
use super::overrides::{to_env_case, variable_name};
use super::report::{DiagnosticReport, Origin};
use super::service_links::take_service_links;
use super::unknown_names::{GLOBAL_SECTIONS, section_keys};

const PREFIX: &str = "RAFT";

/// A longer name isn't a typo, and would be slow to compare.
const MAX_NAME_BYTES: usize = 128;

/// The variables that aren't keys of raft.ini. The programs share an environment, so each knows
/// those of all.
pub const OPTION_VARIABLES: &[&str] = &[
    "RAFT_ARCHIVE_BASE_INTERVAL",
    "RAFT_ARCHIVE_IDENTITY",
    "RAFT_ARCHIVE_INTERVAL",
    "RAFT_ARCHIVE_KEEP",
    "RAFT_ARCHIVE_MERGE",
    "RAFT_ARCHIVE_PROGRAM",
    "RAFT_ARCHIVE_RECIPIENT",
    "RAFT_ARCHIVE_VERIFY_SINCE",
    "RAFT_CA",
    "RAFT_CERT",
    "RAFT_CERT_KEY",
    "RAFT_CLIENT_ID",
    "RAFT_CONFIG",
    "RAFT_CONSISTENCY",
    "RAFT_DRY_RUN",
    "RAFT_ENDPOINTS",
    "RAFT_ESCAPED",
    "RAFT_FROM_PASSWORD",
    "RAFT_JSON",
    "RAFT_LOG",
    "RAFT_LOG_FORMAT",
    "RAFT_NODE",
    "RAFT_NODES",
    "RAFT_NODE_NAMES",
    "RAFT_OUTPUT",
    "RAFT_SEQ",
    "RAFT_TIMEOUT",
    "RAFT_TOKEN_FILE",
    "RAFT_YES",
];

/// Scripts commonly use these for their own purposes, although they resemble one of the above. The
/// credentials are those of a gate's client, and only the gate itself rejects them.
const COMMON_VARIABLES: &[&str] =
    &["RAFT_CLIENT_IP", "RAFT_GATE_PASSWORD", "RAFT_GATE_TOKEN", "RAFT_NODE_NAME"];

/// Names that the options or other programs suggest, without `RAFT_`, `GATE_` and punctuation.
const SYNONYMS: &[(&str, &str)] = &[
    ("BACKUPRECIPIENT", "RAFT_ARCHIVE_RECIPIENT"),
    ("CA", "RAFT_CA"),
    ("CACERT", "RAFT_CA"),
    ("CAFILE", "RAFT_CA"),
    ("CERTFILE", "RAFT_CERT"),
    ("CLIENTCERT", "RAFT_CERT"),
    ("CONFIG", "RAFT_CONFIG"),
    ("RECIPIENT", "RAFT_ARCHIVE_RECIPIENT"),
    ("REQUIREAUTH", "RAFT_GATE_REQUIRELOGIN"),
    ("REQUIREPASS", "RAFT_GATE_REQUIRELOGIN"),
    ("SERVERCERT", "RAFT_GATE_CERTIFICATE"),
    ("SERVERCERTKEY", "RAFT_GATE_KEY"),
    ("TOKENFILE", "RAFT_TOKEN_FILE"),
    ("TOKENFILEPATH", "RAFT_TOKEN_FILE"),
    ("TOKENPATH", "RAFT_TOKEN_FILE"),
];

/// The beginnings of the words with which a variable of the gate asks for protection.
const PROTECTION_WORDS: &[&str] =
    &["AUTH", "CERT", "LOGIN", "PASS", "REQUIRE", "SSL", "TLS", "TOKEN"];

/// Checks a program's environment, even if it reads no raft.ini. [`load`](super::load) checks only
/// the variables that begin with a section's name, since it also serves other people's programs.
///
/// # Errors
///
/// Returns an error for each near miss.
pub fn check_variables(
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<(), Diagnostics> {
    let mut variables: BTreeMap<String, OsString> = environment
        .into_iter()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
        .filter(|(name, _)| to_env_case(name).starts_with(PREFIX))
        .collect();
    take_service_links(&mut variables);
    let mut report = DiagnosticReport::new("environment", Vec::new());
    for (name, value) in &variables {
        if let Some(message) = describe_near_miss(name, value, &[]) {
            report.error(&Origin::Environment(name.clone()), message);
        }
    }
    report.finish().map(drop)
}

/// Returns the error message if the variable is a near miss. `labels` are those of the nodes.
pub(super) fn describe_near_miss(name: &str, value: &OsStr, labels: &[&str]) -> Option<String> {
    let node_sections = labels.iter().map(|label| format!("Node.{label}"));
    let sections = GLOBAL_SECTIONS.iter().map(|name| (*name).to_owned()).chain(node_sections);
    let keys: Vec<(String, &str)> = sections
        .flat_map(|section| {
            let keys = section_keys(&section, labels).unwrap_or_default();
            keys.into_iter().map(move |key| (section.clone(), key))
        })
        .collect();
    let is_known = OPTION_VARIABLES.iter().chain(COMMON_VARIABLES).any(|known| *known == name)
        || keys.iter().any(|(section, key)| variable_name(section, key) == name);
    if is_known || value.is_empty() || name.len() > MAX_NAME_BYTES {
        return None;
    }
    let upper_case = to_env_case(name);
    let words: Vec<&str> =
        upper_case.strip_prefix(PREFIX)?.split('_').filter(|word| !word.is_empty()).collect();
    let similar_keys = keys.iter().filter_map(|(section, key)| {
        Some((distance_to_key(&words, section, key)?, variable_name(section, key)))
    });
    let advice = match similar_keys.chain(similar_options(&words)).min() {
        Some((_, suggestion)) => format!("rename it to {suggestion}"),
        None => format!("set {}", protection_settings(&words)?),
    };
    Some(format!("no setting has this name; {advice}, or unset it"))
}

/// The number of typos with which `words` name this key. A wrong or missing section counts as one.
fn distance_to_key(words: &[&str], section: &str, key: &str) -> Option<usize> {
    // A single word, such as `Name`, means little without its section.
    let is_distinctive = key.matches(char::is_uppercase).count() > 1;
    let is_node_key = section.starts_with("Node.");
    let (section, key) = (squeeze(section), squeeze(key));
    let distances = (0..words.len()).filter_map(|split| {
        let (head, tail) = (words[..split].concat(), words[split..].concat());
        if head.is_empty() && tail.strip_prefix(&section) == Some(&key) {
            return Some(0);
        }
        let is_misplaced =
            head.is_empty() || GLOBAL_SECTIONS.iter().any(|other| squeeze(other) == head);
        let section_typos = match (is_node_key, is_distinctive && is_misplaced) {
            // A similar label is that of another node.
            (true, _) => count_typos(&head, &section, 0),
            (false, true) => Some(usize::from(head != section)),
            (false, false) => count_typos(&head, &section, 1),
        };
        let max_typos = match key.len() {
            ..=2 => 0,
            3..=7 => 1,
            _ => 2,
        };
        Some(section_typos? + count_typos(&tail, &key, max_typos)?)
    });
    distances.min()
}

/// The variables of options that resemble `words`, with the number of typos.
fn similar_options(words: &[&str]) -> impl Iterator<Item = (usize, String)> {
    let name = words.concat();
    let without_gate = name.strip_prefix("GATE").unwrap_or(&name);
    let synonym = SYNONYMS.iter().find(|(synonym, _)| *synonym == without_gate);
    let synonym = synonym.map(|(_, variable)| (0, (*variable).to_owned()));
    let similar = OPTION_VARIABLES.iter().filter_map(move |variable| {
        let known = squeeze(&variable[PREFIX.len()..]);
        // A short name is close to many unrelated ones, as `NODE` is to `MODE`.
        let max_typos = usize::from(known.len() >= 6);
        Some((count_typos(&name, &known, max_typos)?, (*variable).to_owned()))
    });
    similar.chain(synonym)
}

/// The settings that give the protection for which `words` ask, if they ask for any.
fn protection_settings(words: &[&str]) -> Option<&'static str> {
    let is_protection = |word: &&str| PROTECTION_WORDS.iter().any(|start| word.starts_with(start));
    let is_encryption =
        |word: &&str| ["ENCRYPT", "RECEP", "RECIP"].iter().any(|start| word.starts_with(start));
    match words {
        ["ARCHIVE" | "BACKUP", rest @ ..] if rest.iter().any(is_encryption) => {
            Some("RAFT_ARCHIVE_RECIPIENT")
        }
        ["CERTIFICATE"] => Some("RAFT_CERT"),
        [word, ..] | ["ENABLE" | "REQUIRE" | "USE", word]
            if word.starts_with("TLS") || word.starts_with("SSL") =>
        {
            Some("RAFT_TLS_MODE and the other keys of [Tls]")
        }
        ["GATE", rest @ ..] if rest.iter().any(is_protection) => Some(
            "RAFT_GATE_REQUIRELOGIN, RAFT_GATE_CERTIFICATE or another one that `raft-gate --help` lists",
        ),
        _ => None,
    }
}

/// The edit distance, if it is at most `max_typos`. A name with a suffix such as `2` or `_B` is one
/// of several that a script chooses from, so only a plural counts as a typo at the end.
fn count_typos(name: &str, known: &str, max_typos: usize) -> Option<usize> {
    let has_suffix = name.strip_prefix(known).is_some_and(|suffix| !matches!(suffix, "" | "S"));
    let is_numbered = name != known && name.ends_with(|ch: char| ch.is_ascii_digit());
    if has_suffix || is_numbered || name.len().abs_diff(known.len()) > max_typos {
        return None;
    }
    Some(damerau_levenshtein(name, known)).filter(|typos| *typos <= max_typos)
}

/// Converts a name to upper case, and removes its punctuation.
fn squeeze(name: &str) -> String {
    to_env_case(name).replace('_', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(variables: &[(&str, &str)]) -> Result<(), String> {
        let environment = variables.iter().map(|(name, value)| (name.into(), value.into()));
        check_variables(environment).map_err(|errors| errors.format_list())
    }

    #[test]
    fn near_miss_is_an_error_that_names_the_setting_and_not_the_value() {
        for (names, expected) in [
            (
                "RAFT_GATE_REQUIRE_LOGIN RAFT_REQUIRE_LOGIN RAFT_CLUSTER_REQUIRELOGIN \
                 RAFT_GATE_REQUIRESLOGIN RAFT_GAET_REQUIRELOGIN RAFTGATE_REQUIRELOGIN \
                 raft_gate_requirelogin RAFT-GATE-REQUIRE-LOGIN RAFT_GATE_AUTH \
                 RAFT_GATE_LOGIN_REQUIRED RAFT_GATE_REQUIREPASS RAFT_REQUIREPASS",
                "RAFT_GATE_REQUIRELOGIN",
            ),
            ("RAFT_TLS RAFT_TLSMODE RAFT_TSL_MODE RAFT_TLSENABLED RAFT_USE_TLS", "RAFT_TLS_MODE"),
            ("RAFT_TOKENFILE RAFT_GATE_TOKEN_FILE RAFT_TOKEN_FLIE", "RAFT_TOKEN_FILE"),
            ("RAFT_GATE_SERVER_CERT RAFT_GATE_CERT", "RAFT_GATE_CERTIFICATE"),
            ("RAFT_CLUSTER_ID RAFT_CLUSTER_CLUSTER_ID", "RAFT_CLUSTER_CLUSTERID"),
            (
                "RAFT_ARCHIVE_RECIPIENTS RAFT_ARCHIVE_RECIPIENTS_FILE RAFT_ARCHIVE_ENCRYPT",
                "RAFT_ARCHIVE_RECIPIENT",
            ),
            ("RAFT_CACERT RAFT_CA_FILE", "RAFT_CA"),
            ("RAFT_DRYRUN", "RAFT_DRY_RUN"),
        ] {
            for name in names.split(' ') {
                let error = check(&[(name, "sesame")]).expect_err(name);
                let advice = error.split_once(';').unwrap().1;
                assert!(advice.contains(expected) && !error.contains("sesame"), "{error}");
            }
        }
    }

    #[test]
    fn variables_of_scripts_and_platforms_are_not_errors() {
        let names = "RAFT RAFT_NODE_ID RAFT_NODE_NAME RAFT_NODE1 RAFT_MODE RAFT_NAME RAFT_HOST \
                     RAFT_PORT RAFT_DEBUG RAFT_CTL RAFT_DATA_DIR RAFT_LOG_FILE RAFT_CONFIG_B \
                     RAFT_ENDPOINT2 RAFT_CLUSTER_SIZE RAFT_GATE_HOST RAFT_GATE_URL RAFT_PASSWORD \
                     RAFT_GATE_PASSWORD RAFT_GATE_TOKEN \
                     RAFT_TOKEN RAFT_LOCK_TOKEN RAFT_KEY RAFT_VALUE RAFT_VERSION RAFT_EVENT \
                     RAFT_INDEX RAFT_ARCHIVE_TARGET RAFT_SUPERVISOR_PID RAFT_NODE_A_PORT RAFTER";
        let mut variables: Vec<_> = names.split(' ').map(|name| (name, "x")).collect();
        variables.push(("RAFT_GATE_REQUIRE_LOGIN", ""));
        assert_eq!(check(&variables), Ok(()));
        for service in ["RAFT", "RAFT_TLS", "RAFT_GATE", "RAFT_GATE_TLS", "RAFT_NODES"] {
            let link = format!("/web/{}", service.to_lowercase());
            let variables = [
                ("PORT", "tcp://10.96.0.7:3111"),
                ("PORT_3111_TCP_ADDR", "10.96.0.7"),
                ("SERVICE_HOST", "10.96.0.7"),
                ("SERVICE_PORT_TLS", "3111"),
                ("NAME", &link),
                ("ENV_RAFT_TLS_MODE", "require"),
            ];
            let variables = variables.map(|(suffix, value)| (format!("{service}_{suffix}"), value));
            assert_eq!(check(&variables.each_ref().map(|(name, it)| (&**name, *it))), Ok(()));
        }
    }
}
