//! How long a request may take until its answer begins.
//!
//! `guard ─► **time limit** ─► handler`. The work of a route must end before this limit, because
//! only the route can name the cause of a delay.

use std::time::Duration;

use axum::extract::{MatchedPath, Request};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use meridian_base::runtime;
use meridian_cluster::FINGERPRINT_TIMEOUT;
use meridian_gateways::http::HttpProblem;

/// Time limit of most requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// That of [`LONG_ROUTES`]: replicas read, and nodes are asked before and after that. The commands
/// of `meridian` wait 180 s for an answer, so this must stay below.
const LONG_TIMEOUT: Duration = FINGERPRINT_TIMEOUT.saturating_add(Duration::from_secs(30));
/// The routes whose own limits reach [`REQUEST_TIMEOUT`]. A mail may wait 40 s for its turn and
/// take 20 s or more, and the configuration has the limit of a sink.
pub(crate) const LONG_ROUTES: [&str; 4] = [
    "/api/v1/shards/{name}/verify",
    "/api/v1/alert-rules/{id}/test",
    "/api/v1/report-schedules/{id}/test",
    "/api/v1/sinks/{name}/test",
];

/// The time limit of a request that the router has seen.
pub(crate) fn of(request: &Request) -> Duration {
    match request.extensions().get::<MatchedPath>() {
        Some(path) if LONG_ROUTES.contains(&path.as_str()) => LONG_TIMEOUT,
        _ => REQUEST_TIMEOUT,
    }
}

/// The answer to a request that has reached its `limit`.
pub(crate) fn exceeded(limit: Duration) -> HttpProblem {
    HttpProblem::unavailable(format!(
        "the request timed out after {} s, and a change may still take effect: look for the cause \
         with `meridian cluster status`, and try again",
        limit.as_secs()
    ))
}

/// Runs the handler of a request until its time limit.
pub(crate) async fn run(request: Request, next: Next) -> Response {
    let limit = of(&request);
    let answered = runtime::timeout(limit, next.run(request)).await;
    answered.unwrap_or_else(|_| exceeded(limit).into_response())
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::rc::Rc;
    use std::time::Instant;

    use axum::body::Body;
    use axum::routing::post;
    use axum::{Router, middleware};
    use futures::FutureExt as _;
    use futures::future::BoxFuture;
    use hyper::service::Service;
    use hyper_util::service::TowerToHyperService;

    use super::*;

    /// A clock that stands still. The timers up to `passed` expire at once, and no others.
    struct StoppedClock {
        now: Instant,
        passed: Duration,
    }

    impl runtime::World for StoppedClock {
        fn now(&self) -> Instant {
            self.now
        }

        fn wall_ms(&self) -> i64 {
            0
        }

        fn sleep_until(&self, at: Instant) -> BoxFuture<'static, ()> {
            match at <= self.now + self.passed {
                true => ready(()).boxed(),
                false => pending::<()>().boxed(),
            }
        }

        fn spawn(&self, _task: BoxFuture<'static, ()>) {
            unreachable!("the time limit starts no task");
        }
    }

    /// The status after `passed`, if the handler never answers. `None` while the request waits.
    fn status_after(uri: &str, passed: Duration) -> Option<u16> {
        let router: Router = Router::new()
            .route("/api/v1/shards/{name}/verify", post(pending::<()>))
            .route("/api/v1/reload", post(pending::<()>))
            .layer(middleware::from_fn(run));
        let request = axum::http::Request::post(uri).body(Body::empty()).unwrap();
        let now = Instant::now();
        runtime::live_in(Some(Rc::new(StoppedClock { now, passed })));
        let answer = Service::call(&TowerToHyperService::new(router), request).now_or_never();
        runtime::live_in(None);
        answer.map(|answer| answer.unwrap().status().as_u16())
    }

    #[test]
    fn a_comparison_waits_longer_than_its_replicas_read_and_other_requests_a_minute() {
        let (verify, seconds) = ("/api/v1/shards/hel/verify", Duration::from_secs);
        for (uri, passed, expected) in [
            ("/api/v1/reload", seconds(59), None),
            ("/api/v1/reload", seconds(60), Some(503)),
            (verify, FINGERPRINT_TIMEOUT + seconds(15), None),
            (verify, seconds(179), Some(503)),
        ] {
            assert_eq!(status_after(uri, passed), expected, "{uri} {passed:?}");
        }
    }
}
