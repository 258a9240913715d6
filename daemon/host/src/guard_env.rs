//! `guard.env`, which passes three values of the daemon's configuration to the guard's unit.

use std::path::Path;

/// Returns `text` with these values. Other lines, such as the operator's options, are kept.
pub fn update(text: &str, data_dir: &Path, state_dir: &Path, user: &str) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    for (name, value) in [
        ("CLUSTERD_DATA_DIR", data_dir.to_string_lossy()),
        ("CLUSTERD_STATE_DIR", state_dir.to_string_lossy()),
        ("CLUSTERD_OS_USER", user.into()),
    ] {
        let wanted = format!("{name}={}", quote(&value));
        // The last assignment counts.
        let last = lines.iter().rposition(|line| {
            line.split_once('=')
                .is_some_and(|(key, _)| key.trim() == name)
        });
        match last {
            Some(index) => lines[index] = wanted,
            None => lines.push(wanted),
        }
    }
    lines.join("\n") + "\n"
}

/// Quotes a value for systemd's `EnvironmentFile=`.
fn quote(value: &str) -> String {
    if value
        .chars()
        .all(|c| c.is_alphanumeric() || "/._-".contains(c))
    {
        return value.to_owned();
    }
    format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_replaced_and_quoted_and_options_are_kept() {
        let moved = |text: &str| update(text, Path::new("/srv/my \"pg\""), Path::new("/s"), "pg");
        let text = moved("# mine\nCLUSTERD_DATA_DIR = /old\nCLUSTERD_GUARD_OPTIONS=--watchdog /w");
        assert_eq!(
            text,
            "# mine\nCLUSTERD_DATA_DIR=\"/srv/my \\\"pg\\\"\"\nCLUSTERD_GUARD_OPTIONS=--watchdog /w\n\
             CLUSTERD_STATE_DIR=/s\nCLUSTERD_OS_USER=pg\n"
        );
        assert_eq!(moved(&text), text);
    }
}
