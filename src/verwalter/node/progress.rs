//! Sends the progress of a data operation or a rehearsal to the client of this process's SSH session.

use std::sync::atomic::{AtomicBool, Ordering};

use common::cli::output::print_line;
use verwalter_model::ssh::progress::ProgressEvent;

/// A process serves one session.
static WANTS_EVENTS: AtomicBool = AtomicBool::new(false);

/// Chooses between JSON events and plain lines, which are the default.
pub fn use_events(wants_events: bool) {
    WANTS_EVENTS.store(wants_events, Ordering::Relaxed);
}

pub fn begin_phase(title: impl Into<String>) {
    send(ProgressEvent::Phase(title.into()));
}

pub fn send(event: ProgressEvent) {
    match event {
        _ if WANTS_EVENTS.load(Ordering::Relaxed) => print_line(&serde_json::json!(event).to_string()),
        ProgressEvent::Outcome(text) => print_line(&text),
        ProgressEvent::Phase(_) | ProgressEvent::Pending { .. } => common::report!("{event}"),
    }
}
