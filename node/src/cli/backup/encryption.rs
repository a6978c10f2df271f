//! Encrypts and decrypts a backup as a stream, in the format of <https://age-encryption.org/v1>.

use std::fs::File;
use std::io::{self, BufReader, Cursor, Read, Write};
use std::path::Path;

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient};
use quorate_admin::api::Problem;

const MAGIC: &[u8] = b"age-encryption.org/";
const ARMOR: &[u8] = b"-----BEGIN AGE ENCRYPTED FILE-----";
/// A chunk that was cut short fails authentication, just as one that was changed.
pub(super) const NOT_AUTHENTIC: &str = "it is truncated or damaged";

/// Returns `None` if there are no recipients.
pub(super) fn encryptor(recipients: &[String]) -> Result<Option<Encryptor>, Problem> {
    if recipients.is_empty() {
        return Ok(None);
    }
    let keys = recipients.iter().map(|text| parse_recipient(text.trim()));
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    let encryptor = Encryptor::with_recipients(keys.iter().map(AsRef::as_ref));
    encryptor.map(Some).map_err(|_| {
        Problem::usage("cannot encrypt to these recipients")
            .with_hint("do not mix post-quantum keys (age1pq1...) with others")
    })
}

#[expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]
fn parse_recipient(text: &str) -> Result<Box<dyn Recipient>, Problem> {
    if let Ok(key) = text.parse::<age::x25519::Recipient>() {
        return Ok(Box::new(key));
    }
    if let Ok(key) = text.parse::<age::pq::Recipient>() {
        return Ok(Box::new(key));
    }
    // The text is not repeated, because it may be the private key.
    Err(Problem::usage("a recipient is not an age public key")
        .with_hint("pass the output of `age-keygen -y KEY_FILE`, which starts with age1"))
}

pub(super) enum Writer<W> {
    Plain(W),
    Encrypted(StreamWriter<W>),
}

impl<W: Write> Writer<W> {
    pub(super) fn new(file: W, encryptor: Option<Encryptor>) -> io::Result<Self> {
        match encryptor {
            Some(encryptor) => encryptor.wrap_output(file).map(Self::Encrypted),
            None => Ok(Self::Plain(file)),
        }
    }

    pub(super) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(file) => file.write_all(bytes),
            Self::Encrypted(file) => file.write_all(bytes),
        }
    }

    /// An encrypted file counts as truncated unless this is called.
    pub(super) fn finish(self) -> io::Result<()> {
        match self {
            Self::Plain(mut file) => file.flush(),
            Self::Encrypted(file) => file.finish()?.flush(),
        }
    }
}

/// The private keys with which a backup may be decrypted.
pub(super) struct Identities(Vec<Box<dyn Identity + Send + Sync>>);

impl Identities {
    pub(super) fn load(path: Option<&Path>) -> Result<Self, Problem> {
        let Some(path) = path else {
            return Ok(Self(Vec::new()));
        };
        let failed = |reason: String| {
            Problem::usage(format!("cannot read {}: {reason}", path.display()))
                .with_hint("pass the file that `age-keygen` wrote")
        };
        let file =
            File::open(path).and_then(|file| IdentityFile::from_buffer(BufReader::new(file)));
        let file = file.map_err(|error| failed(error.to_string()))?;
        match file.into_identities() {
            Ok(keys) if !keys.is_empty() => Ok(Self(keys)),
            _ => Err(failed(String::from("it holds no private key"))),
        }
    }

    /// Returns the plaintext of the backup at `path`, which must be encrypted if there are keys.
    pub(super) fn decrypt<'a>(
        &self,
        path: &Path,
        mut file: impl Read + 'a,
    ) -> Result<Box<dyn Read + 'a>, Problem> {
        let failed =
            |reason: &str| Problem::usage(format!("cannot use {}: {reason}", path.display()));
        let mut start = Vec::new();
        let read = file
            .by_ref()
            .take(MAGIC.len() as u64)
            .read_to_end(&mut start);
        read.map_err(|error| failed(&error.to_string()))?;
        if start.len() < MAGIC.len() && MAGIC.starts_with(&start) {
            return Err(failed("it is truncated"));
        }
        if start == ARMOR[..MAGIC.len()] {
            return Err(failed("it is in age's ASCII armor")
                .with_hint("decrypt it with `age --decrypt` first"));
        }
        let is_encrypted = start == MAGIC;
        let file = Cursor::new(start).chain(file);
        if self.0.is_empty() {
            if is_encrypted {
                return Err(failed("it is encrypted").with_hint("pass its key with --identity"));
            }
            return Ok(Box::new(file));
        }
        if !is_encrypted {
            return Err(failed("it is not encrypted").with_hint("leave out --identity"));
        }
        let keys = self.0.iter().map(|key| key.as_ref() as &dyn Identity);
        match Decryptor::new(file).and_then(|decryptor| decryptor.decrypt(keys)) {
            Ok(plaintext) => Ok(Box::new(plaintext)),
            Err(DecryptError::NoMatchingKeys) => Err(failed("it is encrypted to a different key")
                .with_hint("pass the private key of one of its recipients")),
            Err(_) => Err(failed(NOT_AUTHENTIC)),
        }
    }
}

#[cfg(test)]
mod tests {
    use age::pq;

    use super::*;

    #[test]
    fn only_a_whole_file_and_the_right_key_decrypt() {
        let key = pq::Identity::generate();
        let mut file = Vec::new();
        let encryptor = encryptor(&[key.to_public().to_string()]).unwrap();
        let mut writer = Writer::new(&mut file, encryptor).unwrap();
        writer.write_all(b"secret").unwrap();
        writer.finish().unwrap();

        let read = |keys: &Identities, file: &[u8]| {
            let plaintext = keys.decrypt(Path::new("f"), file);
            let plaintext = plaintext.map_err(|problem| problem.error)?;
            io::read_to_string(plaintext).map_err(|error| error.to_string())
        };
        let right = Identities(vec![Box::new(key)]);
        assert_eq!(read(&right, &file).unwrap(), "secret");
        for length in [0, 5, 100, file.len() - 1] {
            assert!(read(&right, &file[..length]).is_err());
        }
        let wrong = Identities(vec![Box::new(pq::Identity::generate())]);
        assert!(read(&wrong, &file).unwrap_err().contains("different key"));
    }

    #[test]
    fn empty_recipient_does_not_mean_plaintext() {
        assert!(encryptor(&[String::new()]).is_err());
    }
}
