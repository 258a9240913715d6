//! Stream encryption in the age format, which the `age` tool can also decrypt.

use std::io::{self, BufReader, Read, Write};

use age::stream::StreamWriter;
use age::x25519::Identity;
use age::{DecryptError, Decryptor, Encryptor};

use crate::keys::{Identities, Recipient};

/// A writer that optionally encrypts.
pub(crate) enum Seal<W: Write> {
    /// Passes data through unchanged.
    Plain(W),
    /// Encrypts data.
    Closed(Box<StreamWriter<W>>),
}

impl<W: Write> Seal<W> {
    /// Encrypts to `key`, if there is one, and writes the header.
    pub fn begin(to: W, key: Option<&Recipient>) -> io::Result<Seal<W>> {
        Seal::begin_for(to, key.map_or(&[], std::slice::from_ref))
    }

    /// Encrypts to all `readers`. With none, passes data through.
    pub fn begin_for(to: W, readers: &[Recipient]) -> io::Result<Seal<W>> {
        if readers.is_empty() {
            return Ok(Seal::Plain(to));
        }
        let recipients = readers
            .iter()
            .map(|reader| reader.key() as &dyn age::Recipient);
        let encryptor = Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
        Ok(Seal::Closed(Box::new(encryptor.wrap_output(to)?)))
    }

    /// Ends the stream. The output cannot be decrypted without this call.
    pub fn finish(self) -> io::Result<W> {
        match self {
            Seal::Plain(to) => Ok(to),
            Seal::Closed(writer) => writer.finish(),
        }
    }
}

impl<W: Write> Write for Seal<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Seal::Plain(to) => to.write(bytes),
            Seal::Closed(writer) => writer.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Seal::Plain(to) => to.flush(),
            Seal::Closed(writer) => writer.flush(),
        }
    }
}

/// Decrypts a stream with `key`. Without a key, passes it through.
pub(crate) fn open<'a>(
    from: impl Read + 'a,
    key: Option<&Identity>,
) -> io::Result<Box<dyn Read + 'a>> {
    let Some(key) = key else {
        return Ok(Box::new(from));
    };
    let decryptor = Decryptor::new_buffered(BufReader::new(from)).map_err(failed)?;
    let identities = std::iter::once(key as &dyn age::Identity);
    Ok(Box::new(decryptor.decrypt(identities).map_err(failed)?))
}

/// Decrypts a stream that was encrypted for any of `identities`.
pub(crate) fn open_with<'a>(
    from: impl Read + 'a,
    identities: &Identities,
) -> io::Result<Box<dyn Read + 'a>> {
    let decryptor = Decryptor::new_buffered(BufReader::new(from)).map_err(failed)?;
    let keys = identities.keys().map(|key| key as &dyn age::Identity);
    Ok(Box::new(decryptor.decrypt(keys).map_err(failed)?))
}

fn failed(error: DecryptError) -> io::Error {
    match error {
        DecryptError::Io(error) => error,
        other => io::Error::new(io::ErrorKind::InvalidData, other.to_string()),
    }
}
