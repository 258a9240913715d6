//! Reads `calls.txt`, whose header describes the format.

use anyhow::{Context as _, Result, bail, ensure};

const METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];

pub struct Script<'a> {
    sections: Vec<Section<'a>>,
}

/// Lines that depend on each other.
pub struct Section<'a> {
    pub name: &'a str,
    pub repeats: u32,
    /// The later sections depend on it.
    is_lasting: bool,
    pub lines: Vec<Line<'a>>,
}

pub struct Line<'a> {
    pub number: usize,
    pub host: &'a str,
    pub action: Action,
    pub command: &'a str,
    /// The placeholder that receives the output, and a JSON pointer into that output or nothing.
    pub capture: Option<(&'a str, &'a str)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Times a command that must end with this exit code or HTTP status.
    Time(u16),
    Run,
    Retry,
    Settle,
    Destroy,
}

impl<'a> Script<'a> {
    pub fn parse(text: &'a str) -> Result<Self> {
        let mut sections: Vec<Section> = Vec::new();
        for (line, number) in text.lines().zip(1..) {
            let place = || format!("line {number} of calls.txt");
            if line.is_empty() || line.starts_with('#') || untimed(line).is_some() {
                continue;
            }
            if let Some(header) = line.strip_prefix('[') {
                sections.push(Section::parse(header).with_context(place)?);
                continue;
            }
            let section = sections.last_mut().with_context(place)?;
            let line = Line::parse(number, line).with_context(place)?;
            section.lines.push(line);
        }
        Ok(Self { sections })
    }

    /// The sections with a wanted call, and those that they depend on.
    pub fn select(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<&Section<'a>> {
        let has_call = |it: &Section| it.lines.iter().filter_map(Line::call).any(&is_wanted);
        let end = self.sections.iter().rposition(has_call);
        let sections = self.sections.iter().take(end.map_or(0, |last| last + 1));
        sections
            .filter(|it| it.is_lasting || has_call(it))
            .collect()
    }
}

/// The call that a line excludes, if it gives a reason.
fn untimed(line: &str) -> Option<&str> {
    let (call, reason) = line.strip_prefix("untimed ")?.split_once(": ")?;
    (!reason.trim().is_empty()).then_some(call)
}

impl<'a> Section<'a> {
    fn parse(header: &'a str) -> Result<Self> {
        let (name, option) = header.split_once(']').context("expected ]")?;
        let (repeats, is_lasting) = match option.trim() {
            "" => (1, false),
            "lasting" => (1, true),
            other => match other.strip_suffix(" times") {
                Some(count) => (count.parse()?, false),
                None => bail!("expected `lasting` or `N times`"),
            },
        };
        Ok(Self {
            name,
            repeats,
            is_lasting,
            lines: Vec::new(),
        })
    }
}

impl<'a> Line<'a> {
    fn parse(number: usize, text: &'a str) -> Result<Self> {
        let (host, rest) = first_word(text);
        let (action, rest) = first_word(rest);
        let action = match action {
            "run" => Action::Run,
            "retry" => Action::Retry,
            "settle" => Action::Settle,
            "destroy" => Action::Destroy,
            status => Action::Time(status.parse().context("unknown action")?),
        };
        let (command, capture) = match rest.split_once(" => ") {
            Some((command, capture)) => (command, Some(first_word(capture))),
            None => (rest, None),
        };
        let takes_none = matches!(action, Action::Settle | Action::Destroy);
        ensure!(command.is_empty() == takes_none, "wrong number of words");
        Ok(Self {
            number,
            host,
            action,
            command,
            capture,
        })
    }

    /// The name of a timed line in the table: its command, without a redirection.
    pub fn call(&self) -> Option<&'a str> {
        let call = self.command.split(" >").next();
        call.filter(|_| matches!(self.action, Action::Time(_)))
    }

    pub fn is_http(&self) -> bool {
        METHODS.contains(&first_word(self.command).0)
    }
}

pub fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
    (word, rest.trim_start())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const CALLS: &str = include_str!("calls.txt");
    const CLUSTERCTL: &str = include_str!("../../../docs/reference/clusterctl.md");
    const BACKUP: &str = include_str!("../../../docs/reference/clusterd-backup.md");
    const OPENAPI: &str = include_str!("../../../docs/reference/openapi.yaml");

    /// The commands in the generated parts of a reference page.
    fn commands(program: &str, page: &str) -> Vec<String> {
        let parts = page.split("<!-- generated").skip(1);
        let parts = parts.filter_map(|part| part.split("<!-- end generated").next());
        let headings = parts.flat_map(str::lines);
        let names = headings.filter_map(|line| line.strip_prefix("### "));
        names.map(|name| format!("{program} {name}")).collect()
    }

    fn routes() -> Vec<String> {
        let lines = OPENAPI.lines().skip_while(|line| *line != "paths:");
        let (mut path, mut routes) = ("", Vec::new());
        for line in lines.take_while(|line| *line != "components:") {
            let text = line.trim_start();
            match (line.len() - text.len(), text.split(':').next().unwrap()) {
                (2, key) => path = key,
                // A health check.
                (4, "$ref") => routes.push(format!("GET {path}")),
                (4, "summary") => {}
                (4, method) => routes.push(format!("{} {path}", method.to_uppercase())),
                _ => {}
            }
        }
        routes
    }

    /// The most specific of `known` that `call` begins with. A route's parameter matches any segment.
    fn known_as<'a>(call: &str, known: &'a [String]) -> Option<&'a String> {
        let matches = |name: &&String| {
            let mut words = call.split([' ', '/', '?']);
            name.split([' ', '/']).all(|part| {
                let is_parameter = part.starts_with('{') && part.ends_with('}');
                words.next().is_some_and(|it| it == part || is_parameter)
            })
        };
        known.iter().filter(matches).max_by_key(|name| name.len())
    }

    #[test]
    fn every_command_and_route_is_either_timed_or_has_a_reason() {
        let lists = [
            commands("clusterctl", CLUSTERCTL),
            commands("clusterd-backup", BACKUP),
            routes(),
        ];
        assert!(lists.iter().all(|list| !list.is_empty()));
        let known = lists.concat();
        let script = Script::parse(CALLS).unwrap();
        let lines = script.sections.iter().flat_map(|section| &section.lines);
        let calls = lines.filter_map(Line::call);
        let mut listed: BTreeSet<&str> = calls
            .map(|call| known_as(call, &known).expect(call).as_str())
            .collect();
        for call in CALLS.lines().filter_map(untimed) {
            assert!(known.iter().any(|it| it == call), "{call} does not exist");
            assert!(listed.insert(call), "{call} is timed");
        }
        let missing = known.iter().filter(|it| !listed.contains(it.as_str()));
        let missing: Vec<_> = missing.collect();
        assert!(missing.is_empty(), "add to calls.txt: {missing:?}");
    }

    #[test]
    fn a_filter_keeps_the_lasting_sections_before_its_calls() {
        let text =
            "[a] lasting\nh run one\n[b]\nh 0 two\n[c] 3 times\nh 0 three >file\n[d] lasting";
        let script = Script::parse(text).unwrap();
        let names = |wanted: &str| {
            let sections = script.select(|call| call == wanted);
            sections.iter().map(|it| it.name).collect::<String>()
        };
        assert_eq!(["three", "two", "one"].map(names), ["ac", "ab", ""]);
    }
}
