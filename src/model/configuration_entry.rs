//! The payload of a configuration entry.

use super::names::read_name;
use super::{ByteReader, Configuration, DecodeError, PutBytes};

/// A configuration as the log records it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ConfigurationEntry {
    /// The new configuration.
    pub configuration: Configuration,
    /// The admin who requested the change that this entry starts. It is only for readers of the log.
    pub author: Option<String>,
}

impl ConfigurationEntry {
    /// Creates an entry. `author` must be a valid user name.
    #[must_use]
    pub const fn new(configuration: Configuration, author: Option<String>) -> ConfigurationEntry {
        ConfigurationEntry { configuration, author }
    }

    /// Encodes the configuration, followed by the author if there is one.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        self.configuration.encode(&mut payload);
        if let Some(author) = &self.author {
            payload.put_short_bytes(author.as_bytes());
        }
        payload
    }

    /// Decodes the output of [`ConfigurationEntry::encode`].
    pub fn decode(payload: &[u8]) -> Result<ConfigurationEntry, DecodeError> {
        let (configuration, author) = read_parts(payload)?;
        Ok(ConfigurationEntry { configuration, author: author.map(str::to_owned) })
    }

    /// Returns the author that a valid payload names.
    #[must_use]
    pub fn author_of(payload: &[u8]) -> Option<&str> {
        read_parts(payload).ok()?.1
    }
}

fn read_parts(payload: &[u8]) -> Result<(Configuration, Option<&str>), DecodeError> {
    let mut reader = ByteReader::new(payload);
    let configuration = Configuration::decode(&mut reader)?;
    let has_author = reader.offset() < payload.len();
    let author = has_author.then(|| read_name(&mut reader)).transpose()?;
    reader.finish()?;
    Ok((configuration, author))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn author_is_optional_but_nothing_else_may_follow_the_configuration() {
        let entry = |author: Option<&str>| {
            ConfigurationEntry::new(Configuration::default(), author.map(str::to_owned))
        };
        assert_eq!(entry(None).encode(), [0; 4]);
        assert_eq!(entry(Some("ann")).encode(), b"\0\0\0\0\x03ann");
        for entry in [entry(None), entry(Some("ann"))] {
            assert_eq!(ConfigurationEntry::decode(&entry.encode()), Ok(entry));
        }
        for rest in [&b"\0"[..], b"\x03an", b"\x03ann\0", b"\x03a\nn"] {
            assert!(ConfigurationEntry::decode(&[&[0; 4], rest].concat()).is_err(), "{rest:?}");
        }
    }
}
