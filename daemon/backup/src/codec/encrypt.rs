//! Stream encryption in the age format, which the `age` tool can also decrypt.

use std::io::{self, BufReader, Read, Write};

use age::stream::StreamWriter;
use age::x25519::Identity;
use age::{DecryptError, Decryptor, Encryptor};

use crate::codec::keys::{Identities, Recipient};

/// A writer that optionally encrypts.
pub(crate) enum EncryptingWriter<W: Write> {
    /// Passes data through unchanged.
    Plain(W),
    /// Encrypts data.
    Encrypted(Box<StreamWriter<W>>),
}

impl<W: Write> EncryptingWriter<W> {
    /// Encrypts to `key`, if there is one, and writes the header.
    pub fn begin(to: W, key: Option<&Recipient>) -> io::Result<EncryptingWriter<W>> {
        EncryptingWriter::begin_for(to, key.map_or(&[], std::slice::from_ref))
    }

    /// Encrypts to all `readers`. With none, passes data through.
    pub fn begin_for(to: W, readers: &[Recipient]) -> io::Result<EncryptingWriter<W>> {
        if readers.is_empty() {
            return Ok(EncryptingWriter::Plain(to));
        }
        let recipients = readers
            .iter()
            .map(|reader| reader.key() as &dyn age::Recipient);
        let encryptor = Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
        Ok(EncryptingWriter::Encrypted(Box::new(
            encryptor.wrap_output(to)?,
        )))
    }

    /// Ends the stream. The output cannot be decrypted without this call.
    pub fn finish(self) -> io::Result<W> {
        match self {
            EncryptingWriter::Plain(to) => Ok(to),
            EncryptingWriter::Encrypted(writer) => writer.finish(),
        }
    }
}

impl<W: Write> Write for EncryptingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            EncryptingWriter::Plain(to) => to.write(bytes),
            EncryptingWriter::Encrypted(writer) => writer.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            EncryptingWriter::Plain(to) => to.flush(),
            EncryptingWriter::Encrypted(writer) => writer.flush(),
        }
    }
}

/// Decrypts a stream with `key`. Without a key, passes it through.
pub(crate) fn decrypt<'a>(
    from: impl Read + 'a,
    key: Option<&Identity>,
) -> io::Result<Box<dyn Read + 'a>> {
    let Some(key) = key else {
        return Ok(Box::new(from));
    };
    let decryptor = Decryptor::new_buffered(BufReader::new(from)).map_err(to_io_error)?;
    let identities = std::iter::once(key as &dyn age::Identity);
    Ok(Box::new(
        decryptor.decrypt(identities).map_err(to_io_error)?,
    ))
}

/// Decrypts a stream that was encrypted for any of `identities`.
pub(crate) fn decrypt_with<'a>(
    from: impl Read + 'a,
    identities: &Identities,
) -> io::Result<Box<dyn Read + 'a>> {
    let decryptor = Decryptor::new_buffered(BufReader::new(from)).map_err(to_io_error)?;
    let keys = identities.keys().map(|key| key as &dyn age::Identity);
    Ok(Box::new(decryptor.decrypt(keys).map_err(to_io_error)?))
}

fn to_io_error(error: DecryptError) -> io::Error {
    match error {
        DecryptError::Io(error) => error,
        other => io::Error::new(io::ErrorKind::InvalidData, other.to_string()),
    }
}
