//! Property tests for backup manifests and `pg_control`.

use super::limits::RecordedSettings;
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
    sample[208..216].copy_from_slice(&float_format);
    sample[228..232].copy_from_slice(&(16_u32 << 20).to_ne_bytes());
    let read = RecordedSettings::parse(&sample).expect("a valid sample");
    assert_eq!(read.segment_bytes, 16 << 20);
    check(2000, bytes(vec![sample]), |file| {
        let is_intact = file.len() >= 232 && file[208..216] == float_format;
        assert_eq!(RecordedSettings::parse(&file).is_some(), is_intact);
    });
}
