//! A tracker that sends each position as a request, over an HTTPS connection that it keeps.
//!
//! It has one request under way, and takes no positions while it has no connection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::plan::Plan;
use super::route::{REGIONS, Route};
use super::tracker::RECONNECT_DELAY_MS;
use super::{CONNECT_TIMEOUT, Fleet, dial};

struct HttpTracker {
    fleet: Arc<Fleet>,
    number: u32,
    plan: watch::Receiver<Plan>,
    random: Rng,
    route: Route,
}

/// Runs the tracker `number` for ever.
pub(super) async fn run(fleet: Arc<Fleet>, number: u32, plan: watch::Receiver<Plan>) {
    let mut random = Rng::with_seed(u64::from(number));
    let mut tracker = HttpTracker {
        fleet: Arc::clone(&fleet),
        number,
        plan,
        route: Route::new(number % REGIONS, &mut random),
        random,
    };
    fleet.wait_for_turn(number).await;
    let brokers = &fleet.options.http_brokers;
    while (tracker.plan.wait_for(|plan| plan.has_network(number)).await).is_ok() {
        let (broker, begun) = (
            brokers[tracker.random.usize(..brokers.len())],
            Instant::now(),
        );
        let connected = async {
            let stream = dial(number, broker).await?;
            stream.set_nodelay(true)?;
            fleet.tls.open(stream).await
        };
        match Box::pin(timeout(CONNECT_TIMEOUT, connected)).await {
            Ok(Ok(stream)) => {
                fleet.tally.delay("connect", begun.elapsed());
                fleet.tally.add_online(1);
                if tracker.serve(stream).await.is_err() {
                    fleet.tally.count("ended");
                }
                fleet.tally.add_online(-1);
            }
            Ok(Err(_)) | Err(_) => fleet.tally.count("refused"),
        }
        sleep(Duration::from_millis(
            tracker.random.u64(RECONNECT_DELAY_MS),
        ))
        .await;
    }
}

impl HttpTracker {
    /// Sends positions until the tracker has no network.
    async fn serve(&mut self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        let (fleet, number) = (&self.fleet, self.number);
        let mut interval = self.plan.borrow().interval;
        let mut due = Instant::now() + interval.mul_f64(self.random.f64());
        loop {
            sleep_until(due).await;
            let plan = *self.plan.borrow();
            if !plan.has_network(number) {
                return Ok(());
            }
            if !plan.is_parked {
                let ts_ms = fleet.clock_ms() - due.elapsed().as_millis() as u64;
                let payload = match fleet.stands(number) {
                    true => self.route.stand(ts_ms, &mut self.random),
                    false => (self.route).advance(ts_ms, interval.as_secs_f64(), &mut self.random),
                };
                post(&mut stream, number, &payload).await?;
                fleet.tally.delay("puback", due.elapsed());
                if !fleet.stands(number) {
                    fleet.tally.position(number, ts_ms);
                }
            }
            // After a change of the interval, the devices spread evenly over the new one.
            let is_changed = std::mem::replace(&mut interval, plan.interval) != plan.interval;
            let extra = if is_changed { self.random.f64() } else { 0.0 };
            due += interval.mul_f64(1.0 + extra);
        }
    }
}

/// Sends one position, and reads the answer. Any other status than 200 is an error.
async fn post(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    device: u32,
    payload: &str,
) -> io::Result<()> {
    let (region, length) = (device % REGIONS, payload.len());
    let request = format!(
        "POST /gps/r{region}/dev-{device} HTTP/1.1\r\nhost: localhost\r\n\
         content-length: {length}\r\n\r\n{payload}"
    );
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut answer = Vec::with_capacity(256);
    // Each answer ends with a JSON object.
    while !answer.ends_with(b"}") {
        if stream.read_buf(&mut answer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    match answer.starts_with(b"HTTP/1.1 200 ") {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&answer))),
    }
}
