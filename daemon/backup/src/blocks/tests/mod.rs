//! Chains of synthetic data directories restore byte for byte.

mod server;

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use proptest::collection::vec;
use proptest::prelude::any;

use super::*;
use crate::format::packed::Frame;
use crate::mutation;
use crate::storage::{identity, manifest};
use server::{Server, blocks, files_in};

const TABLE: &str = "base/1/10";

#[tokio::test]
async fn only_changed_blocks_are_stored_with_or_without_a_private_key() {
    let mut changed = blocks(&[1; 70]);
    for block in [0, 31, 32, 69] {
        changed[block * BLOCK + 100] = 2;
    }
    for is_encrypted in [false, true] {
        let mut server = Server::new(is_encrypted);
        for (step, content, expected) in [
            ("full", Some(blocks(&[1; 70])), 70),
            ("unchanged", Some(blocks(&[1; 70])), 0),
            ("updated", Some(changed.clone()), 4),
            ("truncated", Some(changed[..2 * BLOCK].to_vec()), 0),
            ("extended with zeros", Some(blocks(&[1, 1, 0, 0])), 3),
            ("cut within a block", Some(vec![1; BLOCK + 5]), 1),
            ("dropped", None, 0),
            ("recreated", Some(blocks(&[1, 0, 3])), 2),
            ("emptied", Some(Vec::new()), 0),
        ] {
            match content {
                Some(bytes) => server.write(TABLE, &bytes),
                None => fs::remove_file(server.path("data").join(TABLE)).unwrap(),
            }
            assert_eq!(server.back_up().await, expected, "{step}");
        }
        assert_eq!(server.to.dir("0").exists(), is_encrypted);
        server.to.prune_cache(&[]).unwrap();
        assert_eq!(server.begin().await.is_err(), is_encrypted);
    }
}

#[tokio::test]
async fn a_file_with_its_old_stamp_is_not_read() {
    let mut server = Server::new(false);
    server.write(TABLE, &blocks(&[1, 2, 3]));
    let stamps = server.scan().source.stamps(i64::MAX).unwrap();
    let mut full = server
        .attempt(Scan {
            stamps,
            ..server.scan()
        })
        .await
        .unwrap();
    server.chain.push(full.clone());
    // Without the parent's index, reading the file would store all of it.
    full.packed.as_mut().unwrap().layers[0].index.clear();
    let capture = Capture::begin(&server.to, server.template(), &[full])
        .await
        .unwrap();
    let second = server.complete(capture, server.scan()).await.unwrap();
    assert!(second.layers()[0].packs.is_empty());
    server.chain.push(second);
    server.restore_exactly(&server.placement("copy")).await;
    server.write("new", &blocks(&[1, 2, 4]));
    fs::rename(server.path("data/new"), server.path("data").join(TABLE)).unwrap();
    assert_eq!(server.back_up().await, 1);
}

#[tokio::test]
async fn a_resumed_backup_stores_the_rest_unless_its_objects_are_gone() {
    let mut server = Server::new(true);
    server.write(TABLE, &blocks(&[1; 100]));
    server.interrupt(2).await;
    server.write(TABLE, &[blocks(&[2]), blocks(&[1; 99])].concat());
    assert_eq!(server.back_up().await, 1 + 100 - 64);
    server.write(TABLE, &blocks(&[3]));
    server.interrupt(1).await;
    let pack = server.to.interrupted().unwrap().0.pack_object(0, 0);
    fs::remove_file(server.path("repository").join(&pack)).unwrap();
    assert!(
        server
            .begin()
            .await
            .is_err_and(|error| error.to_string().contains(&pack))
    );
}

