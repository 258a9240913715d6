//! The routes of the HTTP API. The fallback serves Patroni's health checks.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRequest, OriginalUri, Request, State};
use axum::http::{Method, StatusCode, Uri};
use axum::middleware::map_response_with_state;
use axum::response::Response;
use axum::routing::{MethodRouter, any};
use cluster_core::features::planned_work::state::schedule::ScheduleSlot;
use cluster_host::clock::wall_clock;

use super::grpc::ApiState;
use super::http::{actor, dsn, is_https, query_of, read_body};
use super::reply::{HttpReply, unsupported};
use crate::api::metrics;
use crate::features::planned_work::http::schedule;
use crate::features::planned_work::http::writes::{self, Endpoint};
use crate::features::settings::http::settings_reply;
use crate::features::status;
use crate::features::status::health::{Health, is_alive};
use crate::reconcile::local_status::LocalStatus;

type Methods = MethodRouter<Arc<ApiState>>;

/// Returns the handlers of each first path segment. As in Patroni, a method without a handler is
/// treated like an unknown path, so there is no 405 response.
fn routes() -> Vec<(&'static str, Methods)> {
    vec![
        ("/patroni", read(patroni)),
        ("/cluster", read(cluster)),
        ("/config", read(config).patch(configure).put(configure)),
        ("/history", read(history)),
        ("/site", read(site).post(switch_site).delete(switch_site)),
        ("/dsn", read(connection_string)),
        ("/metrics", read(prometheus_metrics)),
        ("/liveness", read(liveness)),
        ("/readiness", read(readiness)),
        ("/failsafe", read(failsafe)),
        (
            "/switchover",
            write(Endpoint::Switchover).delete(cancel_switchover),
        ),
        ("/failover", write(Endpoint::Failover)),
        ("/restart", write(Endpoint::Restart).delete(cancel_restart)),
        ("/reload", write(Endpoint::Reload)),
        ("/reinitialize", write(Endpoint::Reinitialize)),
        ("/events", any(health_check).get(events)),
        ("/ui", any(health_check).get(page)),
        ("/snapshot", any(snapshot)),
        ("/handoff", any(handoff)),
        ("/drills", any(drills)),
    ]
}

/// Builds the router for the HTTP API.
pub(crate) fn router(http: Arc<ApiState>) -> Router {
    let mut router: Router<Arc<ApiState>> = Router::new();
    for (path, methods) in routes() {
        router = router
            .route(path, methods.clone())
            .route(&format!("{path}/"), methods.clone())
            .route(&format!("{path}/{{*rest}}"), methods);
    }
    router
        .fallback(health_check)
        .layer(map_response_with_state(
            Arc::clone(&http),
            add_configured_headers,
        ))
        .with_state(http)
}

/// Routes `//cluster` like `/cluster`. Clients produce it from a base URL that ends in a slash.
pub(crate) fn collapse_leading_slashes<B>(mut request: Request<B>) -> Request<B> {
    let original = request.uri().clone();
    if let Some(uri) = with_one_leading_slash(&original) {
        *request.uri_mut() = uri;
        request.extensions_mut().insert(OriginalUri(original));
    }
    request
}

fn with_one_leading_slash(uri: &Uri) -> Option<Uri> {
    let rest = uri.path_and_query()?.as_str().strip_prefix("//")?;
    format!("/{}", rest.trim_start_matches('/')).parse().ok()
}

async fn add_configured_headers(
    State(http): State<Arc<ApiState>>,
    mut response: Response,
) -> Response {
    for (name, value) in &http.headers {
        response.headers_mut().insert(name.clone(), value.clone());
    }
    response
}

/// A request, with the local status at the time of its arrival.
struct Call {
    http: Arc<ApiState>,
    status: Arc<LocalStatus>,
    request: Request,
}

impl FromRequest<Arc<ApiState>> for Call {
    type Rejection = Infallible;

