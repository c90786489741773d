//! Archive encryption with age. Files are encrypted to *recipients* (public keys) and decrypted
//! with *identities* (private keys).

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient, pq, x25519};
use bytes::Bytes;
use raft_archive::{Decrypt, FileError, FileErrorKind, FileName, FileReadResult, KeySetId, Upload};
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::error::CliError;

pub(crate) const MISSING_KEY_HINT: &str =
    "put all private keys, old and new, into the one file for --identity";

/// The public keys to encrypt to. If there are none, files aren't encrypted.
pub(crate) struct Recipients {
    keys: Vec<PublicKey>,
    /// Identifies the set of keys. `None` if the set is empty.
    pub(crate) key_set_id: Option<KeySetId>,
}

type PublicKey = Box<dyn Recipient + Send + Sync>;

/// The private keys to decrypt with.
#[derive(Default)]
pub(crate) struct Identities(Vec<Box<dyn Identity + Send + Sync>>);

struct EncryptedUpload<'a>(StreamWriter<Box<dyn Upload + 'a>>);

impl Recipients {
    pub(crate) fn parse(args: &[String]) -> Result<Recipients, CliError> {
        let parsed: Option<Vec<PublicKey>> = args.iter().map(|arg| parse_public_key(arg)).collect();
        // Don't echo the argument, since the user may have passed a private key.
        let keys = parsed.ok_or_else(|| {
            CliError::usage("--recipient needs an age public key, which starts with age1")
                .hint("`age-keygen -o FILE` creates a private key, and prints its public key")
        })?;
        // The id is a sum, so it doesn't depend on the order of the keys.
        let checksums = args.iter().map(|arg| crc32fast::hash(arg.as_bytes()));
        let recipients =
            Recipients { keys, key_set_id: checksums.reduce(u32::wrapping_add).map(KeySetId) };
        // A trial encryption detects a mix of classic and post-quantum keys, which age rejects.
        if !args.is_empty()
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
        Ok(Box::new(EncryptedUpload(self.encrypt(upload)?)))
    }

    fn encrypt<W: Write>(&self, out: W) -> io::Result<StreamWriter<W>> {
        let recipients = self.keys.iter().map(|recipient| &**recipient as &dyn Recipient);
        Encryptor::with_recipients(recipients).map_err(io::Error::other)?.wrap_output(out)
    }
}

impl Identities {
    /// Loads a key file in the format of `age-keygen`. It may contain several keys.
    pub(crate) fn load(path: &Path) -> Result<Identities, CliError> {
        let read = || {
            // Disable core dumps, which would contain the keys.
            setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
            let file = IdentityFile::from_buffer(BufReader::new(File::open(path)?))?;
            file.into_identities().map_err(io::Error::other)
        };
        read().map(Identities).map_err(|error| CliError::file_io(path, "read as age keys", &error))
    }

    /// Fails if the file is encrypted and no private key was given.
    pub(super) fn require_key_for(&self, name: &FileName) -> Result<(), CliError> {
        if name.is_encrypted() && !self.has_keys() {
            return Err(CliError::usage("the archive is encrypted")
                .hint("name the file with the private key: --identity FILE"));
        }
        Ok(())
    }

    pub(super) fn decrypt_reader(&self, input: Box<dyn Read>) -> io::Result<Box<dyn Read>> {
        let identities = self.0.iter().map(|identity| &**identity as &dyn Identity);
        let decryptor = Decryptor::new_buffered(BufReader::new(input));
        match decryptor.and_then(|decryptor| decryptor.decrypt(identities)) {
            Ok(plaintext) => Ok(Box::new(plaintext)),
            Err(DecryptError::Io(error)) => Err(error),
            Err(DecryptError::NoMatchingKeys) => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "no key in --identity decrypts it",
            )),
            Err(other) => {
                let message = format!("it can't be decrypted with this --identity: {other}");
                Err(io::Error::new(io::ErrorKind::InvalidData, message))
            }
        }
    }
}

impl Decrypt for Identities {
    fn has_keys(&self) -> bool {
        !self.0.is_empty()
    }

    fn decrypt(&self, name: &FileName, content: Bytes) -> FileReadResult<Bytes> {
        self.require_key_for(name)?;
        let mut plaintext = Vec::new();
        let input = self.decrypt_reader(Box::new(io::Cursor::new(content)));
        Ok(match input.and_then(|mut input| input.read_to_end(&mut plaintext)) {
            Ok(_) => Ok(plaintext.into()),
            Err(error) => Err(decryption_error(name, &error)),
        })
    }
}

impl Write for EncryptedUpload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Upload for EncryptedUpload<'_> {
    fn finish(self: Box<Self>) -> io::Result<u64> {
        self.0.finish()?.finish()
    }
}

pub(super) fn decryption_error(name: &FileName, error: &io::Error) -> FileError {
    let is_key_missing = error.kind() == io::ErrorKind::PermissionDenied;
    FileError::new(
        if is_key_missing { FileErrorKind::Undecryptable } else { FileErrorKind::Corrupt },
        name,
        error,
    )
}

#[allow(deprecated, reason = "the age-keygen of most systems makes only classic keys")]
fn parse_public_key(text: &str) -> Option<PublicKey> {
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
    fn post_quantum_key_round_trips_and_private_key_is_rejected_as_recipient() {
        let identity = pq::Identity::generate();
        let recipients = Recipients::parse(&[identity.to_public().to_string()]).unwrap();
        let mut writer = recipients.encrypt(Vec::new()).unwrap();
        writer.write_all(b"entries").unwrap();
        let encrypted = Box::new(io::Cursor::new(writer.finish().unwrap()));

        let secret = identity.to_string().expose_secret().to_owned();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, &secret).unwrap();
        let plaintext = Identities::load(file.path()).unwrap().decrypt_reader(encrypted).unwrap();
        assert_eq!(io::read_to_string(plaintext).unwrap(), "entries");
        assert!(!Recipients::parse(&[secret]).err().unwrap().to_json().contains("AGE-SECRET"));
    }
}
