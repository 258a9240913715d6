//! What `clusterd-backup rebuild` is told when the copy is to be a member's data.

use std::path::{Path, PathBuf};

use clap::Args;
use cluster_backup::tablespaces::{self, Own};
use cluster_core::model::tablespace::read_mapping;

/// It becomes a member's data: tablespaces come to where they lay. Else they are below `--into`.
#[derive(Args)]
pub struct MemberFlags {
    /// The member's data directory. What it has where tablespaces come to stays.
    #[arg(long, value_name = "DIR", requires = "within")]
    pub replaces: Option<PathBuf>,
    /// Under this word they lie within their directories until the member takes them.
    #[arg(long, value_name = "WORD", requires = "replaces")]
    within: Option<String>,
    /// Another directory for one.
    #[arg(long, value_name = "THEIRS=OURS", value_parser = read_mapping, requires = "replaces")]
    tablespace_mapping: Vec<(PathBuf, PathBuf)>,
}

impl MemberFlags {
    /// Where its tablespaces come to; none: it is for itself.
    pub fn own(&self) -> Option<Own> {
        Some(Own {
            word: self.within.clone()?,
            map: self.tablespace_mapping.clone(),
            replaces: self.replaces.clone()?,
        })
    }

    /// Whether the data directory whose place it takes has tablespaces, which recovery must not write into.
    pub fn is_beside_tablespaces(&self, into: &Path) -> bool {
        let replaced = self.replaces.as_deref().filter(|it| *it != into);
        replaced.is_some_and(|it| !tablespaces::linked(it).is_empty())
    }

    /// Where recovery has to create a tablespace that the backup does not know, when it ended because of that and may: on a host
    /// without data nobody else's is there.
    pub fn may_create(&self, into: &Path, place: PathBuf) -> Option<PathBuf> {
        if self.replaces.as_deref() != Some(into) || tablespaces::cannot_take(&place).is_some() {
            return None;
        }
        std::fs::create_dir_all(&place).ok()?;
        Some(place)
    }
}
