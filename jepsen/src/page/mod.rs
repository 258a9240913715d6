//! Renders the report of a run as a self-contained HTML page.

mod timeline;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use cluster_tests::{Cluster, History};
use serde_json::Value;

use crate::checker::{Finding, Verdict};
use crate::nemesis::Injection;
use crate::report::Report;

const STYLE: &str = include_str!("page.css");

/// The data shown on the page.
pub struct Page<'a> {
    /// The verdicts, faults and command line.
    pub report: &'a Report,
    /// The history of the `set` writers.
    pub set: &'a History,
    /// The names and addresses of the members that run PostgreSQL.
    pub members: Vec<(String, String)>,
    /// The versions of the tested software.
    pub versions: &'a Value,
    /// The run's seed.
    pub seed: u64,
}

impl<'a> Page<'a> {
    /// Collects the data for a run on `cluster`.
    pub fn new(
        cluster: &Cluster,
        report: &'a Report,
        set: &'a History,
        versions: &'a Value,
        seed: u64,
    ) -> Self {
        let databases = cluster.members.iter().filter(|member| !member.is_witness);
        let members =
            databases.map(|database| (database.name.clone(), database.host.address.clone()));
        Self {
            report,
            set,
            members: members.collect(),
            versions,
            seed,
        }
    }

    /// Renders the page.
    pub fn html(&self) -> String {
        let (label, class) = match (self.report.is_good(), self.report.must_fail) {
            (true, false) => ("All properties held", "good"),
            (true, true) => ("The expected data loss was detected", "good"),
            (false, _) => ("This run failed", "bad"),
        };
        let facts = self.report.summary();
        format!(
            "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
             <title>Chaos, seed {seed}: {label}</title>\n<style>\n{STYLE}</style></head><body>\n\
             <h1 class=\"{class}\">{label}</h1>\n<p>{facts}</p>\n\
             <h2>Properties</h2>\n{verdicts}\n<h2>Timeline</h2>\n{timeline}\n\
             <h2>Faults and write outages</h2>\n{faults}\n\
             <h2>This run</h2>\n{run}\n</body></html>\n",
            seed = self.seed,
            facts = escaped(&facts.join(" · ")),
            verdicts = self.verdicts(),
            timeline = timeline::svg(self),
            faults = self.faults(),
            run = self.run(),
        )
    }

    fn verdicts(&self) -> String {
        let mut rows = String::new();
        for verdict in self.report.verdicts() {
            let (label, class) = match (verdict.violations.is_empty(), verdict.is_good()) {
                (true, true) => ("holds", "good"),
                (true, false) => ("inconclusive", "bad"),
                (false, _) => ("violated", "bad"),
            };
            let _ = writeln!(
                rows,
                "<tr><th>{}</th><td class=\"{class}\">{label}</td><td>{}{}</td></tr>",
                escaped(&verdict.property),
                escaped(&verdict.summary),
                evidence(verdict)
            );
        }
        for (kind, text) in self.report.remarks() {
            let class = if kind == "note" { "" } else { "bad" };
            let text = escaped(&text);
            let _ = writeln!(
                rows,
                "<tr><th>run</th><td class=\"{class}\">{kind}</td><td>{text}</td></tr>"
            );
        }
        format!("<table>{rows}</table>")
    }

    /// A table with the count, targets and sorted outage durations of each kind of fault.
    fn faults(&self) -> String {
        let mut kinds: BTreeMap<String, Vec<(&Injection, Duration)>> = BTreeMap::new();
        for (injection, outage) in self.report.outages() {
            let kind = kinds.entry(format!("{:?}", injection.fault)).or_default();
            kind.push((injection, outage));
        }
        let mut rows =
            "<tr><th>fault</th><th>times</th><th>missed</th><th>on a primary</th><th>on the \
         leader</th><th>held</th><th>overlapping</th><th>longest write outage per fault \
         (s)</th></tr>\n"
                .to_owned();
        for fault in self.report.never_injected() {
            let _ = writeln!(
                rows,
                "<tr><th>{fault}</th><td class=\"bad\">never</td><td colspan=\"6\"></td></tr>"
            );
        }
        for (kind, mut injections) in kinds {
            injections.sort_by_key(|(_, outage)| *outage);
            let count = |predicate: fn(&Injection) -> bool| {
                injections.iter().filter(|entry| predicate(entry.0)).count()
            };
            let outages = injections
                .iter()
                .map(|(_, entry)| format!("{:.2}", entry.as_secs_f64()));
            let _ = writeln!(
                rows,
                "<tr><th>{kind}</th><td>{}</td><td>{}</td><td>{}</td><td>{}</td><td>{}</td><td>{}</td>\
                 <td>{}</td></tr>",
                count(Injection::took_effect),
                count(|entry| !entry.took_effect()),
                count(|entry| entry.was_primary),
                count(|entry| entry.was_leader),
                count(|entry| entry.was_held),
                count(|entry| entry.was_second),
                outages.collect::<Vec<_>>().join(" ")
            );
        }
        format!("<div class=\"wide\"><table>{rows}</table></div>")
    }

