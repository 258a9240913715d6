//! One attempt to deliver an event, and what the endpoint's response means.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use cluster_proto::v1;
use reqwest::header::{LOCATION, RETRY_AFTER};
use reqwest::{Client, Response, StatusCode, Url, redirect};

use super::payload::{Source, body};
use crate::config::{Service, Severity, WebhookConfig};
use crate::reconcile::local_status::LocalStatus;

/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REDIRECTS: usize = 5;
/// A longer `Retry-After` is shortened to this.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(900);
/// An error response is read until it has this many bytes.
const ERROR_BODY_BYTES: usize = 4096;

/// The result of one delivery attempt.
#[derive(Debug)]
pub(super) enum Outcome {
    Delivered,
    /// The endpoint does not accept this event, but may accept others.
    Rejected {
        error: String,
        /// False if the event is a duplicate, or closes an alert that was never opened.
        is_fault: bool,
    },
    /// The event must be sent again.
    Failed(Failure),
}

#[derive(Debug)]
pub(super) struct Failure {
    pub error: String,
    /// Whether the key or the URL appears to be wrong.
    pub is_misconfigured: bool,
    /// How long the endpoint asked to wait.
    pub retry_after: Duration,
}

fn build_client(url: &str) -> Result<Client, reqwest::Error> {
    cluster_host::tls::install_provider();
    // The default policy would turn the POST into a GET without the event.
    let builder = || {
        Client::builder()
            .timeout(REQUEST_TIMEOUT)
            .redirect(redirect::Policy::none())
    };
    match builder().build() {
        // Plain HTTP needs no CA certificates.
        Err(_) if Url::parse(url).is_ok_and(|url| url.scheme() == "http") => {
            builder().tls_certs_only([]).build()
        }
        built => built,
    }
}

/// Checks that this host has the CA certificates that `url` needs. Blocks.
pub(crate) fn check_client(url: &str) -> Result<(), String> {
    build_client(url).map(drop).map_err(|error| {
        format!(
            "{}; install ca-certificates",
            cluster_host::error_chain(&error)
        )
    })
}

/// Sends an event that is not in the history, once. Returns why it was not delivered.
pub(crate) async fn send_test(
    hook: WebhookConfig,
    status: Arc<LocalStatus>,
    by: String,
) -> Option<String> {
    let Some(identity) = &status.state.identity else {
        return Some("the cluster has not formed yet".to_owned());
    };
    let (cluster, id) = (identity.name.to_string(), identity.id.to_string());
    let event = v1::Event {
        at_unix_ms: cluster_host::clock::now_unix_ms(),
        what: "webhook-test".to_owned(),
        member: status.me.to_string(),
        reason: "a test; no action is needed".to_owned(),
        who: by,
        ..v1::Event::default()
    };
    let source = Source {
        cluster: &cluster,
        id: &id,
        // Receivers drop an event whose id they know.
        ordinal: rand::random::<u32>() as usize,
        severity: Severity::Info,
        change: None,
    };
    let endpoint = Endpoint {
        hook,
        client: OnceLock::new(),
    };
    match endpoint.deliver(source, &event).await {
        Outcome::Delivered => None,
        Outcome::Rejected { error, .. } | Outcome::Failed(Failure { error, .. }) => Some(error),
    }
}

pub(super) struct Endpoint {
    pub hook: WebhookConfig,
    pub client: OnceLock<Client>,
}

