//! Keeps large GraphQL queries off the threads that serve clients.
//!
//! `POST or WebSocket ─► **large_queries** ─► schema`. The library parses and checks a query at the
//! first poll of its answer, without a pause, which may take seconds. That poll runs on a thread
//! for blocking work, a few queries at a time. Later polls run in the task of the request.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use async_graphql::{Data, Executor, Pos, Request, Response};
use futures::stream::{self, BoxStream, StreamExt as _};
use meridian_gateways::http::HttpProblem;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::refused;

/// Size of a query, in bytes, whose checks cost about as much as a change of the thread.
const SMALL_BYTES_MAX: usize = 1 << 10;
/// Large queries that are checked at a time.
const CHECKED_MAX: usize = 2;
/// Size of all queries that are checked or wait for it, in bytes.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// Size as which a waiting query counts at least, in bytes. It limits their number.
const WAITING_BYTES_MIN: usize = 64 << 10;

type Answers = BoxStream<'static, Response>;

/// A schema whose large queries begin on another thread.
#[derive(Clone)]
pub(super) struct LargeQueries<E> {
    pub(super) schema: E,
    turns: Arc<Semaphore>,
    waiting_bytes: Arc<Semaphore>,
}

impl<E> LargeQueries<E> {
    pub(super) fn new(schema: E) -> Self {
        LargeQueries {
            schema,
            turns: Arc::new(Semaphore::new(CHECKED_MAX)),
            waiting_bytes: Arc::new(Semaphore::new(WAITING_BYTES_MAX)),
        }
    }

    /// Polls `answers` once on another thread, when it is the turn of their query of `bytes` bytes.
    fn begin(&self, mut answers: Answers, bytes: usize) -> Answers {
        let bytes = u32::try_from(bytes.max(WAITING_BYTES_MIN)).unwrap_or(u32::MAX);
        let Ok(room) = Arc::clone(&self.waiting_bytes).try_acquire_many_owned(bytes) else {
            return failure(format!(
                "{} MiB of large queries wait to be checked, the most that this node allows: try \
                 again in a moment",
                WAITING_BYTES_MAX >> 20
            ));
        };
        let turns = Arc::clone(&self.turns);
        // A task of its own, because a WebSocket is not polled while its client reads nothing, and
        // would keep its turn. The task ends with the set if the client leaves.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let turn = turns.acquire_owned().await;
            let first_poll = move || {
                let _until_the_end = (turn, room);
                match answers.poll_next_unpin(&mut Context::from_waker(Waker::noop())) {
                    Poll::Ready(Some(first)) => stream::iter([first]).chain(answers).boxed(),
                    Poll::Ready(None) => stream::empty().boxed(),
                    Poll::Pending => answers,
                }
            };
            tokio::task::spawn_blocking(first_poll).await
        });
        let begun = async move {
            match task.join_next().await {
                Some(Ok(Ok(answers))) => answers,
                Some(Ok(Err(error)) | Err(error)) => {
                    failure(format!("this node could not check the query: {error}"))
                }
                None => stream::empty().boxed(),
            }
        };
        stream::once(begun).flatten().boxed()
    }
}

impl<E: Executor> Executor for LargeQueries<E> {
    async fn execute(&self, request: Request) -> Response {
        let Some(bytes) = large_size(&request) else {
            return self.schema.execute(request).await;
        };
        let schema = self.schema.clone();
        let answer = stream::once(async move { schema.execute(request).await });
        let answer = self.begin(answer.boxed(), bytes).next().await;
        answer.unwrap_or_default()
    }

    fn execute_stream(&self, request: Request, session_data: Option<Arc<Data>>) -> Answers {
        let large = large_size(&request);
        let answers = self.schema.execute_stream(request, session_data);
        match large {
            Some(bytes) => self.begin(answers, bytes),
            None => answers,
        }
    }
}

/// The size of a query in bytes, unless it is small. Fragments can make a short text large.
fn large_size(request: &Request) -> Option<usize> {
    let query = &request.query;
    (query.len() > SMALL_BYTES_MAX || query.contains("fragment")).then_some(query.len())
}

/// The answer for a query that this node cannot check now.
fn failure(detail: String) -> Answers {
    let mut error = refused(HttpProblem::unavailable(detail)).into_server_error(Pos::default());
    error.locations.clear();
    stream::iter([Response::from_errors(vec![error])]).boxed()
}

#[cfg(test)]
mod tests {
    use async_graphql::{EmptyMutation, EmptySubscription, Object, Schema, value};
    use futures::FutureExt as _;

    use super::*;

    struct Threads;

    #[Object]
    impl Threads {
        /// The thread that began the query. The answer comes with a later poll.
        async fn thread(&self) -> String {
            let thread = this_thread();
            tokio::task::yield_now().await;
            thread
        }
    }

    fn this_thread() -> String {
        format!("{:?}", std::thread::current().id())
    }

    fn queries() -> LargeQueries<impl Executor> {
        LargeQueries::new(Schema::new(Threads, EmptyMutation, EmptySubscription))
    }

    fn request(bytes: usize) -> Request {
        Request::new(format!("{{ thread }}{}", " ".repeat(bytes - 10)))
    }

    #[tokio::test]
    async fn large_queries_begin_on_another_thread_over_both_transports() {
        let queries = queries();
        let here = value!({ "thread": this_thread() });
        assert_eq!(queries.execute(request(SMALL_BYTES_MAX)).await.data, here);
        let with_fragment = Request::new("{ ...F } fragment F on Threads { thread }");
        let streamed = queries.execute_stream(request(SMALL_BYTES_MAX + 1), None);
        let mut answers: Vec<Response> = streamed.collect().await;
        answers.push(queries.execute(request(SMALL_BYTES_MAX + 1)).await);
        answers.push(queries.execute(with_fragment).await);
        assert_eq!(answers.len(), 3);
        for answer in answers {
            assert!(answer.is_ok() && answer.data != here, "{answer:?}");
        }
    }

    #[tokio::test]
    async fn large_queries_wait_for_their_turn_and_too_many_are_refused() {
        let queries = queries();
        let turns = queries.turns.try_acquire_many(CHECKED_MAX as u32);
        let large = || queries.execute_stream(request(SMALL_BYTES_MAX + 1), None);
        let count = WAITING_BYTES_MAX / WAITING_BYTES_MIN;
        let mut waiting: Vec<Answers> = (0..count).map(|_| large()).collect();
        let refused = large().next().await.expect("an answer");
        assert!(refused.errors[0].message.starts_with("64 MiB of large"));
        assert!(queries.execute(request(10)).await.is_ok());
        waiting.truncate(1);
        assert!(waiting[0].next().now_or_never().is_none());
        drop(turns);
        assert!(waiting[0].next().await.expect("an answer").is_ok());
    }
}