    fn run(&self) -> String {
        let mut rows = format!("<tr><th>seed</th><td>{}</td></tr>", self.seed);
        for (name, version) in self.versions.as_object().into_iter().flatten() {
            let version = version.as_str().unwrap_or_default();
            let (name, version) = (escaped(name), escaped(version));
            let _ = write!(rows, "<tr><th>{name}</th><td>{version}</td></tr>");
        }
        let repeat = escaped(self.report.repeat());
        format!("<table>{rows}<tr><th>repeat</th><td><code>{repeat}</code></td></tr></table>")
    }
}

fn evidence(verdict: &Verdict) -> String {
    let listed = |title: &str, findings: &[Finding]| {
        let items = findings.iter().map(|finding| {
            format!(
                "<details><summary>{title}{}</summary><pre>{}</pre></details>",
                escaped(&finding.anomaly),
                escaped(&finding.evidence.join("\n"))
            )
        });
        items.collect::<String>()
    };
    let unknown = verdict.unknown.iter();
    let unknown = unknown.map(|reason| format!("<p>inconclusive: {}</p>", escaped(reason)));
    listed("", &verdict.violations)
        + &unknown.collect::<String>()
        + &listed("allowed: ", &verdict.allowed)
}

/// Escapes text for HTML.
fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    text.replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use cluster_tests::clients::writer::Row;

    use super::*;
    use crate::coverage::Minimums;
    use crate::nemesis::Fault;

    #[test]
    fn page_shows_violations_epochs_and_faults() {
        let seconds = Duration::from_secs;
        let row = |timeline, at, server: &str| Row {
            writer: 1,
            number: 1,
            server: server.to_owned(),
            timeline,
            invoked: seconds(at),
            acknowledged: seconds(at),
        };
        let set = History {
            rows: vec![row(2, 1, "10.0.0.1"), row(3, 9, "10.0.0.2")],
            ..History::default()
        };
        let injection = Injection {
            detail: None,
            at: seconds(2),
            fault: Fault::KillHost,
            member: "m1".to_owned(),
            was_primary: true,
            was_leader: true,
            was_held: true,
            was_second: false,
            missed: None,
            lasted: seconds(3),
        };
        let minimums = Minimums::for_rounds(0);
        let mut report = Report::new(
            "again".to_owned(),
            vec![injection],
            &set,
            seconds(1),
            minimums,
        );
        let mut verdict = Verdict::new("bank", "1 read".to_owned());
        let finding = Finding::new("wrong-total", ["{1 <5>}".to_owned()]);
        verdict.violations.push(finding);
        report.add(verdict);
        let member = |n: u8| (format!("m{n}"), format!("10.0.0.{n}"));
        let versions = serde_json::json!({ "postgresql": "15" });
        let page = Page {
            report: &report,
            set: &set,
            members: vec![member(1), member(2)],
            versions: &versions,
            seed: 7,
        };
        let html = page.html();
        for text in [
            "This run failed",
            "wrong-total",
            "{1 &lt;5&gt;}",
            "KillHost",
            "8.00",
        ] {
            assert!(html.contains(text), "{text}: {html}");
        }
        assert_eq!(html.matches("class=\"epoch").count(), 2, "{html}");
        assert_eq!(html.matches("class=\"outage\"").count(), 1, "{html}");
        for tag in ["table", "details", "svg", "g", "tr", "pre"] {
            let open = html.matches(&format!("<{tag}>")).count()
                + html.matches(&format!("<{tag} ")).count();
            assert_eq!(open, html.matches(&format!("</{tag}>")).count(), "{tag}");
        }
        assert!(
            !html.contains("http://") && !html.contains("https://"),
            "the page must be self-contained"
        );
    }
}
