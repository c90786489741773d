//! Reads one profile from the shared `credentials` and `config` files of AWS, like the AWS CLI 2.

use std::collections::BTreeMap;
use std::env;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::PathBuf;

use super::settings::EnvLookup;

const DEFAULT_PROFILE: &str = "default";
const MAX_FILE_BYTES: u64 = 16 << 20;

/// Each nested setting repeats the name of its parent, so that must be bounded.
const MAX_PARENT_CHARS: usize = 32;

/// The settings of a section, with lowercase names. One that is indented below `s3 =` is named
/// `s3.NAME`.
pub(super) type Section = BTreeMap<String, String>;

/// Where a profile is.
pub(super) struct Profile {
    pub(super) name: String,
    /// Whether the environment names the profile. It must then exist.
    is_named: bool,
    config: SharedFile,
    credentials: SharedFile,
}

struct SharedFile {
    path: Option<PathBuf>,
    /// Whether the environment names the file.
    is_named: bool,
}

/// What the files say about a profile.
#[derive(Default)]
pub(super) struct ProfileSettings {
    pub(super) config: Section,
    pub(super) credentials: Section,
    /// The section that the setting `services` names, if it exists.
    pub(super) services: Option<Section>,
    /// Why a file couldn't be read. A service may be denied its home directory, so this is no error
    /// by itself.
    pub(super) read_error: Option<String>,
    /// Why settings that the environment asks for may be missing.
    pub(super) incomplete_reason: Option<String>,
}

impl ProfileSettings {
    /// The credentials file overrides the config file.
    pub(super) fn get(&self, name: &str) -> Option<String> {
        self.credentials.get(name).or(self.config.get(name)).cloned()
    }
}

impl Profile {
    pub(super) fn from_env(get_env: EnvLookup<'_>) -> Profile {
        let file = |variable, default: &str| {
            let named = get_env(variable);
            let path = expand_home(named.as_deref().unwrap_or(default), get_env);
            SharedFile { path, is_named: named.is_some() }
        };
        // This is the order of the AWS CLI 2 and the Go SDK. The botocore package has the opposite.
        let name = get_env("AWS_PROFILE").or_else(|| get_env("AWS_DEFAULT_PROFILE"));
        Profile {
            is_named: name.is_some(),
            name: name.unwrap_or_else(|| DEFAULT_PROFILE.to_owned()),
            config: file("AWS_CONFIG_FILE", "~/.aws/config"),
            credentials: file("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
        }
    }

    /// Reads the current settings.
    pub(super) fn read(&self) -> ProfileSettings {
        let mut settings = ProfileSettings::default();
        let [config_text, credentials_text] = [&self.config, &self.credentials].map(|file| {
            file.read().unwrap_or_else(|error| {
                if file.is_named {
                    settings.incomplete_reason = Some(error.clone());
                }
                settings.read_error = Some(error);
                String::new()
            })
        });
        let config = parse_section(&config_text, |header| {
            is_header(header, "profile", &self.name)
                || (header == DEFAULT_PROFILE && header == self.name)
        });
        let credentials = parse_section(&credentials_text, |header| header == self.name);
        if self.is_named && config.is_none() && credentials.is_none() {
            let missing = format!("the profile {} doesn't exist", self.name.escape_debug());
            settings.incomplete_reason = settings.read_error.clone().or(Some(missing));
        }
        settings.config = config.unwrap_or_default();
        settings.credentials = credentials.unwrap_or_default();
        settings.services = settings.get("services").and_then(|name| {
            parse_section(&config_text, |header| is_header(header, "services", &name))
        });
        settings
    }
}

impl SharedFile {
    /// A missing file is empty.
    fn read(&self) -> Result<String, String> {
        let Some(path) = &self.path else { return Ok(String::new()) };
        match File::open(path).and_then(|file| io::read_to_string(file.take(MAX_FILE_BYTES))) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            result => result.map_err(|error| format!("{} can't be read: {error}", path.display())),
        }
    }
}

/// No shell expands the paths in systemd's environment files.
fn expand_home(path: &str, get_env: EnvLookup<'_>) -> Option<PathBuf> {
    match ["~/", "$HOME/", "${HOME}/"].iter().find_map(|prefix| path.strip_prefix(prefix)) {
        Some(rest) => Some(get_env("HOME").map(PathBuf::from).or_else(env::home_dir)?.join(rest)),
        None => Some(path.into()),
    }
}

/// Whether `header` is `KIND NAME`. The name may be quoted.
fn is_header(header: &str, kind: &str, name: &str) -> bool {
    header.strip_prefix(kind).is_some_and(|rest| rest.starts_with(' ') && rest.trim() == name)
        || shlex::split(header).is_some_and(|words| words == [kind, name])
}

/// Returns the nonempty settings of the matching sections, or `None` if there is no such section.
fn parse_section(text: &str, is_wanted: impl Fn(&str) -> bool) -> Option<Section> {
    let mut section: Option<Section> = None;
    let mut is_in_section = false;
    // The indentation and the name of the last setting that isn't nested.
    let mut parent: Option<(usize, String)> = None;
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        let content = line.trim_start();
        let indent = line.len() - content.len();
        if let Some((header, _)) = content.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_in_section = is_wanted(header.trim());
            parent = None;
            if is_in_section {
                section.get_or_insert_default();
            }
        } else if is_in_section && let Some((name, value)) = content.split_once(['=', ':']) {
            let mut name = name.trim().to_lowercase();
            match &parent {
                Some((parent_indent, parent)) if indent > *parent_indent => {
                    name = format!("{parent:.MAX_PARENT_CHARS$}.{name}");
                }
                _ => parent = Some((indent, name.clone())),
            }
            section.get_or_insert_default().insert(name, value.trim().to_owned());
        }
    }
    section.as_mut()?.retain(|_, value| !value.is_empty());
    section
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn other_sections_do_not_affect_a_profile(
            others in r"[\[\]a=#; \t\r\n\u{e9}\u{a0}]{0,60}",
            settings in prop::collection::btree_map("[a-z_]{1,8}", "[!-~\u{e9}]{1,12}", 0..4),
        ) {
            let lines: Vec<_> = settings.iter().map(|(name, value)| format!("{name} = {value}")).collect();
            let text = format!("{others}\n[b]\n{}\n[a]\n{others}", lines.join("\n"));
            prop_assert_eq!(parse_section(&text, |header| header == "b"), Some(settings));
        }
    }

    #[test]
    fn comments_and_other_sections_are_ignored_and_nested_settings_have_a_prefix() {
        let text =
            "[a]\nkey = 0\n[ b ] # mine\r\n Key = x=\r\n ;key = 1\n s3 =\n  key = 2\n[c]\nkey=3";
        let settings = parse_section(text, |header| header == "b").unwrap();
        let expected = [("key", "x="), ("s3.key", "2")];
        assert_eq!(settings, expected.map(|(name, value)| (name.into(), value.into())).into());
        assert_eq!(parse_section(text, |header| header == "d"), None);
    }
}
