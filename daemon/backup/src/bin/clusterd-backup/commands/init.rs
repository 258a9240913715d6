//! `clusterd-backup init`: writes the marker that identifies a repository.

use cluster_backup::storage::identity;

use crate::{IdentityArgs, RepositoryArgs};

pub async fn run(args: &RepositoryArgs, requested_id: Option<String>) -> anyhow::Result<()> {
    let repository = args.open_unchecked(&IdentityArgs { identity: None })?;
    let id = identity::create(&repository, requested_id.clone()).await?;
    identity::require(&repository, requested_id.as_ref().unwrap_or(&id)).await?;
    println!("Repository {} has identifier {id}.", args.repository);
    Ok(())
}
