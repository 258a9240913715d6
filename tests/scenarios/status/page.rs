//! The `/ui` page in a real browser.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use cluster_tests::clients::browser::{Browser, Viewport};
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use serde_json::Value;

/// The lowest contrast between any text and its background, in both color schemes. Source: WCAG
/// 2.2, relative luminance and success criterion 1.4.3 (4.5 to 1).
const CONTRAST: &str = "(() => {
  const context = document.createElement('canvas').getContext('2d', { willReadFrequently: true });
  // Translucent colours are composited over the backgrounds behind them.
  const light = (colours) => {
    for (const colour of colours) {
      context.fillStyle = colour;
      context.fillRect(0, 0, 1, 1);
    }
    const [r, g, b] = [...context.getImageData(0, 0, 1, 1).data].slice(0, 3).map((value) => {
      const part = value / 255;
      return part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4;
    });
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  };
  const behind = (element) => element
    ? [...behind(element.parentElement), getComputedStyle(element).backgroundColor] : [];
  const sections = document.querySelectorAll('details');
  for (const section of sections) section.open = true;
  let least = [99, ''];
  for (const scheme of ['light', 'dark']) {
    document.documentElement.dataset.theme = scheme;
    for (const element of document.querySelectorAll('body *')) {
      const has = [...element.childNodes].some((it) => it.nodeType === 3 && it.data.trim());
      if (!has || !element.checkVisibility() || element.closest('noscript, script, style')) continue;
      const under = behind(element);
      const [a, b] = [light([...under, getComputedStyle(element).color]), light(under)];
      const ratio = (Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05);
      if (ratio < least[0]) least = [ratio, `${scheme}: ${element.tagName} ${element.className} ${element.textContent}`];
    }
  }
  document.documentElement.dataset.theme = 'auto';
  for (const section of sections) section.open = false;
  return least;
})()";

/// The number of standbys that have a line in the lag chart.
const DRAWN_LAG_LINES: &str =
    "String(document.querySelectorAll('#lag > svg .series[d*=L]').length)";

/// The type of each entry in the failover history, newest first.
const HISTORY_KINDS: &str =
    "[...document.querySelectorAll('#history [data-kind]')].map((row) => row.dataset.kind).join()";

/// Whether the newest history entry shows a measured duration.
const HAS_DURATION: &str = "String(/^[0-9.]+ (ms|s)$/.test(\
    document.querySelector('#history [data-column=Duration]').textContent))";

/// Operator input that would execute if the page treated it as HTML.
const NASTY: &str = "<img src=x onerror=\"document.body.dataset.broken=1\"><b>bold</b>";

fn address(cluster: &Cluster, member: usize) -> String {
    format!("http://{}/ui", cluster.members[member].http())
}

/// The state that a member's page renders.
fn state(cluster: &Cluster, member: usize) -> Value {
    let answer = cluster.read(member, "/ui/state");
    answer.map_or(Value::Null, |answer| answer.json())
}

/// The text of the first element that matches `selector`, or the browser's error.
fn text(browser: &mut Browser, selector: &str) -> String {
    browser
        .text(selector)
        .unwrap_or_else(|error| format!("{error:#}"))
}

fn wait_text(browser: &mut Browser, selector: &str, wanted: &str) -> Result<()> {
    wait_until(
        &format!("`{wanted}` in {selector}"),
        WAIT_TIMEOUT,
        || match browser.text(selector) {
            Ok(seen) if seen.contains(wanted) => Ok(()),
            seen => Err(format!(
                "{seen:?}; problems: {}",
                text(browser, "#problems")
            )),
        },
    )
}

/// Waits until the JavaScript `expression` evaluates to the string `wanted`.
fn wait_value(browser: &mut Browser, expression: &str, wanted: &str) -> Result<()> {
    wait_until(
        &format!("`{wanted}` from {expression}"),
        WAIT_TIMEOUT,
        || match browser.evaluate(expression) {
            Ok(seen) if seen == wanted => Ok(()),
            seen => Err(format!("{seen:?}")),
        },
    )
}

