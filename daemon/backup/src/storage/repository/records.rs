//! Small objects that describe the cluster, in any kind of repository. Pruning never deletes them.

use std::io::{self, Read as _, Write as _};

use super::Repository;
use crate::Error;
use crate::codec::encrypt::{EncryptingWriter, decrypt_with};

const ENCRYPTED_SUFFIX: &str = ".age";

impl Repository {
    /// The sorted names of the records below `folder`, relative to it.
    pub(crate) async fn records(&self, folder: &str) -> Result<Vec<String>, Error> {
        if let Some(stanza) = self.stanza() {
            return Box::pin(stanza.records(folder)).await;
        }
        let (names, prefix) = (self.list(folder).await?, format!("{folder}/"));
        Ok(names
            .iter()
            .filter_map(|name| Some(name.strip_prefix(&prefix)?.to_owned()))
            .collect())
    }

    /// Creates a record, unless it exists.
    pub(crate) async fn put_record(&self, name: &str, content: &[u8]) -> Result<(), Error> {
        match self.stanza() {
            Some(stanza) => Box::pin(stanza.put_record(name, content)).await,
            None => self.put_new(name, content.to_vec().into()).await.map(drop),
        }
    }

    /// Like [`Self::put_record`], encrypted directly for the recipients if there are any.
    pub(crate) async fn put_private_record(&self, name: &str, content: &[u8]) -> Result<(), Error> {
        let stored = encrypt(self, content).map_err(Error::stream("encrypt", name))?;
        let suffix = if self.recipients().is_empty() {
            ""
        } else {
            ENCRYPTED_SUFFIX
        };
        self.put_record(&format!("{name}{suffix}"), &stored).await
    }

    /// The decrypted content of a listed record.
    pub(crate) async fn get_record(&self, name: &str) -> Result<Vec<u8>, Error> {
        if let Some(stanza) = self.stanza() {
            return Box::pin(stanza.get_record(name)).await;
        }
        let stored = self.get(name).await?;
        let stored = stored.ok_or_else(|| Error::Refused(format!("{name} has disappeared")))?;
        if !name.ends_with(ENCRYPTED_SUFFIX) {
            return Ok(stored.to_vec());
        }
        let mut content = Vec::new();
        decrypt_with(&stored[..], self.identities())
            .and_then(|mut reader| reader.read_to_end(&mut content))
            .map_err(Error::stream("decrypt", name))?;
        Ok(content)
    }
}

fn encrypt(repository: &Repository, content: &[u8]) -> io::Result<Vec<u8>> {
    let mut writer = EncryptingWriter::begin_for(Vec::new(), repository.recipients())?;
    writer.write_all(content)?;
    writer.finish()
}
