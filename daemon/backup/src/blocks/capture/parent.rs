//! Opens what a new layer is compared with: the backup's ancestors and its own earlier attempts.

use crate::blocks::cache::{self, Destination};
use crate::blocks::merge::Merge;
use crate::format::names;
use crate::format::packed::{FILE_LIST, FileList};
use crate::legacy::blocks::Index;
use crate::storage::chain::missing_ancestor;
use crate::storage::manifest;
use crate::storage::pipeline::corrupt;
use crate::{Error, Manifest};

pub(super) struct Parent {
    pub layers: Merge,
    /// For the start of the chain, if it has format 1 or 2.
    pub legacy: Option<Index>,
    /// Empty unless there is a parent of format 3.
    pub list: FileList,
}

impl Parent {
    pub async fn open(
        to: &Destination,
        backup: &Manifest,
        known: &[Manifest],
    ) -> Result<Parent, Error> {
        let (mut ancestors, mut legacy) = (Vec::new(), None);
        for id in backup.builds_on().iter().rev() {
            // Such an index covers the rest of the chain, whose manifests may be unreadable.
            if ancestors.iter().all(|it: &Manifest| it.packed.is_some())
                && let Ok(index) = Index::open(&to.dir(id))
            {
                legacy = Some(index);
                break;
            }
            let listed = known.iter().find(|it| it.id == *id).cloned();
            let found =
                match listed.or_else(|| cache::load_manifest(&to.dir(id).join(names::MANIFEST))) {
                    None => manifest::read(&to.reader, backup.database, id).await?,
                    found => found,
                };
            ancestors.push(found.ok_or_else(|| Error::Refused(missing_ancestor(&backup.id, id)))?);
        }
        ancestors.reverse();
        let (released, packed) =
            ancestors.split_at(ancestors.partition_point(|it| it.packed.is_none()));
        if let Some((last, earlier)) = released.split_last() {
            legacy = Some(Index::rebuild(&to.reader, earlier, last, &to.dir(&last.id)).await?);
        }
        let chain: Vec<&Manifest> = packed.iter().chain([backup]).collect();
        let (layers, list) = tokio::try_join!(
            Merge::open(&to.reader, &chain, Some(to)),
            file_list(to, packed.last())
        )?;
        Ok(Parent {
            layers,
            legacy,
            list,
        })
    }
}

async fn file_list(to: &Destination, parent: Option<&Manifest>) -> Result<FileList, Error> {
    let Some(parent) = parent else {
        return Ok(FileList::default());
    };
    let (name, hash) = (
        parent.piece_object(FILE_LIST, None),
        parent.file(FILE_LIST)?.sha256.clone(),
    );
    let text = cache::read(
        to.reader.clone(),
        Some(to.dir(&parent.id)),
        name.clone(),
        hash,
    )
    .await?;
    serde_json::from_slice(&text).map_err(|error| corrupt(&name, error))
}