/// Checks that the page has no details at first, and refuses a wrong token.
fn sign_in(browser: &mut Browser) -> Result<()> {
    let submit = |token: &str| {
        format!(
            "document.querySelector('#token').value = '{token}'; \
             document.querySelector('#sign-in-form').requestSubmit(); 0"
        )
    };
    wait_text(browser, "#members", "primary")?;
    wait_text(browser, "#sign-in", "Sign in")?;
    wait_value(browser, "document.querySelector('#events').textContent", "")?;
    browser.evaluate(&submit("wrong"))?;
    wait_text(browser, "#sign-in-error", "The token is unknown")?;
    browser.evaluate(&submit(cluster_tests::cluster::config::TOKEN))?;
    wait_value(
        browser,
        "String(document.querySelector('#sign-in').hidden)",
        "true",
    )
}

/// Checks the page of a healthy cluster that has no backup repository and has never failed over.
fn check_healthy_page(browser: &mut Browser, primary: &str) -> Result<()> {
    wait_text(browser, "#verdict", "Healthy")?;
    let role = format!("#members [data-member={primary}] [data-column=Role]");
    wait_text(browser, &role, "primary")?;
    wait_text(browser, "#history", "No failover or switchover")?;
    wait_text(browser, "#recovery", "working")?;
    wait_text(browser, "#hosts [data-column=Address]", ":5432")?;
    wait_text(browser, "#connect", "host=")?;
    wait_text(browser, "#hosts td:last-child", "B")?;
    wait_text(browser, "#backups", "Schedule")?;
    wait_value(browser, DRAWN_LAG_LINES, "2")?;
    let expanded = browser.evaluate("document.querySelectorAll('details[open]').length")?;
    ensure!(expanded == 0, "{expanded} detail sections start expanded");
    Ok(())
}

/// Checks the page after the host of the primary `old` has failed and a standby has taken over.
fn check_page_after_failover(browser: &mut Browser, old: &str) -> Result<()> {
    wait_text(browser, "#verdict", "Degraded")?;
    let problem = format!("#problems [data-member={old}]");
    wait_text(browser, &problem, "Cause")?;
    wait_text(browser, &problem, "Remedy")?;
    wait_value(browser, HISTORY_KINDS, "failover")?;
    wait_text(browser, "#history", &format!("{old} → "))?;
    wait_text(browser, "#history", "The primary stopped responding")?;
    wait_value(browser, HAS_DURATION, "true")
}

fn check_contrast(browser: &mut Browser) -> Result<()> {
    let lowest = browser.evaluate(CONTRAST)?;
    println!("lowest contrast {lowest}");
    ensure!(lowest[0].as_f64().unwrap_or(0.0) >= 4.5, "{lowest}");
    // The check can fail: it detects gray on gray.
    browser.evaluate("document.querySelector('#headline').style.color = '#808080'; 0")?;
    let gray = browser.evaluate(CONTRAST)?;
    ensure!(
        gray[0].as_f64().is_some_and(|ratio| ratio < 4.5),
        "low contrast was not detected: {gray}"
    );
    Ok(())
}

/// Takes a screenshot for docs/, only if `MATRIARCH_PICTURES` names a directory.
fn picture(browser: &mut Browser, name: &str, look: Viewport) -> Result<()> {
    let Some(folder) = std::env::var_os("MATRIARCH_PICTURES") else {
        return Ok(());
    };
    browser.screenshot(look, &PathBuf::from(folder).join(format!("{name}.png")))
}

fn pictures(browser: &mut Browser, name: &str) -> Result<()> {
    let looks = [
        ("light", 1100, false),
        ("dark", 1100, true),
        ("phone", 390, true),
    ];
    for (word, width, is_dark) in looks {
        let height = None;
        let look = Viewport {
            width,
            height,
            is_dark,
        };
        picture(browser, &format!("{name}-{word}"), look)?;
    }
    browser.resize(1100, 900)
}

