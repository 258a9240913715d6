//! `site status`: shows this site's role, the other site and the lag between them.

use std::fmt::Write as _;

use cluster_proto::v1;

use crate::exit::{CliError, ExitKind};
use crate::output::{Paint, Report, text};
use crate::units::format_timestamp;

/// A label, its text, and whether it needs attention.
type Line = (&'static str, String, bool);

/// Renders the report.
pub(super) fn report(status: &v1::Status, paint: Paint) -> Result<Report, CliError> {
    let Some(site) = &status.site else {
        let text = format!("{} does not support sites; upgrade it", status.answered_by);
        return Err(CliError::new(ExitKind::Refused, text));
    };
    let mut human = String::new();
    let mut rows = vec![vec!["key".to_owned(), "value".to_owned()]];
    for (label, text, is_bad) in lines(status, site) {
        rows.push(vec![label.to_lowercase().replace(' ', "_"), text.clone()]);
        let text = if is_bad { paint.bad(&text) } else { text };
        let _ = writeln!(human, "{label:<13}{text}");
    }
    let mut data = serde_json::json!(site);
    data["cluster"] = status.cluster.clone().into();
    data["source"] = status.standby_cluster.clone().into();
    data["is_stale"] = status.is_stale().into();
    Ok(Report { human, data, rows })
}

fn lines(status: &v1::Status, site: &v1::SiteStatus) -> Vec<Line> {
    let mut lines = vec![
        ("Site", status.cluster.clone(), false),
        ("Role", site.role.clone(), false),
    ];
    lines.extend(site.term.map(|term| ("Term", term.to_string(), false)));
    match (&status.standby_cluster, status.primary()) {
        (Some(source), _) => lines.push(("Source", source.clone(), false)),
        (None, Some(primary)) => lines.push(("Primary", primary.to_owned(), false)),
        (None, None) => lines.push(("Primary", "none".to_owned(), true)),
    }
    match &site.other {
        Some(other) => lines.push(("Other site", other_text(other), !other.is_reachable())),
        None => lines.push(("Other site", "not paired".to_owned(), false)),
    }
    if let Some(lag) = &site.lag {
        lines.push(("Lag", text::site_lag(lag), lag.is_unknown()));
    }
    if let Some(change) = &site.change {
        let parts = [
            Some(&change.kind),
            change.stage.as_ref(),
            change.by.as_ref(),
        ];
        let parts: Vec<&str> = parts.into_iter().flatten().map(String::as_str).collect();
        lines.push(("In progress", parts.join(", "), false));
    }
    let decision = status.verdicts.first();
    if let Some(line) = decision.filter(|line| line.code.starts_with("site-")) {
        lines.push(("Decision", line.text.clone(), false));
    }
    for found in &site.findings {
        let label = if found.is_problem {
            "Problem"
        } else {
            "Warning"
        };
        let text = format!("{}: {}", found.summary, found.cause);
        lines.push((label, text, found.is_problem));
        lines.push(("Next step", found.remedy.clone(), false));
    }
    for copy in &site.diverged_copies {
        let at = format_timestamp(copy.at_unix_ms);
        let text = format!("{} keeps {} from {at}", copy.member, copy.path);
        lines.push(("Diverged", text, true));
    }
    if site.is_unprotected {
        let text = "unprotected: no backup has been verified since the promotion";
        lines.push(("Protection", text.to_owned(), true));
    }
    lines
}

fn other_text(other: &v1::PairedSite) -> String {
    let mut parts = vec![other.cluster.clone(), other.contact.clone()];
    if other.is_reachable() {
        parts.extend(other.role.clone());
        parts.extend(other.term.map(|term| format!("term {term}")));
        parts.extend(other.primary.iter().map(|name| format!("primary {name}")));
        let obstacle = other.obstacle.iter();
        parts.extend(obstacle.map(|cause| format!("cannot take over: {cause}")));
    } else {
        let time = other.reported_unix_ms.map(format_timestamp);
        parts.extend(time.map(|time| format!("last report {time}")));
        parts.extend(other.error.clone());
    }
    parts.join(", ")
}
