//! A type-erased sink, for a sink type that is chosen at run time.
//!
//! The sinks of this crate become one here, so that their code, and that of the libraries they use,
//! is compiled in this crate and not again in each program that starts them. Others use
//! [`AnySink::new`].

use futures::future::BoxFuture;

use crate::file::{BucketSink, FileSink};
use crate::grpc::GrpcSink;
use crate::kafka::KafkaSink;
use crate::mqtt::MqttSink;
use crate::redis::RedisSink;
use crate::sink::{Confirmed, Cursors, DestinationScope, Record, Sink, SinkError};
use crate::timescale::TimescaleSink;
use crate::webhook::WebhookSink;

/// Object-safe form of [`Sink`], so that the driver can hold a sink of any type.
pub(crate) trait DrivenSink: Send {
    fn scope(&self) -> DestinationScope;

    fn open<'a>(&'a mut self, shards: &'a [String]) -> BoxFuture<'a, Result<Cursors, SinkError>>;

    fn write<'a>(
        &'a mut self,
        batch: &'a [Record],
        cursors: &'a Cursors,
    ) -> BoxFuture<'a, Result<Confirmed, SinkError>>;

    fn idle(&mut self) -> BoxFuture<'_, SinkError>;

    fn resumed(&mut self);

    fn keeps_tables_right(&self) -> bool;

    fn take_late_dead_letters(&mut self) -> u64;

    fn notice(&self) -> Option<String>;

    fn test(&self) -> BoxFuture<'_, Result<String, SinkError>>;
}

impl<S: Sink> DrivenSink for S {
    fn scope(&self) -> DestinationScope {
        S::DESTINATION_SCOPE
    }

    fn open<'a>(&'a mut self, shards: &'a [String]) -> BoxFuture<'a, Result<Cursors, SinkError>> {
        Box::pin(Sink::open(self, shards))
    }

    fn write<'a>(
        &'a mut self,
        batch: &'a [Record],
        cursors: &'a Cursors,
    ) -> BoxFuture<'a, Result<Confirmed, SinkError>> {
        Box::pin(Sink::write_records(self, batch, cursors))
    }

    fn idle(&mut self) -> BoxFuture<'_, SinkError> {
        Box::pin(Sink::idle(self))
    }

    fn resumed(&mut self) {
        Sink::resumed(self);
    }

    fn keeps_tables_right(&self) -> bool {
        S::KEEPS_TABLES_RIGHT
    }

    fn take_late_dead_letters(&mut self) -> u64 {
        Sink::take_late_dead_letters(self)
    }

    fn notice(&self) -> Option<String> {
        Sink::notice(self)
    }

    fn test(&self) -> BoxFuture<'_, Result<String, SinkError>> {
        Box::pin(Sink::test(self))
    }
}

/// A sink of any type.
pub struct AnySink {
    pub(crate) kind: &'static str,
    pub(crate) sink: Box<dyn DrivenSink + Sync>,
}

impl AnySink {
    /// Erases the type of a sink.
    #[must_use]
    pub fn new<S: Sink + Sync>(sink: S) -> Self {
        AnySink {
            kind: S::KIND,
            sink: Box::new(sink),
        }
    }

    /// Whether each node has its own destination, or all nodes share one.
    #[must_use]
    pub fn destination_scope(&self) -> DestinationScope {
        self.sink.scope()
    }

    /// Checks the destination; see [`Sink::test`].
    ///
    /// # Errors
    /// Those of [`Sink::test`].
    pub async fn test(&self) -> Result<String, SinkError> {
        self.sink.test().await
    }
}

macro_rules! any_sink_from {
    ($($sink:ty)*) => {
        $(impl From<$sink> for AnySink {
            fn from(sink: $sink) -> Self {
                AnySink::new(sink)
            }
        })*
    };
}

any_sink_from!(BucketSink FileSink GrpcSink KafkaSink MqttSink RedisSink TimescaleSink WebhookSink);