    async fn from_request(request: Request, http: &Arc<ApiState>) -> Result<Call, Infallible> {
        Ok(Call {
            http: Arc::clone(http),
            status: http.cluster.local_status(),
            request,
        })
    }
}

impl Call {
    fn epoch(&self) -> u64 {
        self.status.state.epoch().0
    }

    fn restriction(&self) -> Option<String> {
        super::gate::restriction(self.request.extensions())
    }

    fn has_role(&self) -> bool {
        self.restriction().is_none()
    }

    /// Returns the path as the client sent it.
    fn path(&self) -> &str {
        match self.request.extensions().get::<OriginalUri>() {
            Some(OriginalUri(uri)) => uri.path(),
            None => self.request.uri().path(),
        }
    }
}

/// Serves GET, HEAD and OPTIONS with `reply`.
fn read(reply: fn(&Call) -> HttpReply) -> Methods {
    let handler = move |call: Call| async move { reply(&call).into_response(call.epoch()) };
    any(health_check).get(handler).options(handler)
}

/// Serves POST with one of Patroni's write endpoints.
fn write(endpoint: Endpoint) -> Methods {
    any(health_check).post(move |call: Call| submit(endpoint, call))
}

async fn health_check(call: Call) -> Response {
    let method = call.request.method();
    if !matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS) {
        return unsupported().into_response(call.epoch());
    }
    let health = Health::of(&call.status, call.http.lease.as_ref());
    let mut reply =
        HttpReply::status_only(health.is_ok(call.path(), &query_of(call.request.uri())));
    if *method == Method::GET {
        reply = HttpReply {
            code: reply.code,
            ..patroni(&call)
        };
    }
    reply.into_response(call.epoch())
}

fn patroni(call: &Call) -> HttpReply {
    let lease = call.http.lease.as_ref();
    let document = status::http::status(&call.status, lease, wall_clock(), call.has_role());
    HttpReply::json(StatusCode::OK, &document)
}

fn cluster(call: &Call) -> HttpReply {
    let lease = call.http.lease.as_ref();
    let document = status::http::cluster(
        &call.status,
        lease,
        is_https(&call.request),
        call.has_role(),
    );
    HttpReply::json(StatusCode::OK, &document)
}

fn config(call: &Call) -> HttpReply {
    let state = &call.status.state;
    if state.identity.is_none() {
        return HttpReply::text(StatusCode::BAD_GATEWAY, "the cluster has not formed yet");
    }
    if crate::api::access::may_see_secrets(call.request.extensions()) {
        return settings_reply(&state.settings, state);
    }
    settings_reply(&state.settings.without_secrets(), state)
}

fn history(call: &Call) -> HttpReply {
    HttpReply::json(StatusCode::OK, &status::http::history(&call.status))
}

fn site(call: &Call) -> HttpReply {
    if call.status.state.identity.is_none() {
        return HttpReply::text(StatusCode::BAD_GATEWAY, "the cluster has not formed yet");
    }
    HttpReply::json(
        StatusCode::OK,
        &crate::features::sites::status::json(&call.status, call.http.lease.now()),
    )
}

fn connection_string(call: &Call) -> HttpReply {
    dsn(
        &call.status,
        call.http.lease.as_ref(),
        &query_of(call.request.uri()),
    )
}

fn prometheus_metrics(call: &Call) -> HttpReply {
    let text = metrics::render(
        &call.status,
        call.http.lease.as_ref(),
        call.http.forecast.as_ref(),
        &call.http.tls,
        wall_clock(),
        call.has_role(),
    );
    HttpReply {
        content_type: "text/plain; version=0.0.4; charset=utf-8",
        ..HttpReply::text(StatusCode::OK, text)
    }
}

fn liveness(call: &Call) -> HttpReply {
    HttpReply::status_only(is_alive(&call.status, call.http.lease.now()))
}

fn readiness(call: &Call) -> HttpReply {
    let limit = call.status.state.settings.maximum_lag_on_failover_bytes;
    let health = Health::of(&call.status, call.http.lease.as_ref());
    HttpReply::status_only(health.is_ready(&query_of(call.request.uri()), limit))
}

