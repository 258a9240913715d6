//! Runs the lines of the script on installed hosts, each of which boots when a line first names it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use cluster_tests::cluster::member::HTTP_PORT;
use cluster_tests::debian::admin::{AS_POSTGRES, ctl};
use cluster_tests::debian::{Machine, Machines};
use cluster_tests::status::Status;
use cluster_tests::{WAIT_TIMEOUT, orphans, wait_until};
use serde_json::Value;

use super::script::{Action, Line, first_word};

const MEMBERS: [&str; 3] = ["db1", "db2", "db3"];
const OTHER_HOSTS: [&str; 3] = ["app", "copy", "west"];
/// Ends a line that hangs.
const LINE_TIMEOUT: &str = "240s";

/// The hosts and the placeholders of one pass through the script.
pub struct Hosts<'a> {
    machines: &'a Machines,
    /// Distinguishes the hosts and the directory from those of other passes.
    number: usize,
    booted: BTreeMap<String, Machine>,
    values: BTreeMap<String, String>,
}

struct Outcome {
    /// The exit code or the HTTP status.
    status: u16,
    time: Duration,
    stdout: String,
    stderr: String,
}

impl<'a> Hosts<'a> {
    pub fn new(machines: &'a Machines, number: usize) -> Result<Self> {
        let mut hosts = Self {
            machines,
            number,
            booted: BTreeMap::new(),
            values: BTreeMap::new(),
        };
        fs::create_dir(hosts.folder())?;
        fs::set_permissions(hosts.folder(), fs::Permissions::from_mode(0o777))?;
        hosts.set("dir", &format!("/srv/shared/{number}"));
        Ok(hosts)
    }

    /// The working directory of every line, as seen from outside.
    pub fn folder(&self) -> PathBuf {
        self.machines.shared().join(self.number.to_string())
    }

    pub fn set(&mut self, placeholder: &str, value: &str) {
        self.values.insert(placeholder.to_owned(), value.to_owned());
    }

    pub fn remove(self) -> Result<()> {
        self.booted.values().try_for_each(Machine::destroy)?;
        fs::remove_dir_all(self.folder()).context("remove the shared files")
    }

    /// Returns the time that the line's command took, if it ended as expected.
    pub fn run(&mut self, line: &Line) -> Result<Duration> {
        let host = self.expand(line.host)?;
        let (prefix, name) = match host.strip_prefix("postgres@") {
            Some(name) => (AS_POSTGRES, name),
            None => ("", host.as_str()),
        };
        let (host, command) = (self.host(name)?, self.expand(line.command)?);
        let script = match line.is_http() {
            true => request(host.address(), &command),
            false => timed(&command),
        };
        let script = format!("cd {}; {script}", self.value("dir")?);
        let attempt = |expected| {
            let outcome = execute(&host, prefix, &script)?;
            let Outcome { status, stderr, .. } = &outcome;
            let output = outcome.stdout.lines().take(20).collect::<Vec<_>>();
            ensure!(
                *status == expected,
                "`{}` ended with {status} on {name}: {}{}",
                line.command,
                stderr.trim_end(),
                output.join("\n")
            );
            Ok(outcome)
        };
        let outcome = match line.action {
            Action::Time(expected) => attempt(expected)?,
            Action::Run => attempt(0)?,
            Action::Retry => retry("success", || attempt(0))?,
            Action::Settle => return settle(&host).map(|()| Duration::ZERO),
            Action::Destroy => {
                self.booted.remove(name);
                return host.destroy().map(|()| Duration::ZERO);
            }
        };
        if let Some((placeholder, pointer)) = line.capture {
            self.set(placeholder, &extract(&outcome.stdout, pointer)?);
        }
        Ok(outcome.time)
    }

    fn host(&mut self, name: &str) -> Result<Machine> {
        if let Some(host) = self.booted.get(name) {
            return Ok(host.clone());
        }
        let is_known = MEMBERS.contains(&name) || OTHER_HOSTS.contains(&name);
        ensure!(is_known, "{name} is not a host and has no value");
        let host = self.machines.add(&format!("{name}-{}", self.number))?;
        self.booted.insert(name.to_owned(), host.clone());
        Ok(host)
    }

