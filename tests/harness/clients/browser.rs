//! Headless Chromium, driven by the DevTools protocol over two pipes rather than a port. Console
//! messages are collected from the start.

use std::collections::VecDeque;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use base64::Engine as _;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::cluster::host::log_file;

/// Timeout of one DevTools request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Chromium expects the pipes on file descriptors 3 and 4, which a shell can arrange.
const WITH_PIPES: &str = "exec \"$0\" \"$@\" 3<&0 4>&1 </dev/null >&2";

/// A running browser with one page.
#[derive(Debug)]
pub struct Browser {
    child: Child,
    requests: ChildStdin,
    responses: Receiver<Value>,
    session: String,
    last_id: u64,
    events: VecDeque<Value>,
}

/// The size and color scheme of a screenshot.
#[derive(Clone, Copy, Debug)]
pub struct Viewport {
    /// Width in CSS pixels.
    pub width: u32,
    /// Height in CSS pixels; `None` captures the whole page.
    pub height: Option<u32>,
    /// Use the dark color scheme.
    pub is_dark: bool,
}

impl Browser {
    /// Starts Chromium on the clients' host.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let programs = ["/usr/bin/chromium", "/usr/bin/chromium-browser"];
        let found = programs.into_iter().find(|path| Path::new(path).exists());
        let program = found.context("Chromium is not installed (cargo xtask setup)")?;
        let home = cluster.folder.join("browser");
        std::fs::create_dir_all(&home).context("create the browser's directory")?;
        let mut command = cluster.clients.command(Path::new("sh"));
        command.args(["-c", WITH_PIPES, program]).args([
            "--headless=new",
            // The test runs as root, in its own cgroup and network namespace.
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--no-first-run",
            // It does not know the built-in CA of the test's cluster.
            "--ignore-certificate-errors",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-extensions",
            "--remote-debugging-pipe",
        ]);
        command.arg(format!("--user-data-dir={}", home.display()));
        command.env("HOME", &home);
        let log = log_file(&cluster.folder.join("browser.log"))?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(log).spawn().context("start Chromium")?;
        let requests = child.stdin.take().context("no stdin pipe")?;
        let output = child.stdout.take().context("no stdout pipe")?;
        let (sender, responses) = channel();
        std::thread::spawn(move || {
            let messages = BufReader::new(output).split(0);
            for message in messages.map_while(Result::ok) {
                let message = serde_json::from_slice(&message).unwrap_or(Value::Null);
                if sender.send(message).is_err() {
                    return;
                }
            }
        });
        let mut browser = Self {
            child,
            requests,
            responses,
            session: String::new(),
            last_id: 0,
            events: VecDeque::new(),
        };
        browser.attach()?;
        Ok(browser)
    }

    fn attach(&mut self) -> Result<()> {
        let created = self.call("Target.createTarget", &json!({ "url": "about:blank" }))?;
        let params = json!({ "targetId": created["targetId"], "flatten": true });
        let attached = self.call("Target.attachToTarget", &params)?;
        let session = attached["sessionId"].as_str();
        session.context("no session")?.clone_into(&mut self.session);
        for domain in ["Page", "Runtime", "Log"] {
            self.call(&format!("{domain}.enable"), &json!({}))?;
        }
        Ok(())
    }

    /// Sends a DevTools request and returns its result.
    pub fn call(&mut self, method: &str, params: &Value) -> Result<Value> {
        self.last_id += 1;
        let mut request = json!({ "id": self.last_id, "method": method, "params": params });
        if !self.session.is_empty() {
            request["sessionId"] = json!(self.session);
        }
        let mut bytes = request.to_string().into_bytes();
        bytes.push(0);
        self.requests
            .write_all(&bytes)
            .context("write to the browser")?;
        self.requests.flush().context("write to the browser")?;
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let message = self.responses.recv_timeout(left);
            let message =
                message.with_context(|| format!("wait for the browser's response to {method}"))?;
            if message["id"] != json!(self.last_id) {
                self.events.push_back(message);
                continue;
            }
            if message["error"].is_object() {
                bail!("{method}: {}", message["error"]);
            }
            return Ok(message["result"].clone());
        }
    }

    /// Navigates to `url` and waits until the page has loaded.
    pub fn open(&mut self, url: &str) -> Result<()> {
        let navigation = self.call("Page.navigate", &json!({ "url": url }))?;
        if let Some(error) = navigation["errorText"].as_str() {
            bail!("{url}: {error}");
        }
        let is_loaded = "document.readyState === 'complete' && location.href !== 'about:blank'";
        crate::wait_until(&format!("{url} is loaded"), RESPONSE_TIMEOUT, || match self
            .evaluate(is_loaded)
        {
            Ok(Value::Bool(true)) => Ok(()),
            other => Err(format!("{other:?}")),
        })
    }

    /// Evaluates a JavaScript expression on the page. Fails if it throws.
    pub fn evaluate(&mut self, expression: &str) -> Result<Value> {
        let params =
            json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        let response = self.call("Runtime.evaluate", &params)?;
        if response["exceptionDetails"].is_object() {
            bail!("{expression}: {}", response["exceptionDetails"]);
        }
        Ok(response["result"]["value"].clone())
    }

    /// The text of the first element that matches `selector`; empty if there is none.
    pub fn text(&mut self, selector: &str) -> Result<String> {
        let found = self.evaluate(&format!(
            "(document.querySelector({}) || {{}}).textContent || ''",
            json!(selector)
        ))?;
        Ok(found.as_str().unwrap_or_default().to_owned())
    }

    /// The console errors and uncaught exceptions so far.
    pub fn errors(&mut self) -> Result<Vec<String>> {
        // A round trip ensures that all earlier events have been received.
        self.evaluate("0")?;
        let is_error = |message: &&Value| match message["method"].as_str() {
            Some("Runtime.exceptionThrown") => true,
            Some("Runtime.consoleAPICalled") => message["params"]["type"] == "error",
            Some("Log.entryAdded") => message["params"]["entry"]["level"] == "error",
            Some(_) | None => false,
        };
        let errors = self.events.iter().filter(is_error);
        Ok(errors
            .map(|message| message["params"].to_string())
            .collect())
    }

    /// Saves a screenshot as PNG.
    pub fn screenshot(&mut self, viewport: Viewport, file: &PathBuf) -> Result<()> {
        let scheme = if viewport.is_dark { "dark" } else { "light" };
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.call("Emulation.setEmulatedMedia", &media)?;
        self.resize(viewport.width, viewport.height.unwrap_or(800))?;
        if viewport.height.is_none() {
            let page_height = self.evaluate("document.documentElement.scrollHeight")?;
            let page_height = u32::try_from(page_height.as_u64().unwrap_or(800)).unwrap_or(800);
            self.resize(viewport.width, page_height)?;
        }
        let screenshot = self.call("Page.captureScreenshot", &json!({ "format": "png" }))?;
        let data = screenshot["data"].as_str().context("no screenshot data")?;
        let bytes = base64::engine::general_purpose::STANDARD.decode(data)?;
        std::fs::write(file, bytes).with_context(|| format!("write {}", file.display()))
    }

    /// Resizes the viewport.
    pub fn resize(&mut self, width: u32, height: u32) -> Result<()> {
        let size = json!({
            "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600,
        });
        self.call("Emulation.setDeviceMetricsOverride", &size)
            .map(drop)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Leftover processes are killed with the clients' cgroup.
        let _ = self.call("Browser.close", &json!({}));
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
