//! Encryption with age: the public keys for which an archiver writes, and the private ones that read.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient, pq, x25519};
use bytes::Bytes;
use raft_archive::{Checked, Decrypt, Finding, Flaw, KeysId, Name, Upload};
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::error::CliError;

pub(crate) const ADD_KEYS: &str =
    "put all private keys, old and new, into the one file for --identity";

/// Public keys. Without any, files aren't encrypted.
pub(crate) struct Recipients {
    keys: Vec<PublicKey>,
    /// `None` without keys.
    pub(crate) id: Option<KeysId>,
}

type PublicKey = Box<dyn Recipient + Send + Sync>;

/// Private keys.
#[derive(Default)]
pub(crate) struct Identities(Vec<Box<dyn Identity + Send + Sync>>);

struct Encrypting<'a>(StreamWriter<Box<dyn Upload + 'a>>);

impl Recipients {
    pub(crate) fn parse(texts: &[String]) -> Result<Recipients, CliError> {
        let parsed: Option<Vec<PublicKey>> = texts.iter().map(|text| public_key(text)).collect();
        // The message leaves the text out, since it may be the private key.
        let keys = parsed.ok_or_else(|| {
            CliError::usage("--recipient needs a public key of age, which begins with age1")
                .hint("`age-keygen -o FILE` makes a private key, and prints its public one")
        })?;
        let checksums = texts.iter().map(|text| crc32fast::hash(text.as_bytes()));
        let recipients = Recipients { keys, id: checksums.reduce(u32::wrapping_add).map(KeysId) };
        // age doesn't mix classic keys with post-quantum ones.
        if !texts.is_empty()
            && let Err(error) = recipients.encrypt(io::sink())
        {
            return Err(CliError::usage(format!("--recipient: {error}")));
        }
        Ok(recipients)
    }

    pub(crate) fn encrypt_upload<'a>(
        &self,
        upload: Box<dyn Upload + 'a>,
    ) -> io::Result<Box<dyn Upload + 'a>> {
        Ok(Box::new(Encrypting(self.encrypt(upload)?)))
    }

    fn encrypt<W: Write>(&self, out: W) -> io::Result<StreamWriter<W>> {
        let recipients = self.keys.iter().map(|recipient| &**recipient as &dyn Recipient);
        Encryptor::with_recipients(recipients).map_err(io::Error::other)?.wrap_output(out)
    }
}

impl Identities {
    /// Reads a file as `age-keygen` writes it. It may have several keys.
    pub(crate) fn read(path: &Path) -> Result<Identities, CliError> {
        let read = || {
            // A core file would have the keys.
            setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
            let file = IdentityFile::from_buffer(BufReader::new(File::open(path)?))?;
            file.into_identities().map_err(io::Error::other)
        };
        read().map(Identities).map_err(|error| CliError::file(path, "read as keys of age", &error))
    }

    pub(super) fn require_for(&self, name: &Name) -> Result<(), CliError> {
        if name.is_encrypted() && self.0.is_empty() {
            return Err(CliError::usage("the archive is encrypted")
                .hint("name the file with the private key: --identity FILE"));
        }
        Ok(())
    }

    pub(super) fn decrypting(&self, input: Box<dyn Read>) -> io::Result<Box<dyn Read>> {
        let identities = self.0.iter().map(|identity| &**identity as &dyn Identity);
        let decryptor = Decryptor::new_buffered(BufReader::new(input));
        match decryptor.and_then(|decryptor| decryptor.decrypt(identities)) {
            Ok(plain) => Ok(Box::new(plain)),
            Err(DecryptError::Io(error)) => Err(error),
            Err(DecryptError::NoMatchingKeys) => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "no key in --identity decrypts it",
            )),
            Err(other) => {
                let text = format!("it can't be decrypted with this --identity: {other}");
                Err(io::Error::new(io::ErrorKind::InvalidData, text))
            }
        }
    }
}

impl Decrypt for Identities {
    fn decrypt(&self, name: &Name, content: Bytes) -> Checked<Bytes> {
        self.require_for(name)?;
        let mut plain = Vec::new();
        let input = self.decrypting(Box::new(io::Cursor::new(content)));
        Ok(match input.and_then(|mut input| input.read_to_end(&mut plain)) {
            Ok(_) => Ok(plain.into()),
            Err(error) => Err(undecryptable(name, &error)),
        })
    }
}

impl Write for Encrypting<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Upload for Encrypting<'_> {
    fn finish(self: Box<Self>) -> io::Result<()> {
        self.0.finish()?.finish()
    }
}

pub(super) fn undecryptable(name: &Name, error: &io::Error) -> Finding {
    let lacks_key = error.kind() == io::ErrorKind::PermissionDenied;
    Finding::new(if lacks_key { Flaw::Locked } else { Flaw::Damaged }, name, error)
}

#[allow(deprecated, reason = "the age-keygen of most systems makes only classic keys")]
fn public_key(text: &str) -> Option<PublicKey> {
    match text.parse::<pq::Recipient>() {
        Ok(post_quantum) => Some(Box::new(post_quantum)),
        Err(_) => Some(Box::new(text.parse::<x25519::Recipient>().ok()?)),
    }
}

#[cfg(test)]
mod tests {
    use age::secrecy::ExposeSecret;

    use super::*;

    #[test]
    fn a_post_quantum_key_works_and_its_private_half_is_no_recipient() {
        let private = pq::Identity::generate();
        let recipients = Recipients::parse(&[private.to_public().to_string()]).unwrap();
        let mut encrypting = recipients.encrypt(Vec::new()).unwrap();
        encrypting.write_all(b"entries").unwrap();
        let encrypted = Box::new(io::Cursor::new(encrypting.finish().unwrap()));

        let secret = private.to_string().expose_secret().to_owned();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, &secret).unwrap();
        let plain = Identities::read(file.path()).unwrap().decrypting(encrypted).unwrap();
        assert_eq!(io::read_to_string(plain).unwrap(), "entries");
        assert!(!Recipients::parse(&[secret]).err().unwrap().json().contains("AGE-SECRET"));
    }
}
