//! Generates `docs/reference/settings.md` from the table of settings. The test fails if the page is
//! stale, and `UPDATE_DOCS=1` rewrites it.

use std::fmt::Write as _;
use std::path::Path;

use cluster_core::features::settings::descriptor::Descriptor;
use cluster_core::features::settings::precedence::Precedence;
use cluster_core::features::settings::table::{KEY_PATTERNS, MEMBER_SETTINGS, SETTINGS};
use cluster_core::features::settings::value::Value;

const HEAD: &str = "\
# Cluster settings

<!-- generated from daemon/core/src/features/settings/table.rs -->

Settings apply to the whole cluster, and are [changed](configuration.md#changing-settings) with `clusterctl settings set KEY=VALUE`.
An empty value (`rpo=`) restores the default, unless the setting requires a value. The field is the key in
`settings show -o json` and `-o yaml`, where `off` is null.

| Type | Examples |
|---|---|
| boolean | `true`, `on`, `yes`, `1`; `false`, `off`, `no`, `0`; in any letter case |
| [duration](configuration.md#durations) | `250ms`, `5min`, `7d` |
| size | `512kB`, `16MB`, `4GB`, in powers of 1024 |
| [schedule](values.md#schedules) | `off`, `every 6h`, `daily 02:00`, `weekly sun 02:00` or cron's `30 2 * * mon-fri`, in UTC |

## Precedence

A member takes each value from the first source that has one, or else uses the default. `clusterctl settings show`
[names the source](configuration.md#where-a-value-comes-from).

| Precedence | Sources |
|---|---|
| setting only | The setting. `[settings]` in the config file gives only the initial value of a new cluster |
| setting first | The setting; the member's config file |
| inherited | The setting; `[backup]` in the member's config file; on a host that joined without it, that of the other members |
| file first | The setting with `--member`; the member's config file; the setting for its role; the cluster's; an adopted `postgresql.conf` |
| combined | The first of the settings and the first of the two files, in the order of *file first*, add up |
";

fn label(precedence: Precedence) -> &'static str {
    match precedence {
        Precedence::SettingOnly => "setting only",
        Precedence::SettingFirst => "setting first",
        Precedence::Inherited => "inherited",
        Precedence::FileFirst => "file first",
        Precedence::Combined => "combined",
    }
}

fn row(setting: &Descriptor) -> String {
    let name = setting.name;
    let default = match setting.default_value() {
        Value::Unset => "none".to_owned(),
        value => format!("`{value}`"),
    };
    let mut help = setting.help.to_owned();
    if let Some((_, _, limit)) = setting.invalid {
        let _ = write!(help, " The value {limit}.");
    }
    if setting.is_required {
        help.push_str(" Requires a value.");
    }
    let (kind, field) = (setting.type_name, setting.field());
    let precedence = label(setting.precedence);
    format!("| `{name}` | {kind} | {default} | {precedence} | {help} | `{field}` |\n")
}

fn page() -> String {
    let mut page = HEAD.to_owned();
    for (title, is_recovery) in [("General", false), ("Backup and recovery", true)] {
        let _ = writeln!(page, "\n## {title}\n");
        page.push_str(
            "| Setting | Type | Default | Precedence | Description | Field |\n|---|---|---|---|---|---|\n",
        );
        let settings = SETTINGS.iter();
        page.extend(
            settings
                .filter(|setting| setting.is_recovery == is_recovery)
                .map(row),
        );
    }
    for (title, keys) in [
        ("Zones, parameters, access rules and slots", KEY_PATTERNS),
        ("Per-member settings (`--member`)", MEMBER_SETTINGS),
    ] {
        let _ = writeln!(
            page,
            "\n## {title}\n\n| Setting | Precedence | Description |\n|---|---|---|"
        );
        for (key, precedence, help) in keys {
            let _ = writeln!(page, "| `{key}` | {} | {help} |", label(*precedence));
        }
    }
    page
}

#[test]
fn settings_page_matches_the_table() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/settings.md");
    let wanted = page();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&file, &wanted).expect("docs/reference/settings.md is writable");
    }
    let found = std::fs::read_to_string(&file).expect("docs/reference/settings.md is readable");
    assert!(
        wanted == found,
        "docs/reference/settings.md is stale; \
         run UPDATE_DOCS=1 cargo test --test rules settings_page"
    );
}
