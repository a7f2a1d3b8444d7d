//! The handle of a running sink: status, pause, replay and stop.
//!
//! `broker ─► **pipeline** ─► driver ─► sink`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::any::{AnySink, DrivenSink};
use crate::driver::Driver;
use crate::foreign_cursors::ForeignCursors;
use crate::pipeline_options::PipelineOptions;
use crate::replay::{ReplayError, ReplayRequest, ReplayState, ReplayStatus};
use crate::sink::{Cursors, EventSource, Sink};
use crate::status::{Lag, SinkState, SinkStatus, lock};

/// Interval at which the metrics for lag and state are updated.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// Finds the offsets of a replay in the event logs.
type Resolve = dyn Fn(&ReplayRequest) -> Result<ReplayStatus, ReplayError> + Send + Sync;

/// A running sink. Dropping this handle does not stop its task; [`Pipeline::stop`] does.
#[derive(Clone)]
pub struct Pipeline {
    status: Arc<Mutex<SinkStatus>>,
    lag: Arc<dyn Fn(&Cursors) -> Lag + Send + Sync>,
    resolve: Arc<Resolve>,
    /// The most recent replay, shared with the driver.
    replay: Arc<watch::Sender<Option<ReplayStatus>>>,
    paused: Arc<watch::Sender<bool>>,
    stop: Arc<watch::Sender<bool>>,
    task: Arc<tokio::sync::Mutex<Option<JoinHandle<()>>>>,
}

impl Pipeline {
    /// Starts a sink that reads the events of `source`.
    pub fn start<S: Sink, E: EventSource>(
        name: &str,
        sink: S,
        source: Arc<E>,
        options: PipelineOptions,
    ) -> Self {
        Self::drive(name, S::KIND, Box::new(sink), source, options)
    }

    /// Starts a sink whose type was erased.
    pub fn start_any<E: EventSource>(
        name: &str,
        sink: AnySink,
        source: Arc<E>,
        options: PipelineOptions,
    ) -> Self {
        Self::drive(name, sink.kind, sink.sink, source, options)
    }

    fn drive<E: EventSource>(
        name: &str,
        kind: &'static str,
        sink: Box<dyn DrivenSink>,
        source: Arc<E>,
        options: PipelineOptions,
    ) -> Self {
        let mut status = SinkStatus::new(name, kind);
        status.cursors.clone_from(&options.cursors);
        status.confirmed.clone_from(&options.cursors);
        let status = Arc::new(Mutex::new(status));
        let (paused, pause) = watch::channel(options.paused);
        let (stop, stopped) = watch::channel(false);
        let lag = {
            let source = Arc::clone(&source);
            Arc::new(move |cursors: &Cursors| Lag::of(&*source, cursors))
        };
        let resolve = {
            let source = Arc::clone(&source);
            Arc::new(move |request: &ReplayRequest| ReplayStatus::resolve(&*source, request))
        };
        let replay = Arc::new(watch::channel(None).0);
        let driver = Driver {
            replay: Arc::clone(&replay),
            name: name.to_owned(),
            sink,
            source,
            options,
            status: Arc::clone(&status),
            pause,
            stopped,
            turn: 0,
            repeat: None,
            events_max: usize::MAX,
            replay_retry: None,
            foreign: ForeignCursors::default(),
            interrupted: None,
            order_notice: None,
        };
        let pipeline = Pipeline {
            status,
            lag,
            resolve,
            replay,
            paused: Arc::new(paused),
            stop: Arc::new(stop),
            task: Arc::new(tokio::sync::Mutex::new(Some(tokio::spawn(driver.run())))),
        };
        tokio::spawn(measure(pipeline.clone()));
        pipeline
    }

    /// Returns the name of the sink.
    #[must_use]
    pub fn name(&self) -> String {
        lock(&self.status).name.clone()
    }

    /// Returns the current status of the sink.
    #[must_use]
    pub fn status(&self) -> SinkStatus {
        let mut status = lock(&self.status).clone();
        if *self.paused.borrow() {
            status.state = SinkState::Paused;
        }
        status.lag = (self.lag)(&status.cursors);
        status.replay.clone_from(&*self.replay.borrow());
        if let Some(replay) = status.replay.as_mut()
            && replay.is_under_way()
            && status.state != SinkState::Running
        {
            replay.state = ReplayState::Waiting;
        }
        status
    }

    /// Returns the first offset of `shard` that the sink has not passed; 0 if it is not known,
    /// because the destination has not reported its cursors yet.
    #[must_use]
    pub fn cursor(&self, shard: &str) -> u64 {
        lock(&self.status).cursors.get(shard).copied().unwrap_or(0)
    }

    /// Returns the offset of `shard` from which the sink would continue after a restart; 0 if it is
    /// not known. The log must keep all records from there on, also those that the sink skips:
    /// otherwise they would count as missed.
    #[must_use]
    pub fn confirmed_cursor(&self, shard: &str) -> u64 {
        let status = lock(&self.status);
        status.confirmed.get(shard).copied().unwrap_or(0)
    }

    /// Starts a replay: writes events again that the destination already has, between batches of
    /// new events. A replay ends with this process. The call may wait for the disk, because it
    /// reads the event logs.
    ///
    /// # Errors
    /// [`ReplayError`]. No replay was started then.
    pub fn replay(&self, request: &ReplayRequest) -> Result<ReplayStatus, ReplayError> {
        let replay = (self.resolve)(request)?;
        let mut is_new = false;
        self.replay.send_modify(|current| {
            is_new = !current.as_ref().is_some_and(ReplayStatus::is_under_way);
            if is_new {
                *current = Some(replay.clone());
            }
        });
        if is_new {
            Ok(replay)
        } else {
            Err(ReplayError::UnderWay)
        }
    }

    /// Stops the current replay. Returns `false` if there is none.
    pub fn stop_replay(&self) -> bool {
        self.replay.send_if_modified(|current| match current {
            Some(replay) if replay.is_under_way() => {
                replay.state = ReplayState::Stopped;
                true
            }
            _ => false,
        })
    }

    /// Pauses the sink after the batch in progress, or resumes it. A sink that is blocked or waits
    /// for its next attempt tries again at once; see also [`Sink::resumed`].
    pub fn set_paused(&self, paused: bool) {
        self.paused.send_replace(paused);
    }

    /// Stops the sink after the batch in progress. Cancels that batch if the destination does not
    /// confirm it soon.
    pub async fn stop(&self) {
        self.stop.send_replace(true);
        if let Some(task) = self.task.lock().await.take()
            && let Err(error) = task.await
        {
            tracing::error!(%error, "The task of a sink failed");
        }
    }
}

/// Updates the gauges from a separate task, so that they stay current while the sink hangs.
async fn measure(pipeline: Pipeline) {
    let name = pipeline.name();
    let events = metrics::gauge!("meridian_sink_lag_events", "sink" => name.clone());
    let seconds = metrics::gauge!("meridian_sink_lag_seconds", "sink" => name.clone());
    let states = SinkState::ALL.map(|state| {
        let gauge =
            metrics::gauge!("meridian_sink_state", "sink" => name.clone(), "state" => state.name());
        (state, gauge)
    });
    let mut stopped = pipeline.stop.subscribe();
    let mut tick = tokio::time::interval(MEASURE_INTERVAL);
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
        let status = pipeline.status();
        events.set(status.lag.events as f64);
        seconds.set(status.lag.seconds);
        for (state, gauge) in &states {
            gauge.set(f64::from(u8::from(status.state == *state)));
        }
    }
}
