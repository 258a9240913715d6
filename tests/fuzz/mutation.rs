//! Seeded property tests that damage valid samples. Each crate with a parser includes this file.

// Not every crate uses every function.
#![allow(dead_code)]

use proptest::collection::vec;
use proptest::prelude::{Strategy, any};
use proptest::prop_oneof;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngSeed, TestRunner, contextualize_config};

const SEED: u64 = 1;

/// Delimiters, multi-byte characters, and numbers at the limits of their types.
const TOKENS: &[&[u8]] = &[
    b"\n",
    b" ",
    b"\"",
    b"'",
    b"\\",
    b"#",
    b",",
    b"/",
    b"+",
    b"-",
    b"\0",
    "é".as_bytes(),
    "\u{2003}".as_bytes(),
    "🐘".as_bytes(),
    b"0",
    b"4294967295",
    b"9223372036854775807",
    b"18446744073709551615",
    &[0; 8],
    &[0xFF; 8],
];

/// Runs `test`, which fails by panicking, on `cases` values. `PROPTEST_RNG_SEED` and
/// `PROPTEST_CASES` override the seed and that number.
pub fn check<S: Strategy>(cases: u32, values: S, test: impl Fn(S::Value)) {
    let config = contextualize_config(Config {
        cases,
        rng_seed: RngSeed::Fixed(SEED),
        failure_persistence: None,
        ..Config::default()
    });
    let seed = config.rng_seed;
    let result = TestRunner::new(config).run(&values, |value| {
        test(value);
        Ok(())
    });
    if let Err(error) = result {
        panic!("seed {seed:?}: {error}");
    }
}

/// Mostly a sample after one to three edits, and sometimes random bytes.
pub fn bytes(samples: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let edits = vec((0..7_u8, any::<Index>(), any::<u8>()), 1..4);
    let edited = (select(samples), edits).prop_map(|(mut sample, edits)| {
        for (kind, at, value) in edits {
            let at = at.index(sample.len() + 1);
            edit(&mut sample, kind, at, value);
        }
        sample
    });
    prop_oneof![9 => edited, 1 => vec(any::<u8>(), 0..300)]
}

/// Like [`bytes`], as UTF-8.
pub fn text(samples: &[&str]) -> impl Strategy<Value = String> + use<> {
    let samples = samples.iter().map(|sample| sample.as_bytes().to_vec());
    bytes(samples.collect()).prop_map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// Overwrites the bytes from `at` with the token that `value` selects, keeping the length.
pub fn overwrite(sample: &mut [u8], at: usize, value: u8) {
    for (old, new) in sample[at..].iter_mut().zip(token(value)) {
        *old = *new;
    }
}

fn token(value: u8) -> &'static [u8] {
    TOKENS[usize::from(value) % TOKENS.len()]
}

fn edit(sample: &mut Vec<u8>, kind: u8, at: usize, value: u8) {
    if kind == 0 {
        overwrite(sample, at, value);
        return;
    }
    let mut tail = sample.split_off(at);
    match kind {
        1 => {
            if let Some(byte) = tail.first_mut() {
                *byte ^= 1 << (value % 8);
            }
        }
        2 => tail.clear(),
        3 => tail = tail.split_off(usize::from(value % 8).min(tail.len())),
        4 => sample.extend_from_slice(&tail[..usize::from(value % 32).min(tail.len())]),
        5 => sample.extend_from_slice(token(value)),
        // Replaces the next number.
        _ => {
            let start = tail.iter().position(u8::is_ascii_digit).unwrap_or(0);
            let digits = tail[start..]
                .iter()
                .take_while(|byte| byte.is_ascii_digit());
            let end = start + digits.count();
            sample.extend_from_slice(&tail[..start]);
            sample.extend_from_slice(token(14 + value % 4));
            tail = tail.split_off(end);
        }
    }
    sample.append(&mut tail);
}
