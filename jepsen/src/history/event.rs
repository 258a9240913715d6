//! One line of a history.

use anyhow::{Context, Result, bail};

use super::Edn;

/// The type of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// The operation is about to be sent.
    Invoke,
    /// The operation took effect.
    Ok,
    /// The operation did not take effect and never will.
    Fail,
    /// The outcome is unknown; the operation may still take effect.
    Info,
}

impl Kind {
    /// The keyword used in history files.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Invoke => "invoke",
            Kind::Ok => "ok",
            Kind::Fail => "fail",
            Kind::Info => "info",
        }
    }

    fn parse(name: &str) -> Result<Self> {
        let all = [Kind::Invoke, Kind::Ok, Kind::Fail, Kind::Info];
        let found = all.into_iter().find(|kind| kind.as_str() == name);
        found.with_context(|| format!("unknown event type {name}"))
    }
}

/// The actor of an event. A process runs one operation at a time, and its number is retired after
/// an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Process {
    /// A client.
    Client(i64),
    /// The fault injector.
    Nemesis,
}

/// The invocation or completion of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Nanoseconds on the harness clock.
    pub time: u64,
    /// Invocation, or the outcome.
    pub kind: Kind,
    /// The process that ran the operation.
    pub process: Process,
    /// The operation's name (Jepsen's `:f`).
    pub f: String,
    /// The arguments and, on completion, the values read.
    pub value: Edn,
    /// Additional fields, such as `node`, `error` and `sqlstate`.
    pub extra: Vec<(String, Edn)>,
}

impl Event {
    /// Formats the event as entry `index` of a history file.
    pub fn line(&self, index: usize) -> String {
        let process = match self.process {
            Process::Client(number) => Edn::Integer(number),
            Process::Nemesis => Edn::keyword("nemesis"),
        };
        let integer = |number: u64| Edn::Integer(i64::try_from(number).unwrap_or(i64::MAX));
        let fixed = [
            ("index", integer(index as u64)),
            ("time", integer(self.time)),
            ("type", Edn::keyword(self.kind.as_str())),
            ("process", process),
            ("f", Edn::keyword(&self.f)),
            ("value", self.value.clone()),
        ];
        let extra = self.extra.iter();
        let extra = extra.map(|(key, value)| (key.as_str(), value.clone()));
        Edn::map(fixed.into_iter().chain(extra)).to_string()
    }

    /// Parses one line.
    ///
    /// # Errors
    /// The line is not a valid event.
    pub fn parse(line: &str) -> Result<Self> {
        let Edn::Map(entries) = Edn::parse(line)? else {
            bail!("event is not an EDN map: {line}")
        };
        let (mut time, mut kind, mut process, mut f) = (None, None, None, None);
        let (mut value, mut extra) = (Edn::Nil, Vec::new());
        for (key, found) in entries {
            match key.as_str().context("event key is not a keyword")? {
                "index" => {}
                "time" => time = found.integer().and_then(|nanos| u64::try_from(nanos).ok()),
                "type" => kind = found.as_str().map(Kind::parse).transpose()?,
                "process" => {
                    process = Some(found.integer().map_or(Process::Nemesis, Process::Client));
                }
                "f" => f = found.as_str().map(str::to_owned),
                "value" => value = found,
                other => extra.push((other.to_owned(), found)),
            }
        }
        let missing = || format!("event lacks a required field: {line}");
        Ok(Self {
            time: time.with_context(missing)?,
            kind: kind.with_context(missing)?,
            process: process.with_context(missing)?,
            f: f.with_context(missing)?,
            value,
            extra,
        })
    }

    /// Parses a history with one event per line.
    ///
    /// # Errors
    /// A line is not a valid event.
    pub fn parse_all(text: &str) -> Result<Vec<Self>> {
        let lines = text.lines().filter(|line| !line.trim().is_empty());
        lines.map(Self::parse).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_line_round_trips() {
        let line = "{:index 3 :time 14903344 :type :info :process 4 :f :txn \
                    :value [[:append 12 8]] :error :connection-lost}";
        let event = Event::parse(line).unwrap();
        assert_eq!(event.line(3), line);
        assert_eq!(
            (event.kind, event.process),
            (Kind::Info, Process::Client(4))
        );
        let nemesis =
            "{:index 0 :time 1 :type :info :process :nemesis :f :kill-host :value \"m1\"}";
        assert_eq!(Event::parse(nemesis).unwrap().line(0), nemesis);
        assert!(Event::parse("{:index 0 :time 1 :type :info}").is_err());
    }
}