#[tokio::test]
async fn an_invalid_page_fails_or_marks_the_backup_unless_wal_replaces_it() {
    let expected = "checksum verification failed in file \"base/1/10_vm\", block 1".to_owned();
    for (lsn, block_size, records_invalid_pages, outcome) in [
        ([0, 0x10_0030], BLOCK, false, Ok(Vec::new())),
        ([0, 0x10_0020], 4 * BLOCK, false, Err(expected.clone())),
        ([u32::MAX, 0], BLOCK / 2, true, Ok(vec![expected.clone()])),
    ] {
        let server = Server::new(false);
        let mut file = [vec![0; block_size], vec![7; block_size]].concat();
        file[block_size..][..8].copy_from_slice(lsn.map(u32::to_ne_bytes).as_flattened());
        server.write("base/1/10_vm", &file);
        let scan = Scan {
            has_checksums: true,
            block_size,
            records_invalid_pages,
            ..server.scan()
        };
        let result = server.attempt(scan).await;
        assert_eq!(
            result
                .map(|it| it.findings)
                .map_err(|error| error.to_string()),
            outcome
        );
    }
}

#[test]
fn transient_files_are_omitted() {
    let server = Server::new(false);
    let kept = [
        "base/1/10.1",
        "base/1/10_fsm",
        "base/1/11_init",
        "log/t3_12",
    ];
    let omitted = [
        "base/1/11",
        "base/1/11.1",
        "base/1/11_vm",
        "base/1/t3_12",
        "base/1/pg_internal.init",
        "base/pgsql_tmp/1",
        "pg_replslot/feed/state",
        "postmaster.pid",
    ];
    for name in kept.iter().chain(&omitted) {
        server.write(name, b"x");
    }

    assert!(files_in(&server.path("data")).keys().eq(kept));
}

#[tokio::test]
async fn a_backup_keeps_tablespaces_odd_names_and_modes() {
    let mut server = Server::new(true);
    fs::create_dir(server.path("space")).unwrap();
    fs::create_dir(server.path("data/pg_tblspc")).unwrap();
    symlink(server.path("space"), server.path("data/pg_tblspc/9")).unwrap();
    server.tablespace_map = "9 /space\n".to_owned();
    for name in [
        TABLE,
        "pg_tblspc/9/PG_15_1/1/20",
        "\0ff/\0fe",
        &"long \"\n".repeat(30),
    ] {
        server.write(name, &blocks(&[5; 40])[3..]);
    }
    fs::set_permissions(
        server.path("data").join(TABLE),
        fs::Permissions::from_mode(0o700),
    )
    .unwrap();
    let capture = server.begin().await;
    let backup = server
        .complete(capture.unwrap(), server.scan())
        .await
        .unwrap();
    assert_eq!(backup.format, 3);
    let copy = server.placement("copy");
    let layout = tablespaces::TablespaceLayout::Standalone;
    let found = tablespaces::destinations(&server.repository, &backup, &copy.into, layout).await;
    assert_eq!(found.unwrap(), copy.tablespaces);
    server.chain.push(backup);
    assert_eq!(server.problems().await, "");
    server.restore_exactly(&copy).await;
    assert_eq!(server.restore_exactly(&copy).await, 0);
    assert_eq!(
        copy.into.join(TABLE).metadata().unwrap().mode() & 0o777,
        0o700
    );
}