fn page_shows_the_cluster_and_a_failover_without_a_reload(cluster: &mut Cluster) -> Result<()> {
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (watched, old_name) = ((old + 1) % 3, cluster.members[old].name.clone());
    let mut browser = Browser::start(cluster)?;
    browser.resize(1100, 900)?;
    browser.open(&address(cluster, watched))?;
    // A cluster with TLS takes no token over HTTP.
    wait_text(&mut browser, "#needs-tls", "Sign in over HTTPS")?;
    browser.open(&address(cluster, watched).replace("http:", "https:"))?;
    sign_in(&mut browser)?;
    wait_text(&mut browser, "#facts", &format!("Primary: {old_name}"))?;
    check_healthy_page(&mut browser, &old_name)?;
    pictures(&mut browser, "page-calm")?;

    let epoch = state(cluster, watched)["epoch"].as_u64().unwrap_or(0);
    cluster.members[old].kill_host()?;
    let shows_new_epoch =
        format!("String(parseInt(document.querySelector('#protocol dd').textContent) > {epoch})");
    wait_value(&mut browser, &shows_new_epoch, "true")?;
    let successor = wait_until("a new primary", WAIT_TIMEOUT, || {
        match state(cluster, watched)["primary"].as_str() {
            Some(name) if !name.is_empty() && name != old_name => Ok(name.to_owned()),
            other => Err(format!("{other:?}")),
        }
    })?;
    wait_text(&mut browser, "#facts", &format!("Primary: {successor}"))?;
    check_page_after_failover(&mut browser, &old_name)?;
    pictures(&mut browser, "page-failover")?;
    check_contrast(&mut browser)?;
    cluster.members[old].start()?;
    let new = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let new_name = cluster.members[new].name.clone();

    // Operator input is always rendered as text.
    cluster.ctl(&["pause", "--yes", "--reason", NASTY])?;
    wait_text(&mut browser, "#operations", "Paused at")?;
    wait_text(&mut browser, "#operations", "onerror")?;
    cluster.ctl(&["resume"])?;
    wait_text(&mut browser, "#events", "resumed")?;
    wait_text(&mut browser, "#facts", &format!("Primary: {new_name}"))?;
    let is_text = browser.evaluate(
        "[document.body.dataset.broken, document.querySelectorAll('img, b').length, \
          document.querySelector('#events').textContent.includes('onerror')].join()",
    )?;
    ensure!(is_text == ",0,true", "{is_text}");
    let errors = browser.errors()?;
    ensure!(errors.is_empty(), "console errors: {errors:#?}");
    drop(browser);
    Ok(())
}
step!(page_shows_the_cluster_and_a_failover_without_a_reload);

#[test]
fn page_shows_when_its_member_is_partitioned_or_down() -> Result<()> {
    let mut cluster = ClusterBuilder::new("page-old").members(3, 0).start()?;
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let watched = (primary + 1) % 3;
    let name = cluster.members[watched].name.clone();
    let mut browser = Browser::start(&cluster)?;
    browser.open(&address(&cluster, watched))?;
    sign_in(&mut browser)?;
    wait_text(&mut browser, "#verdict", "Healthy")?;
    wait_text(&mut browser, "#recovery", "no member reports WAL archiving")?;
    ensure!(browser.text("#banner")?.is_empty(), "nothing is wrong yet");
    let wait_banner = |browser: &mut Browser, cluster: &Cluster, wanted: &str| {
        wait_until(&format!("banner `{wanted}`"), WAIT_TIMEOUT, || {
            let seen = browser.text("#banner").unwrap_or_default();
            match (seen.is_empty(), seen.contains(wanted)) {
                (true, _) if wanted.is_empty() => Ok(()),
                (false, true) if !wanted.is_empty() => Ok(()),
                _ => Err(format!(
                    "{seen}; {}",
                    state(cluster, watched)["old_because"]
                )),
            }
        })
    };
    // The member is cut off from its peers, but not from the browser.
    cluster.isolate(watched)?;
    wait_banner(&mut browser, &cluster, &format!("Stale view: {name}"))?;
    wait_text(&mut browser, "#verdict", "(stale view)")?;
    let struck_through = browser.evaluate(
        "[...document.querySelectorAll('body *')].some((element) => \
          getComputedStyle(element).textDecorationLine.includes('line-through'))",
    )?;
    ensure!(struck_through == false, "text is struck through");
    cluster.members[watched].heal()?;
    wait_banner(&mut browser, &cluster, "")?;
    cluster.members[watched].kill_daemon()?;
    wait_banner(
        &mut browser,
        &cluster,
        &format!("connection to {name} lost"),
    )?;
    wait_text(&mut browser, "#verdict", "(stale view)")?;
    cluster.members[watched].start()?;
    wait_banner(&mut browser, &cluster, "")?;
    drop(browser);
    cluster.finish()
}
