//! Shows a long command as one line for each phase, followed by a verdict.
//!
//! On a terminal, the current phase is a live line with its progress and duration. Elsewhere, each line is appended
//! once, without a mark or a duration.

use std::io::{self, IsTerminal};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::output::{Tone, paint, print_colored, print_line, show_live_lines};
use super::units;

/// A caller that blocks for longer should call [`tick`] at this interval.
pub const TICK_INTERVAL: Duration = Duration::from_millis(500);

struct CurrentPhase {
    title: Option<String>,
    /// The start of this phase, or else the end of the previous one.
    since: Option<Instant>,
}

fn current() -> MutexGuard<'static, CurrentPhase> {
    static CURRENT: Mutex<CurrentPhase> = Mutex::new(CurrentPhase {
        title: None,
        since: None,
    });
    CURRENT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A program such as `tee` would write its lines into the live line, so both streams must be terminals.
pub fn is_live() -> bool {
    io::stdout().is_terminal() && io::stderr().is_terminal()
}

/// Starts the clock of a phase whose only line comes at its end.
pub fn start_clock() {
    current().since = Some(Instant::now());
}

/// Starts a phase with a title such as `stopping the services`.
pub fn begin(title: &str) {
    if !is_live() {
        return print_line(title);
    }
    start_clock();
    current().title = Some(title.into());
    tick();
}

/// Updates the duration of the current phase.
pub fn tick() {
    let phase = current();
    if let Some((title, since)) = phase.title.as_ref().zip(phase.since) {
        show_live_lines(&[format!("{title} ({})", units::seconds(since.elapsed().as_secs()))]);
    }
}

/// Shows `lines` instead of the title of the current phase, until the next output.
pub fn show_progress(lines: &[String]) {
    if is_live() {
        show_live_lines(lines);
    }
}

/// Marks the current phase as successful under its title.
pub fn finish() {
    let title = current().title.take();
    title.inspect(|title| complete(title));
}

/// Ends the current phase with a result such as `job migrate succeeded`.
pub fn complete(result: &str) {
    let since = current().since.replace(Instant::now());
    abandon();
    if !is_live() {
        return print_line(result);
    }
    let duration = since.map(|since| format!(" ({})", units::duration(since.elapsed())));
    let line = marked(Tone::Success, result) + &paint(Tone::Quiet, &duration.unwrap_or_default());
    let _ = print_colored(&(line + "\n"));
}

/// Erases the current phase, because an error message takes its place.
pub fn abandon() {
    current().title = None;
    show_live_lines(&[]);
}

/// Runs `work` as one phase.
pub fn run<T, E>(title: &str, work: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    begin(title);
    work().inspect(|_| finish()).inspect_err(|_| abandon())
}

/// Returns `text` with the mark of a result if the output is a terminal.
pub fn marked(tone: Tone, text: &str) -> String {
    let mark = match tone {
        _ if !is_live() => return text.into(),
        Tone::Success => "✔",
        Tone::Failure => "✘",
        Tone::Warning => "!",
        Tone::Quiet => "·",
    };
    format!("{} {text}", paint(tone, mark))
}

/// Prints the last line of a command. Scripts read it, so a terminal adds only its colour.
pub fn verdict(tone: Tone, text: &str) {
    abandon();
    match is_live() {
        true => drop(print_colored(&(paint(tone, text) + "\n"))),
        false => print_line(text),
    }
}