#[tokio::test]
async fn a_restore_reuses_existing_blocks_and_writes_through_no_link() {
    let mut server = Server::new(false);
    for name in [TABLE, "base/1/11", "base/1/12", "base/2/13"] {
        server.write(name, &blocks(&[1, 2, 3]));
    }
    server.back_up().await;
    fs::create_dir_all(server.path("copy/base/1")).unwrap();
    fs::create_dir(server.path("outside")).unwrap();
    for name in [
        "outside/13",
        "outside/pg_control",
        "copy/extra",
        "copy/clusterd-marker",
    ] {
        fs::write(server.path(name), "x").unwrap();
    }
    fs::write(server.path("copy").join(TABLE), blocks(&[1, 9, 3, 4])).unwrap();
    symlink(server.path("outside/13"), server.path("copy/base/1/11")).unwrap();
    fs::hard_link(server.path("outside/13"), server.path("copy/base/1/12")).unwrap();
    for name in ["copy/base/2", "copy/global"] {
        symlink(server.path("outside"), server.path(name)).unwrap();
    }
    let (outside, donor) = (
        files_in(&server.path("outside")),
        files_in(&server.path("copy/base")),
    );
    let second = Placement {
        donor: Some(server.path("copy")),
        ..server.placement("second")
    };
    assert_eq!(server.restore_exactly(&second).await, 10);
    assert!(files_in(&server.path("copy/base")) == donor);

    let copy = Placement {
        keep: vec!["clusterd-marker".to_owned()],
        ..server.placement("copy")
    };
    assert_eq!(server.restore_exactly(&copy).await, 10);
    assert!(server.path("copy/clusterd-marker").exists());
    assert_eq!(files_in(&server.path("outside")), outside);
}

#[tokio::test]
async fn an_omitted_database_is_neither_fetched_nor_allocated() {
    let mut server = Server::new(false);
    server.write(TABLE, &blocks(&[1; 64]));
    server.write("base/1/PG_VERSION", b"15");
    server.write("base/2/11", &blocks(&[2]));
    server.back_up().await;
    let listed = databases(&server.repository, &server.chain[0])
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        (listed[0].name.as_str(), listed[0].bytes),
        ("one", 64 * BLOCK as u64)
    );
    fs::remove_file(
        server
            .path("repository")
            .join(server.chain[0].pack_object(0, 0)),
    )
    .unwrap();
    let copy = Placement {
        omitted: [1].into(),
        ..server.placement("copy")
    };
    server.write(TABLE, &blocks(&[0; 64]));
    assert_eq!(server.restore_exactly(&copy).await, 2);
    assert_eq!(copy.into.join(TABLE).metadata().unwrap().blocks(), 0);
}

#[tokio::test]
async fn a_chain_with_a_missing_link_does_not_restore() {
    let mut server = Server::new(false);
    for content in [[1, 2, 3], [1, 5, 3], [1, 5, 6]] {
        server.write(TABLE, &blocks(&content));
        server.back_up().await;
    }
    server.chain.remove(1);
    let error = server
        .restore(&server.placement("fresh"))
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("lacks blocks of base/1/10"),
        "{error}"
    );
    assert!(!server.path("fresh").join(CONTROL).exists());
    server.chain[1].start.0 += 1;
    assert!(server.problems().await.contains("WAL range"));
}

/// Never record a fixture again.
#[tokio::test]
async fn stored_repositories_restore_and_can_be_extended() {
    for (version, formats) in [(2, [1, 2, 2]), (3, [3, 3, 3])] {
        let fixture = format!(
            "{}/tests/stored/repository-{version}.tar.gz",
            env!("CARGO_MANIFEST_DIR")
        );
        let mut server = Server::new(false);
        let archive = flate2::read::GzDecoder::new(fs::File::open(fixture).unwrap());
        tar::Archive::new(archive)
            .unpack(server.path("repository"))
            .unwrap();
        identity::require(&server.repository, "0123456789abcdef0123456789abcdef")
            .await
            .unwrap();
        for (id, format) in ["0", "1", "2"].into_iter().zip(formats) {
            let backup = manifest::read(&server.repository, 7, id)
                .await
                .unwrap()
                .unwrap();
            assert_eq!(backup.format, format);
            server.chain.push(backup);
        }
        server.write(TABLE, &blocks(&[1, 5, 0, 6]));
        server.write("base/2/12", b"");
        server.restore_exactly(&server.placement("copy")).await;
        for content in [&[1, 7, 0][..], &[1, 7, 0, 6, 8]] {
            server.write(TABLE, &blocks(content));
            let backup = server.attempt(server.scan()).await.unwrap();
            assert_eq!(backup.packed.as_ref().unwrap().bytes, BLOCK as u64);
            server.chain.push(backup);
            server.restore_exactly(&server.placement("copy")).await;
        }
    }
}

