//! The `expect` and `forbid` lines of a case, which state the events that it exists to test.
//!
//! Any change of timing changes all later random draws. Without these lines, a case could then miss
//! its situation, and its regenerated output would still pass.

/// Whether the command is an expectation.
pub fn is_expectation(command: &str) -> bool {
    matches!(command, "expect" | "forbid")
}

/// A pattern for one line of output. `*` stands for any text.
struct Expectation<'a> {
    is_forbidden: bool,
    pattern: &'a str,
}

impl Expectation<'_> {
    fn matches(&self, line: &str) -> bool {
        let mut parts = self.pattern.split('*');
        let rest = parts.try_fold(line, |rest, part| Some(rest.split_once(part)?.1));
        rest.is_some()
    }
}

fn expectations(transcript: &str) -> Vec<Expectation<'_>> {
    let commands = transcript.lines().filter_map(|line| line.split_once(' '));
    commands
        .filter(|(command, _)| is_expectation(command))
        .map(|(command, pattern)| Expectation {
            is_forbidden: command == "forbid",
            pattern: pattern.trim(),
        })
        .collect()
}

/// The lines between each `----` and the next empty line.
fn output(transcript: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut in_output = false;
    for line in transcript.lines() {
        if line == "----" || line.trim().is_empty() {
            in_output = line == "----";
        } else if in_output {
            lines.push(line);
        }
    }
    lines
}

/// Whether the transcript has an `expect` line.
pub fn are_stated(transcript: &str) -> bool {
    let stated = expectations(transcript);
    stated.iter().any(|expectation| !expectation.is_forbidden)
}

/// Whether the output has the expected lines in order. A `forbid` applies between the neighboring
/// `expect` lines, or from the start or to the end of the output.
pub fn are_met(transcript: &str) -> bool {
    hold(&expectations(transcript), &output(transcript))
}

fn hold(stated: &[Expectation<'_>], lines: &[&str]) -> bool {
    let leading = stated.iter().take_while(|next| next.is_forbidden).count();
    let (forbidden, rest) = stated.split_at(leading);
    let first_forbidden = lines
        .iter()
        .position(|line| forbidden.iter().any(|banned| banned.matches(line)));
    let Some((expected, later)) = rest.split_first() else {
        return first_forbidden.is_none();
    };
    (0..first_forbidden.unwrap_or(lines.len()))
        .any(|at| expected.matches(lines[at]) && hold(later, &lines[at + 1..]))
}

#[test]
fn expectations_match_output_lines_in_order() {
    let events = "pause\n----\na: starts\na: opens\n\nresume\n----\na: starts\na: dies twice\n";
    for (stated, is_met) in [
        ("expect opens\nexpect a*twice", true),
        ("expect dies\nexpect opens", false),
        ("expect twice*dies", false),
        ("expect opens\nexpect opens", false),
        ("expect resume", false),
        ("expect starts\nforbid opens\nexpect dies", true),
        ("expect opens\nforbid starts\nexpect dies", false),
        ("forbid opens\nexpect dies", false),
        ("expect opens\nforbid dies", false),
        ("expect dies\nforbid opens", true),
    ] {
        assert_eq!(are_met(&format!("{stated}\n{events}")), is_met, "{stated}");
    }
}
