//! A scrub finds damage of each kind, and does not mistake other things for it.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use cluster_core::features::scrubs::page::PageFormat;
use cluster_core::features::scrubs::state::Coverage;
use cluster_postgres::{ScrubControl, ScrubError};

use crate::place::{Server, on_every_major};

const PAGE: usize = 8192;

struct Unlimited;

impl ScrubControl for Unlimited {
    fn rate(&self) -> u64 {
        u64::MAX
    }

    fn request_checkpoint(&self) {
        panic!("a primary makes its own checkpoints");
    }
}

async fn scrub(server: &Server) -> Result<Coverage, ScrubError> {
    let mut coverage = Coverage::default();
    server
        .postgres
        .scrubber()
        .scrub(&Unlimited, &mut coverage)
        .await?;
    Ok(coverage)
}

async fn assert_finds(server: &Server, expected: &str) {
    let result = scrub(server).await;
    assert!(
        matches!(&result, Err(ScrubError::Corrupt(found)) if found.contains(expected)),
        "{expected}: {result:?}"
    );
}

async fn file(server: &Server, relation: &str, suffix: &str) -> Result<PathBuf> {
    let path = server
        .text(&format!("SELECT pg_relation_filepath('{relation}')"))
        .await?;
    Ok(server.data_dir().join(path + suffix))
}

async fn filled(bin: &std::path::Path) -> Result<Server> {
    let server = Server::new(bin, "a").await?;
    server.bootstrap().await?;
    let tablespace = server.path().join("tablespace");
    server.make_directory(&tablespace)?;
    for statement in [
        &format!("CREATE TABLESPACE far LOCATION '{}'", tablespace.display()),
        "CREATE TABLE t WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 2000) i",
        "CREATE INDEX t_i ON t (i) TABLESPACE far",
        "VACUUM FREEZE t",
        "CHECKPOINT",
    ] {
        server.run(statement).await?;
    }
    Ok(server)
}

#[test]
fn damaged_pages_are_found_while_the_server_has_intact_buffers() {
    type Damage = fn(&mut Vec<u8>);
    on_every_major(|bin| async move {
        let server = filled(&bin).await?;
        let cases: [(&str, &str, Damage, &str); 6] = [
            (
                "t",
                "",
                |bytes| bytes[PAGE + 5000] ^= 1,
                "failed in block 1 of file base/",
            ),
            ("t", "", |bytes| bytes[..8].fill(0xff), "failed in block 0"),
            (
                "t",
                "",
                |bytes| bytes.copy_within(..PAGE, 2 * PAGE),
                "failed in block 2",
            ),
            (
                "t",
                "",
                |bytes| bytes.truncate(PAGE + 100),
                "incomplete page in block 1",
            ),
            ("t", "_vm", |bytes| bytes[100] ^= 1, "_vm"),
            (
                "t_i",
                "",
                |bytes| bytes[PAGE..PAGE + 512].fill(0),
                "file pg_tblspc/",
            ),
        ];
        for (relation, fork, damage, expected) in cases {
            let path = file(&server, relation, fork).await?;
            let original = fs::read(&path)?;
            let mut bytes = original.clone();
            damage(&mut bytes);
            fs::write(&path, bytes)?;
            assert_finds(&server, expected).await;
            fs::write(&path, original)?;
        }

        // As after a crash: the page on disk is torn, and a dirty buffer will replace it.
        let path = file(&server, "t", "").await?;
        server.run("DELETE FROM t WHERE i = 1").await?;
        let mut bytes = fs::read(&path)?;
        bytes[5000] ^= 1;
        fs::write(&path, bytes)?;
        let coverage = scrub(&server).await?;
        assert!(
            coverage.has_checksums
                && coverage.tablespace_bytes > 0
                && coverage.amcheck_databases == 0
        );

        let index = file(&server, "t_i", "").await?;
        fs::write(&index, "")?;
        assert_finds(&server, "of relation public.t_i is empty").await;

        fs::remove_file(&path)?;
        assert_finds(&server, "of relation public.t is missing").await;
        Ok(())
    });
}

#[test]
fn amcheck_finds_damage_behind_valid_checksums() {
    on_every_major(|bin| async move {
        let server = filled(&bin).await?;
        server
            .run("CREATE SCHEMA \"it's mine\"; CREATE EXTENSION amcheck SCHEMA \"it's mine\"")
            .await?;
        let ddl = async {
            loop {
                server
                    .run("CREATE TABLE churn AS TABLE t; CREATE INDEX ON churn (i)")
                    .await?;
                server.run("TRUNCATE churn").await?;
                server.run("DROP TABLE churn").await?;
            }
        };
        tokio::select! {
            coverage = scrub(&server) => assert_eq!(coverage?.amcheck_databases, 1),
            failed = ddl => return failed,
        }

        // The same effect as a changed collation.
        server
            .run("UPDATE pg_index SET indoption = '3' WHERE indexrelid = 't_i'::regclass")
            .await?;
        assert_finds(&server, "database postgres: relation public.t_i: ").await;
        server
            .run("DROP INDEX t_i; INSERT INTO t VALUES (0)")
            .await?;
        server.run("UPDATE pg_class SET relfrozenxid = txid_current()::text::xid WHERE oid = 't'::regclass").await?;
        assert_finds(&server, "precedes relation freeze threshold").await;
        Ok(())
    });
}

#[test]
fn a_single_member_finds_a_short_segment_that_is_not_the_last() {
    on_every_major(|bin| async move {
        let server = filled(&bin).await?;
        let mut page = fs::read(file(&server, "t", "").await?)?;
        page.truncate(PAGE);
        let next = file(&server, "t", ".1").await?;
        // VACUUM leaves empty segments behind.
        fs::write(&next, "")?;
        server.postgres.scrubber().check_files().await?;

        // The checksum depends on the block number, here by at most 2.
        let format = PageFormat {
            block_size: PAGE,
            has_checksums: true,
        };
        let old = u16::from_ne_bytes([page[8], page[9]]);
        assert!((-3..=3).any(|offset| {
            page[8..10].copy_from_slice(&old.wrapping_add_signed(offset).to_ne_bytes());
            format.verify(&page, 131_072).is_ok()
        }));
        fs::write(next.with_file_name("999999.1"), &page)?;
        server.postgres.scrubber().check_files().await?;
        fs::write(&next, &page)?;
        assert_finds(&server, "the next segment has data").await;
        Ok(())
    });
}