/// The file, its new size in half blocks, and the blocks to overwrite with their new value.
type Edit = (usize, usize, Vec<(usize, u8)>);

fn apply(server: &Server, (file, halves, changes): Edit) {
    let name = [TABLE, "base/1/10.1", "base/1.x", "base/2/10"][file];
    let path = server.path("data").join(name);
    let mut content = fs::read(&path).unwrap_or_default();
    content.extend_from_slice(&blocks(&[0; 80]));
    for (block, value) in changes {
        content[block * BLOCK] = value;
    }
    server.write(name, &content[..halves * BLOCK / 2]);
    if halves % 7 == 1 {
        fs::remove_file(path).unwrap();
    }
}

#[test]
fn random_chains_restore_exactly_and_damage_is_never_silent() {
    let edit = (0..4_usize, 0..160_usize, vec((0..80_usize, 0..3_u8), 0..20));
    let steps = vec((vec(edit, 0..4), 0..8_usize), 1..6);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cases = (any::<bool>(), steps, 0..1000_usize, 0..100_000_usize);
    mutation::check(12, cases, |(is_encrypted, steps, object, position)| {
        runtime.block_on(Box::pin(async {
            let mut server = Server::new(is_encrypted);
            for (edits, pieces) in steps {
                edits.into_iter().for_each(|edit| apply(&server, edit));
                if pieces < 3 {
                    server.interrupt(pieces).await;
                } else {
                    server.back_up().await;
                    server.restore_exactly(&server.placement("delta")).await;
                }
            }
            server.back_up().await;
            let objects: Vec<_> = server
                .chain
                .iter()
                .flat_map(|it| it.stored_objects())
                .collect();
            let (name, size) = &objects[object % objects.len()];
            let path = server.path("repository").join(name);
            let mut content = fs::read(&path).unwrap();
            assert_eq!(Some(content.len() as u64), *size);
            let position = position % content.len();
            content[position] ^= 0xff;
            fs::write(path, content).unwrap();
            assert!(server.problems().await.contains(name.as_str()), "{name}");
            match server.restore(&server.placement("last")).await {
                Ok(_) => assert!(files_in(&server.path("last")) == files_in(&server.path("data"))),
                Err(error) => assert_eq!(error.damaged_object(), Some(name.as_str())),
            }
        }));
    });
}

#[test]
fn an_accepted_index_line_has_a_bounded_size() {
    let hashes = "0123456789abcdef".repeat(4);
    let sample = format!(
        r#"{{"at":{{"pack":0,"offset":1,"bytes":9,"sha256":"a"}},"runs":[{{"path":"a","block":3,"bytes":8200,"hashes":"{hashes}"}}]}}"#
    );
    assert!(Frame::parse(sample.as_bytes()).unwrap().is_some());
    mutation::check(3000, mutation::bytes(vec![sample.into_bytes()]), |text| {
        if let Ok(Some((frame, length))) = Frame::parse(&text) {
            assert!(length <= text.len() && frame.content_bytes() <= 2 * CHUNK);
            assert!(
                frame
                    .runs
                    .iter()
                    .all(|run| run.hash(run.bytes.div_ceil(BLOCK)).is_none())
            );
        }
    });
}

#[tokio::test]
async fn a_pruned_object_is_noticed_without_reading() {
    let mut server = Server::new(true);
    server.write(TABLE, &blocks(&[1]));
    server.back_up().await;
    let (to, backup) = (&server.to, &server.chain[0]);
    capture::probe_objects(to, backup).await.unwrap();
    assert_eq!(server.problems().await, "");
    to.writer.delete(&backup.pack_object(0, 0)).await.unwrap();
    capture::probe_objects(to, backup).await.unwrap_err();
}
