//! Values with ambiguous quotes keep the meaning that they had in release 0.1.0.

use anyhow::{Result, ensure};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, orphans, wait_until};
use serde_json::json;

const WARNING: &str = "read literally";

#[test]
fn ambiguous_quotes_are_read_literally_with_a_warning() -> Result<()> {
    let cluster = ClusterBuilder::new("released-input")
        .members(2, 1)
        .setting(r#"parameters = { log_line_prefix = "'%m' %p", search_path = '"a,b"' }"#)
        .start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let wait_value = |name: &str, value: &str| {
        wait_until(value, WAIT_TIMEOUT, || {
            match cluster.sql(primary, &format!("SHOW {name}")) {
                Ok(shown) if shown == [value] => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    };
    let settings = |verb: &str, argument: &str| -> Result<bool> {
        let mut command = cluster.ctl_command(&["settings", verb, argument, "--yes"])?;
        let output = orphans::output(&mut command)?;
        ensure!(
            String::from_utf8_lossy(&output.stderr).contains(WARNING),
            "{output:?}"
        );
        Ok(output.status.success())
    };
    wait_value("log_line_prefix", "'%m' %p")?;
    wait_value("search_path", "\"a,b\"")?;

    let file = cluster.folder.join("settings.txt");
    for (name, pattern) in [
        ("log_line_prefix", "'%m' %p N"),
        ("search_path", "\"a,N\""),
        ("app.note", "'tis N"),
    ] {
        let [argument, line, field] = ["1", "2", "3"].map(|number| pattern.replace('N', number));
        ensure!(settings("set", &format!("parameters.{name}={argument}"))?);
        wait_value(name, &argument)?;

        std::fs::write(&file, format!("parameters.{name} = {line}\n"))?;
        ensure!(settings("apply", &file.to_string_lossy())?);
        wait_value(name, &line)?;

        let body = json!({"postgresql": {"parameters": {name: field}}});
        let reply = cluster.send(primary, "PATCH", "/config", &body.to_string())?;
        ensure!(
            reply.status == 200 && reply.body.contains(WARNING),
            "{reply:?}"
        );
        wait_value(name, &field)?;
    }
    ensure!(
        !settings("set", "parameters.work_mem='8MB")?,
        "PostgreSQL rejects this value"
    );
    cluster.finish()
}
