//! Divides the full test set: into slices for several machines, and into batches that fit the time.

use std::str::FromStr;
use std::time::Duration;

/// The length of a batch in seconds, and so the most that an interruption loses.
const BATCH: f64 = 300.0;
/// Limits nextest's filter, which must fit in one argument.
const MOST_TESTS: usize = 800;

/// One of several parts of the tests. A test's part depends only on its name.
#[derive(Clone, Copy, Debug)]
pub struct Slice {
    number: u32,
    count: u32,
}

impl Slice {
    /// Whether the test with this name belongs to it.
    pub fn contains(self, test: &str) -> bool {
        crc32fast::hash(test.as_bytes()) % self.count + 1 == self.number
    }
}

impl FromStr for Slice {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('/').map(|(a, b)| (a.parse(), b.parse())) {
            Some((Ok(number), Ok(count))) if (1..=count).contains(&number) => {
                Ok(Slice { number, count })
            }
            _ => Err("expected NUMBER/COUNT, such as 2/6, with NUMBER from 1 to COUNT"),
        }
    }
}

/// What a test is expected to take.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    seconds: f64,
    /// How many such tests `.config/nextest.toml` runs at once.
    concurrency: f64,
}

impl Cost {
    /// Uses the recorded duration, or else a typical one on a slow machine.
    pub fn of(test: &str, recorded: Option<f64>) -> Cost {
        let kinds = [
            ("lints", 600.0, 1.0),
            ("scenarios::install::", 200.0, 1.0),
            ("scenarios::journeys::", 200.0, 3.0),
            ("scenarios::restore::differential::", 220.0, 3.0),
            ("scenarios::", 50.0, 3.0),
            ("upgrade::", 90.0, 3.0),
            ("campaigns::", 120.0, 1.0),
            ("postgres::", 30.0, 4.0),
            ("sim::", 3.0, 2.0),
        ];
        let kind = kinds.into_iter().find(|kind| test.starts_with(kind.0));
        let (_, typical, concurrency) = kind.unwrap_or(("", 0.3, 2.0));
        let seconds = recorded.unwrap_or(typical);
        Cost {
            seconds,
            concurrency,
        }
    }

    /// Its share of a long run, in seconds.
    pub fn share(self) -> f64 {
        self.seconds / self.concurrency
    }
}

/// Removes the next batch from `queue`: the first tests that are expected to end within `left`.
pub fn next_batch<T>(queue: &mut Vec<T>, cost: impl Fn(&T) -> Cost, left: Duration) -> Vec<T> {
    let (mut total, mut tail) = (0.0, 0.0_f64);
    let fits = |item: &mut T| {
        let cost = cost(item);
        // At worst, the longest test starts last and runs alone.
        let longest = tail.max(cost.seconds - cost.share());
        let fits = total < BATCH && total + cost.share() + longest < left.as_secs_f64();
        if fits {
            (total, tail) = (total + cost.share(), longest);
        }
        fits
    };
    queue.extract_if(.., fits).take(MOST_TESTS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_test_is_in_one_slice_that_never_changes() {
        let slices = ["1/3", "2/3", "3/3"].map(|text| text.parse::<Slice>().unwrap());
        for name in (0..100).map(|number| format!("test_{number}")) {
            assert_eq!(slices.iter().filter(|it| it.contains(&name)).count(), 1);
        }
        assert!(slices[0xcbf4_3926 % 3].contains("123456789"));
        for text in ["0/3", "4/3", "1/0", "2", "a/b"] {
            assert!(text.parse::<Slice>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_batch_keeps_the_order_and_omits_what_would_exceed_the_time() {
        let mut queue = vec![200, 150, 900, 40, 30];
        let cost = |seconds: &u32| Cost::of("campaigns::", Some((*seconds).into()));
        let mut next = |left| next_batch(&mut queue, cost, Duration::from_secs(left));
        assert_eq!(next(9999), [200, 150]);
        assert_eq!(next(60), [40]);
        assert_eq!(next(20), [0; 0]);
        assert_eq!(next(9999), [900]);
        assert_eq!(queue, [30]);
    }

    #[test]
    fn concurrency_does_not_shorten_a_single_test() {
        let cost = |(): &()| Cost::of("scenarios::a", Some(90.0));
        let count = |left| next_batch(&mut vec![(); 9], cost, Duration::from_secs(left)).len();
        assert_eq!([60, 160].map(count), [0, 3]);
    }
}
