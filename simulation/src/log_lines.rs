//! Puts the log lines of the brokers between the events of a run.

use std::fmt::{self, Write as _};
use std::sync::Arc;

use tracing::field::Field;
use tracing::subscriber::DefaultGuard;
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::sim::Sim;

/// Records the lines of this thread until the result is dropped, if `sim` records its events.
#[must_use]
pub fn record(sim: &Arc<Sim>) -> Option<DefaultGuard> {
    let log_lines = sim.records_events().then(|| LogLines(Arc::clone(sim)));
    log_lines.map(tracing::subscriber::set_default)
}

/// Records each line with the number of its node.
struct LogLines(Arc<Sim>);

impl Subscriber for LogLines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_ours = metadata.target().starts_with("meridian");
        metadata.is_event() && is_ours && *metadata.level() <= Level::DEBUG
    }

    fn event(&self, event: &Event<'_>) {
        let (node, level) = (self.0.current_node(), event.metadata().level());
        let mut line = format!("node {node} logs {level}");
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            write!(line, " {field}={value:?}").expect("a string takes any text");
        });
        self.0.record(|| line);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