fn failsafe(_: &Call) -> HttpReply {
    HttpReply::text(StatusCode::BAD_GATEWAY, "failsafe mode is not supported")
}

async fn events(call: Call) -> Response {
    call.http.events(&call.request, call.epoch())
}

async fn page(call: Call) -> Response {
    call.http
        .page(&call.status, call.path(), call.restriction())
}

async fn snapshot(call: Call) -> Response {
    call.http.snapshot(&call.status, call.request).await
}

async fn switch_site(call: Call) -> Response {
    let epoch = call.epoch();
    let reply = call.http.site_switchover(call.request).await;
    reply.into_response(epoch)
}

async fn drills(call: Call) -> Response {
    let epoch = call.epoch();
    call.http.drills(call.request).await.into_response(epoch)
}

async fn handoff(call: Call) -> Response {
    let epoch = call.epoch();
    call.http.handoff(call.request).await.into_response(epoch)
}

async fn configure(call: Call) -> Response {
    let epoch = call.epoch();
    call.http.configure(call.request).await.into_response(epoch)
}

async fn submit(endpoint: Endpoint, call: Call) -> Response {
    let epoch = call.epoch();
    let Call { http, request, .. } = call;
    let by = actor(&request);
    let body = match read_body(request).await {
        Ok(body) => body,
        Err(reply) => return reply.into_response(epoch),
    };
    let forecast = http.forecast.as_ref();
    let (code, text) = writes::handle(endpoint, &body, &http.surveyor, forecast, &by).await;
    HttpReply::text(code, text).into_response(epoch)
}

async fn cancel_switchover(call: Call) -> Response {
    cancel(ScheduleSlot::Switchover, call).await
}

async fn cancel_restart(call: Call) -> Response {
    let slot = ScheduleSlot::Restart(call.status.me.clone());
    cancel(slot, call).await
}

async fn cancel(slot: ScheduleSlot, call: Call) -> Response {
    let epoch = call.epoch();
    let by = actor(&call.request);
    let (code, text) = schedule::cancel(slot, &call.http.cluster, by).await;
    HttpReply::text(code, text).into_response(epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_is_documented() {
        let reference = include_str!("../../../docs/reference/http.md");
        let openapi = include_str!("../../../docs/reference/openapi.yaml");
        let nested = ["/ui/state", "/snapshot/{uuid}", "/snapshot/{uuid}.tar"];
        for path in routes().into_iter().map(|(path, _)| path).chain(nested) {
            assert!(
                reference.contains(&format!(" {path}`")),
                "http.md lacks {path}"
            );
            assert!(
                openapi.contains(&format!("\n  {path}:\n")),
                "openapi.yaml lacks {path}"
            );
        }
    }

    /// The permission table treats a read of any other path as a health check, open to all.
    #[test]
    fn every_route_that_returns_data_is_in_the_permission_table() {
        let probes = ["liveness", "readiness"];
        let writes_only = [
            "switchover",
            "failover",
            "restart",
            "reload",
            "reinitialize",
        ];
        let known = [
            &crate::api::access::table::OPEN_SEGMENTS[..],
            &crate::api::access::table::READ_SEGMENTS[..],
            &probes[..],
            &writes_only[..],
        ]
        .concat();
        for (path, _) in routes() {
            assert!(known.contains(&&path[1..]), "{path}");
        }
    }

    #[test]
    fn only_repeated_leading_slashes_are_collapsed() {
        let collapsed = |path| with_one_leading_slash(&Uri::from_static(path));
        assert_eq!(
            collapsed("///dsn?role=any"),
            Some(Uri::from_static("/dsn?role=any"))
        );
        assert_eq!(collapsed("//"), Some(Uri::from_static("/")));
        assert_eq!(collapsed("/ui//state"), None);
        assert_eq!(collapsed("*"), None);
    }
}
