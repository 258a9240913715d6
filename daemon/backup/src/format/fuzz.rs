//! Property tests for backup manifests and `pg_control`.

use cluster_host::formats::Control;

use super::manifest;
use crate::mutation::{bytes, check};

const FULL: &str = r#"{"format":1,"id":"b1","database":7,"major":15,"member":"m1","epoch":1,
"timeline":2,"start":100,"end":200,"began_unix_ms":1,"ended_unix_ms":2,"files":[
{"name":"base.tar","bytes":9,"sha256":"a","pieces":[{"bytes":4,"sha256":"b"},{"bytes":5,"sha256":"c"}]},
{"name":"16384.tar","bytes":3,"sha256":"d"},{"name":"pg_wal.tar","bytes":6,"sha256":"e"}]}"#;

fn packed() -> String {
    let layers = r#""format":3,"findings":["f"],"packed":{"layers":[{"packs":[5,6],"index":[{"stored":7,"sha256":"f"}]}],
"bytes":20,"sizes":{"base.tar":8},"stored":{"pg_wal.tar":[3]}}"#;
    FULL.replace(r#""format":1"#, layers)
}

fn block_level() -> String {
    let extent = r#""extent":{"blocks":{"since":["b0"],"sizes":{"base.tar":8,"1.tar":2}}},"files""#;
    FULL.replace(r#""files""#, extent)
}

#[test]
fn an_accepted_manifest_round_trips_and_can_be_used() {
    let samples = vec![
        FULL.as_bytes().to_vec(),
        block_level().into_bytes(),
        packed().into_bytes(),
    ];
    for sample in &samples {
        manifest::parse("m", sample).expect("a valid sample");
    }
    check(3000, bytes(samples), |text| {
        let Ok(found) = manifest::parse("m", &text) else {
            return;
        };
        let exact: u128 = found.files.iter().map(|file| u128::from(file.bytes)).sum();
        let packs = found.packed.as_ref().map_or(0, |packed| packed.bytes);
        assert_eq!(u128::from(found.entry().bytes), exact + u128::from(packs));
        assert!(found.stored_objects().len() >= found.files.len());
        assert!(found.restored_bytes() < u64::MAX);
        assert!(found.tablespaces().all(|oid| !oid.is_empty()));
        for file in &found.files {
            assert_eq!(found.objects(file).len(), file.pieces.len().max(1));
        }
        let again = serde_json::to_vec(&found).expect("serializable");
        assert_eq!(manifest::parse("m", &again).expect("valid"), found);
    });
}

#[test]
fn a_manifest_with_an_impossible_size_is_refused() {
    let huge = FULL.replace(r#""bytes":9"#, &format!(r#""bytes":{}"#, u64::MAX));
    assert!(manifest::parse("m", huge.as_bytes()).is_err());
}

#[test]
fn a_control_file_is_read_only_with_its_layout_intact() {
    let float_format = 1_234_567_f64.to_ne_bytes();
    let mut sample = vec![0; 296];
    sample[8..12].copy_from_slice(&1300_u32.to_ne_bytes());
    sample[208..216].copy_from_slice(&float_format);
    sample[228..232].copy_from_slice(&(16_u32 << 20).to_ne_bytes());
    let read = Control::parse(&sample).expect("a valid sample");
    assert_eq!(read.segment_bytes, 16 << 20);
    check(2000, bytes(vec![sample]), |file| {
        let has_version = |version: u32| file[8..12] == version.to_ne_bytes();
        let is_intact = file.len() >= 232
            && file[208..216] == float_format
            && [1300, 1700, 1800].into_iter().any(has_version);
        assert_eq!(Control::parse(&file).is_ok(), is_intact);
    });
}

#[test]
fn a_control_file_is_read_by_its_own_version() {
    // The start of the file after `initdb --wal-segsize=2` of PostgreSQL 19.
    let sample = "1f135491a846366b710700008d95130c0100000000000000aa46366b0000000008ff940000000000\
        08ff9400000000000100000001000000010000000100000000000000000000009602000000000000\
        aa3500000100000001000000000000008e020000010000000100000001000000aa46366b00000000\
        00000000000000000000000000000000e80300000000000000000000000000000000000000000000\
        0000000000000000000000000000000000000000010000000000000064000000080000000a000000\
        000000008000000000000000080000000000000087d6324100200000000002002000000000200000\
        0000200040000000";
    let mut file = hex::decode(sample).expect("hexadecimal");
    let control = Control::parse(&file).expect("a known version");
    assert_eq!(
        (control.limits, control.segment_bytes),
        ([100, 8, 10, 0, 128], 2 << 20)
    );
    file[8..12].copy_from_slice(&2000_u32.to_ne_bytes());
    let error = Control::parse(&file).expect_err("an unknown version");
    assert!(error.to_string().contains("version 2000"), "{error}");
}
