//! `explain`: shows what the cluster would do if the primary failed now, or why a member is in its
//! current state. The responding member runs the real decision code.

use cluster_proto::v1;

use crate::client::Admin;
use crate::context::Context;
use crate::exit::CliError;
use crate::output::{Paint, Report};

/// Explains `member`, or the loss of the primary if `member` is empty.
///
/// # Errors
/// No member responds, or `member` does not exist.
pub async fn report(context: &Context, member: &str) -> Result<Report, CliError> {
    let message = v1::ExplainRequest {
        member: member.to_owned(),
    };
    let response = context.client.read(message, Admin::explain).await?;
    let heading = match member {
        "" => "If the primary died now:".to_owned(),
        member => format!("{member}:"),
    };
    Ok(render(&heading, &response, context.paint))
}

/// Renders an explanation under `heading`.
pub fn render(heading: &str, explanation: &v1::Explanation, paint: Paint) -> Report {
    let mut human = format!("{}\n", paint.heading(heading));
    let mut rows = vec![vec!["code".to_owned(), "text".to_owned()]];
    for line in &explanation.lines {
        human.push_str(&format!("  {} ({})\n", line.text, line.code));
        rows.push(vec![line.code.clone(), line.text.clone()]);
    }
    if explanation.lines.is_empty() {
        human.push_str("  no action: there is no primary\n");
    }
    let data = serde_json::json!(explanation.lines);
    Report { human, data, rows }
}
