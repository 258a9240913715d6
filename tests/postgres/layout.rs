//! Clones of unusual or incomplete layouts.

use std::fs;
use std::os::unix::fs::symlink;

use anyhow::Result;

use crate::place::{Server, on_every_major};

/// A primary with a table in a tablespace, and an empty member. `location` is relative to each
/// server's directory.
async fn with_tablespace(bin: &std::path::Path, location: &str) -> Result<(Server, Server)> {
    let a = Server::new(bin, "a").await?;
    a.bootstrap().await?;
    let theirs = a.path().join(location);
    a.make_directory(&theirs)?;
    a.run(&format!(
        "CREATE TABLESPACE s LOCATION '{}'",
        theirs.display()
    ))
    .await?;
    a.run("CREATE TABLE t TABLESPACE s AS SELECT generate_series(1, 10)")
        .await?;
    let b = Server::with(bin, "b", |options| {
        options.tablespace_map = vec![(theirs.clone(), options.data_dir.with_file_name(location))];
    });
    Ok((a, b.await?))
}

#[test]
fn tablespace_inside_the_data_directory_is_cloned() {
    on_every_major(|bin| async move {
        let (a, b) = with_tablespace(&bin, "data/space").await?;
        for round in 1..=2 {
            b.follow_by_clone(&a, round).await?;
            b.postgres.discard_old(b.postgres.swaps()).await?;
            assert_eq!(b.number("SELECT count(*) FROM t").await?, 10);
            b.stop().await?;
        }
        Ok(())
    });
}

#[test]
fn source_that_would_omit_files_is_not_cloned() {
    on_every_major(|bin| async move {
        let (a, b) = with_tablespace(&bin, "space").await?;
        b.follow_by_clone(&a, 1).await?;
        b.stop().await?;
        let moved = a.path().join("moved");
        let table = a.text("SELECT pg_relation_filepath('t')").await?;
        for (path, is_linked, expected) in [
            (a.data_dir().join("base/1"), true, "is a symbolic link"),
            (a.data_dir().join(table), true, "is a symbolic link"),
            (
                a.path().join("space"),
                false,
                "missing or empty on the source",
            ),
        ] {
            fs::rename(&path, &moved)?;
            if is_linked {
                symlink(&moved, &path)?;
            }
            let error = b.follow_by_clone(&a, 2).await.expect_err("refused");
            assert!(format!("{error:#}").contains(expected), "{error:#}");
            if is_linked {
                fs::remove_file(&path)?;
            }
            fs::rename(&moved, &path)?;
        }
        assert_eq!(b.postgres.swaps(), 1);
        Ok(())
    });
}