    /// Replaces each `{name}`. Other braces belong to JSON or to the shell.
    fn expand(&mut self, text: &str) -> Result<String> {
        let is_name = |it: &str| it.chars().all(|c| c.is_alphanumeric() || c == '_');
        let mut parts = text.split('{');
        let mut expanded = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            expanded += &match part.split_once('}') {
                Some((name, rest)) if !name.is_empty() && is_name(name) => self.value(name)? + rest,
                _ => format!("{{{part}"),
            };
        }
        Ok(expanded)
    }

    fn value(&mut self, name: &str) -> Result<String> {
        let offset = match (name, self.values.get(name)) {
            (_, Some(value)) => return Ok(value.clone()),
            ("primary", None) => 0,
            ("standby", None) => 1,
            (_, None) => return Ok(self.host(name)?.address().to_owned()),
        };
        let primary = Status::read(&self.host(MEMBERS[0])?)?.primary(&MEMBERS)?;
        Ok(MEMBERS[(primary + offset) % MEMBERS.len()].to_owned())
    }
}

/// A script for [`execute`]. The host reads the clock, so that entering it is not timed.
fn timed(command: &str) -> String {
    format!(
        "clusterctl() {{ command clusterctl --yes \"$@\"; }}\n\
         began=$EPOCHREALTIME\n{command}\nprintf '\\n%s %s %s' $? $began $EPOCHREALTIME"
    )
}

/// A script for [`execute`] that sends `METHOD PATH [BODY]`. The TLS handshake is not timed.
fn request(address: &str, command: &str) -> String {
    let (method, rest) = first_word(command);
    let (path, body) = first_word(rest);
    let body = match body.split_once('>') {
        Some((_, file)) => format!("--output {file}"),
        None if body.is_empty() => String::new(),
        None => format!("--data '{body}'"),
    };
    format!(
        "curl --silent --show-error --location-trusted --cacert /etc/clusterd/ca.crt \
         --oauth2-bearer $(</etc/clusterd/admin-token) --request {method} {body} \
         --write-out '\\n%{{http_code}} %{{time_pretransfer}} %{{time_total}}' \
         'https://{address}:{HTTP_PORT}{path}'"
    )
}

/// Runs a script whose last line of output is a status, and the seconds at its start and end.
fn execute(host: &Machine, prefix: &str, script: &str) -> Result<Outcome> {
    let enter = host.enter()?;
    let mut command = Command::new(&enter[0]);
    command.args(&enter[1..]).args(prefix.split_whitespace());
    command.args([
        "timeout",
        LINE_TIMEOUT,
        "bash",
        "-o",
        "pipefail",
        "-c",
        script,
    ]);
    let output = orphans::output(command.stdin(std::process::Stdio::null()))?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(output.status.success(), "{}: {stderr}", output.status);
    let (stdout, last) = stdout.rsplit_once('\n').context("no status")?;
    let [status, began, ended] = last.split(' ').collect::<Vec<_>>()[..] else {
        bail!("expected a status and two times: {last}");
    };
    Ok(Outcome {
        status: status.parse()?,
        time: Duration::try_from_secs_f64(ended.parse::<f64>()? - began.parse::<f64>()?)?,
        stdout: stdout.to_owned(),
        stderr: stderr.into_owned(),
    })
}

fn retry<T>(what: &str, attempt: impl Fn() -> Result<T>) -> Result<T> {
    let check = || attempt().map_err(|error| format!("{error:#}"));
    wait_until(what, WAIT_TIMEOUT, check)
}

/// Waits until the next call meets no work that earlier calls have left.
fn settle(host: &Machine) -> Result<()> {
    retry("no open operation", || {
        let status: Value = serde_json::from_str(&ctl(host, "status -o json")?)?;
        let operations = status["operations"].as_array().context("no operations")?;
        ensure!(operations.is_empty(), "{operations:?}");
        Ok(())
    })?;
    ctl(host, "wait --healthy").map(drop)
}

fn extract(output: &str, pointer: &str) -> Result<String> {
    if pointer.is_empty() {
        return Ok(output.trim().to_owned());
    }
    let document: Value = serde_json::from_str(output)?;
    match document.pointer(pointer) {
        Some(Value::String(text)) => Ok(text.clone()),
        Some(Value::Number(number)) => Ok(number.to_string()),
        _ => bail!("no {pointer} in {document}"),
    }
}
