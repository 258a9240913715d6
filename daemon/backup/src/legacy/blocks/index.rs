//! The hash of every block of a backup of format 1 or 2, in a local directory as release 0.2.0 kept it.
//!
//! An index is a cache and can be rebuilt from the repository. It is not synced: a lost hash matches no
//! block, which is then stored again.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use cluster_core::features::scrubs::page::content_hash;
use cluster_host::files::remove_tree;
use serde::{Deserialize, Serialize};

use super::runs;
use crate::blocks::listing::Content;
use crate::blocks::{failed, for_each_chunk};
use crate::format::packed::BLOCK;
use crate::local::dirs::make_private;
use crate::{Error, Manifest, Repository};

const HASHES: &str = "hashes";
/// Written last.
const FILES: &str = "files-1.json";

type Hash = [u8; 16];

/// The space that the hashes of `bytes` of a file take.
fn hash_bytes(bytes: u64) -> u64 {
    bytes.div_ceil(BLOCK as u64) * size_of::<Hash>() as u64
}

#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    content: Content,
    /// Where the file's hashes start.
    position: u64,
}

type Entries = BTreeMap<String, Entry>;

/// The complete index of one backup.
#[derive(Debug)]
pub struct Index {
    hashes: File,
    files: Entries,
}

impl Index {
    /// Fails if the index is missing or incomplete.
    pub fn open(dir: &Path) -> Result<Index, Error> {
        let attempt = || {
            let files: Entries =
                serde_json::from_reader(BufReader::new(File::open(dir.join(FILES))?))?;
            let hashes = File::open(dir.join(HASHES))?;
            let length = hashes.metadata()?.len();
            if files
                .values()
                .any(|file| file.position + hash_bytes(file.content.size) > length)
            {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            Ok(Index { hashes, files })
        };
        attempt().map_err(failed("read the block index", dir))
    }

    /// Writes the index of `backup` by reading its whole chain. `ancestors` starts with the full backup.
    pub async fn rebuild(
        repository: &Repository,
        ancestors: &[Manifest],
        backup: &Manifest,
        dir: &Path,
    ) -> Result<Index, Error> {
        let listed = runs::listing(repository, backup).await?;
        let (mut files, mut position) = (Entries::new(), 0);
        for (path, &content) in listed.iter() {
            files.insert(path.clone(), Entry { content, position });
            position += hash_bytes(content.size);
        }
        let unwritable = Error::file("write the block index", dir);
        remove_tree(dir).map_err(&unwritable)?;
        make_private(dir)?;
        let hashes = File::create(dir.join(HASHES)).map_err(&unwritable)?;
        hashes.set_len(position).map_err(&unwritable)?;
        let files = Arc::new(files);
        let known = Arc::clone(&files);
        let chain: Vec<&Manifest> = ancestors.iter().chain([backup]).collect();
        runs::replay(repository, &chain, &listed, move |run| {
            let position = known[run.path].position;
            let added = for_each_chunk(run.content, run.buffer, |offset, chunk| {
                let found: Vec<Hash> = chunk
                    .chunks(BLOCK)
                    .map(|block| content_hash(block).to_le_bytes())
                    .collect();
                hashes.write_all_at(
                    found.as_flattened(),
                    position + hash_bytes(run.offset + offset),
                )
            });
            added.map(drop)
        })
        .await?;
        let text = serde_json::to_vec(&*files).map_err(io::Error::from);
        text.and_then(|text| std::fs::write(dir.join(FILES), text))
            .map_err(unwritable)?;
        Index::open(dir)
    }

    /// Fills in the unknown hashes of a file's blocks from `offset` on.
    pub fn complete(&self, path: &str, offset: u64, known: &mut [Option<u128>]) -> io::Result<()> {
        let Some(file) = self.files.get(path) else {
            return Ok(());
        };
        let left = file
            .content
            .size
            .saturating_sub(offset)
            .div_ceil(BLOCK as u64);
        let mut hashes = vec![Hash::default(); known.len().min(left as usize)];
        self.hashes.read_exact_at(
            hashes.as_flattened_mut(),
            file.position + hash_bytes(offset),
        )?;
        for (known, hash) in known.iter_mut().zip(hashes) {
            known.get_or_insert(u128::from_le_bytes(hash));
        }
        Ok(())
    }
}