impl Endpoint {
    /// Builds the client on first use, which is retried until the host has CA certificates.
    pub fn client(&self) -> Result<&Client, reqwest::Error> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        let client = build_client(&self.hook.url)?;
        Ok(self.client.get_or_init(|| client))
    }

    /// Posts the event, following redirects within the endpoint's origin.
    pub async fn deliver(&self, source: Source<'_>, event: &v1::Event) -> Outcome {
        let (path, body) = body(self.hook.format, self.key(), source, event);
        let body = body.to_string();
        let mut url = match path.as_str() {
            "" => self.hook.url.clone(),
            path => format!("{}{path}", self.hook.url.trim_end_matches('/')),
        };
        let mut redirects = 0;
        loop {
            let response = match self.post(&url, &body).await {
                Ok(response) => response,
                Err(error) => {
                    return Outcome::Failed(Failure {
                        // The URL may contain a key.
                        error: cluster_host::error_chain(&error.without_url()),
                        is_misconfigured: false,
                        retry_after: Duration::ZERO,
                    });
                }
            };
            let location = response.headers().get(LOCATION);
            let location = location.and_then(|value| value.to_str().ok());
            let target = redirect_target(response.status(), response.url(), location);
            match target {
                Some(target) if redirects < MAX_REDIRECTS => url = target.to_string(),
                _ => return self.outcome(response, !path.is_empty()).await,
            }
            redirects += 1;
        }
    }

    fn key(&self) -> &str {
        self.hook.key.as_ref().map_or("", |key| key.expose())
    }

    async fn post(&self, url: &str, body: &str) -> Result<Response, reqwest::Error> {
        let key = self.key();
        let request = self
            .client()?
            .post(url)
            .header("content-type", "application/json")
            .body(body.to_owned());
        let request = match self.hook.format {
            Service::Opsgenie | Service::Jsm => {
                request.header("authorization", format!("GenieKey {key}"))
            }
            Service::Json | Service::Slack if !key.is_empty() => request.bearer_auth(key),
            Service::Json | Service::Slack | Service::Pagerduty => request,
        };
        request.send().await
    }

    /// `closes_alert` is set if the URL names an alert, which may not exist.
    async fn outcome(&self, response: Response, closes_alert: bool) -> Outcome {
        let status = response.status();
        if status.is_success() {
            return Outcome::Delivered;
        }
        let header = response.headers().get(RETRY_AFTER);
        let retry_after = header
            .and_then(|value| value.to_str().ok())
            .and_then(|value| retry_after(value, SystemTime::now()));
        // PagerDuty's key is part of the body, so a wrong one makes the event itself look invalid.
        let is_wrong_key = self.hook.format == Service::Pagerduty
            && status == StatusCode::BAD_REQUEST
            && mentions_routing_key(response).await;
        let rejected = |is_fault| Outcome::Rejected {
            error: status.to_string(),
            is_fault,
        };
        let error = match status.as_u16() {
            400 if is_wrong_key => format!("{status}: invalid routing key"),
            400 | 413 | 422 => return rejected(true),
            409 => return rejected(false),
            404 if closes_alert => return rejected(false),
            300..=399 => format!("{status}: redirect not followed; set url to the final address"),
            _ => status.to_string(),
        };
        Outcome::Failed(Failure {
            error,
            is_misconfigured: status.is_client_error() && !matches!(status.as_u16(), 408 | 429),
            retry_after: retry_after.unwrap_or_default(),
        })
    }
}

/// Where to repeat the POST. Another origin must not get the key. 302 and 303 are not followed:
/// they often lead to a login page, which would answer 200.
fn redirect_target(status: StatusCode, from: &Url, location: Option<&str>) -> Option<Url> {
    let target = from.join(location?).ok()?;
    let is_move = matches!(status.as_u16(), 301 | 307 | 308);
    (is_move && target.origin() == from.origin()).then_some(target)
}

/// Parses `Retry-After`, which is a number of seconds or a date.
fn retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    let value = value.trim();
    let wait = if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) {
        Duration::from_secs(value.parse().unwrap_or(u64::MAX))
    } else {
        let date = httpdate::parse_http_date(value).ok()?;
        date.duration_since(now).unwrap_or_default()
    };
    Some(wait.min(MAX_RETRY_AFTER))
}

async fn mentions_routing_key(mut response: Response) -> bool {
    let mut text = Vec::new();
    while text.len() < ERROR_BODY_BYTES {
        match response.chunk().await {
            Ok(Some(chunk)) => text.extend_from_slice(&chunk),
            Ok(None) | Err(_) => break,
        }
    }
    let text = String::from_utf8_lossy(&text).to_ascii_lowercase();
    text.contains("routing key") || text.contains("routing_key")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_and_is_bounded() {
        let now = httpdate::parse_http_date("Sun, 06 Nov 1994 08:49:00 GMT").expect("a date");
        for (value, seconds) in [
            ("7", Some(7)),
            ("99999999999999999999999", Some(900)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", Some(37)),
            ("Sun, 06 Nov 1994 08:00:00 GMT", Some(0)),
            ("Mon, 07 Nov 1994 08:00:00 GMT", Some(900)),
            ("-1", None),
            ("", None),
        ] {
            let expected = seconds.map(Duration::from_secs);
            assert_eq!(retry_after(value, now), expected, "{value}");
        }
    }

    #[test]
    fn only_a_move_within_the_origin_is_followed() {
        let from = Url::parse("https://a.example/hook").expect("a URL");
        for (status, location, is_followed) in [
            (301, "/hook/", true),
            (308, "https://a.example:443/new", true),
            (302, "/login", false),
            (303, "/result", false),
            (201, "/created", false),
            (307, "//b.example/hook", false),
            (307, "http://a.example/hook", false),
            (307, "https://a.example:8443/hook", false),
        ] {
            let status = StatusCode::from_u16(status).expect("a status");
            let target = redirect_target(status, &from, Some(location));
            assert_eq!(target.is_some(), is_followed, "{status} {location}");
        }
    }
}
