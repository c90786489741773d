//! Reads one profile from the shared `credentials` and `config` files of AWS.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use super::settings::EnvLookup;

const DEFAULT_PROFILE: &str = "default";
const MAX_FILE_BYTES: u64 = 16 << 20;

/// The settings of a profile, with lowercase names.
pub(super) type ProfileSettings = BTreeMap<String, String>;

pub(super) struct Profile {
    pub(super) name: String,
    config_path: Option<PathBuf>,
    credentials_path: Option<PathBuf>,
}

impl Profile {
    pub(super) fn from_env(get_env: EnvLookup<'_>) -> Profile {
        let path = |variable, default: &str| {
            let in_home = || Some(Path::new(&get_env("HOME")?).join(default));
            get_env(variable).map(PathBuf::from).or_else(in_home)
        };
        Profile {
            name: get_env("AWS_PROFILE").unwrap_or_else(|| DEFAULT_PROFILE.to_owned()),
            config_path: path("AWS_CONFIG_FILE", ".aws/config"),
            credentials_path: path("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"),
        }
    }

    /// Reads the current settings. The credentials file overrides the config file.
    pub(super) fn read(&self) -> Result<ProfileSettings, String> {
        let is_config_section = |section: &str| match section.strip_prefix("profile ") {
            Some(name) => name.trim() == self.name,
            None => section == DEFAULT_PROFILE && section == self.name,
        };
        let [config, credentials] =
            [&self.config_path, &self.credentials_path].map(|path| read_file(path.as_deref()));
        let mut settings = parse_sections(config.as_deref().unwrap_or(""), is_config_section);
        let overrides = credentials.as_deref().unwrap_or("");
        settings.extend(parse_sections(overrides, |section| section == self.name));
        // One readable file is enough: a service may be denied its home directory.
        if settings.is_empty() { credentials.and(config).map(|_| settings) } else { Ok(settings) }
    }
}

/// A missing file is empty.
fn read_file(path: Option<&Path>) -> Result<String, String> {
    let Some(path) = path else { return Ok(String::new()) };
    match File::open(path).and_then(|file| io::read_to_string(file.take(MAX_FILE_BYTES))) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        result => result.map_err(|error| format!("{} can't be read: {error}", path.display())),
    }
}

/// Returns the settings of the matching sections, without those that are nested under a service.
fn parse_sections(text: &str, is_wanted: impl Fn(&str) -> bool) -> ProfileSettings {
    let mut settings = ProfileSettings::new();
    let mut is_in_section = false;
    let mut setting_indent = usize::MAX;
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        let content = line.trim_start();
        let indent = line.len() - content.len();
        if let Some((section, _)) = content.strip_prefix('[').and_then(|rest| rest.split_once(']'))
        {
            is_in_section = is_wanted(section.trim());
            setting_indent = usize::MAX;
        } else if is_in_section
            && indent <= setting_indent
            && let Some((name, value)) = content.split_once('=')
        {
            setting_indent = indent;
            settings.insert(name.trim().to_lowercase(), value.trim().to_owned());
        }
    }
    settings.retain(|_, value| !value.is_empty());
    settings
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
            prop_assert_eq!(parse_sections(&text, |section| section == "b"), settings);
        }
    }

    #[test]
    fn comments_nested_settings_and_other_sections_are_ignored() {
        let text =
            "[a]\nkey = 0\n[ b ] # mine\r\n Key = x=\r\n ;key = 1\n s3 =\n  key = 2\n[c]\nkey=3";
        let settings = parse_sections(text, |section| section == "b");
        assert_eq!(Vec::from_iter(settings), [("key".to_owned(), "x=".to_owned())]);
    }
}
