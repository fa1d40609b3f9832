//! What a build shows on stderr: a line for each step that is done, with its time, and the warnings at the end. On a
//! terminal the running step has a live line, with the last that its programs have said.
//!
//! All that they say is kept in `build.log` beside the image. It is shown when a step fails, and with the setting
//! `verbose` at once.

use std::fs::File;
use std::io::{BufRead, BufReader, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::speech::Speech;
use crate::cli::output::{complain_in_colour, replace_line};
use crate::cli::units::{duration, seconds, size};
use crate::config::problem::shown;
use crate::sys::tty;

/// The live line is redrawn at most this often.
const REDRAW: Duration = Duration::from_millis(100);

/// Somebody who has begun a line and says nothing for so long may wait for an answer.
const QUESTION: Duration = Duration::from_millis(500);

/// Where there is no terminal a long step tells this often that it still runs: services that run builds end those that
/// are silent.
const SIGN_OF_LIFE: Duration = Duration::from_secs(60);

/// Name of the file with the output of a build.
const LOG: &str = "build.log";

/// Progress of the build of one container.
#[derive(Debug)]
pub struct Progress {
    container: String,
    total: usize,
    step: usize,
    title: String,
    step_start: Instant,
    terminal: bool,
    /// Programs write to stderr themselves.
    verbose: bool,
    /// The live line is on the screen now.
    live: bool,
    last_draw: Option<Instant>,
    last_sign: Instant,
    log: Option<Log>,
    speech: Speech,
    warnings: Vec<String>,
}

/// The file with the output of the build.
#[derive(Debug)]
struct Log {
    path: PathBuf,
    file: File,
    /// Where the output of the running step begins.
    step: u64,
}

impl Progress {
    /// Progress on stderr for a container with so many steps, whose output is kept in `dir`.
    pub fn new(container: &str, total: usize, dir: &Path, verbose: bool) -> Progress {
        let path = dir.join(LOG);
        let log = File::create(&path).map(|file| Log { path, file, step: 0 });
        Progress {
            container: container.to_string(),
            total,
            step: 0,
            title: String::new(),
            step_start: Instant::now(),
            terminal: tty::is_terminal(std::io::stderr().as_fd()),
            // Without a place to keep what programs say it has to be said at once.
            verbose: verbose || log.is_err(),
            live: false,
            last_draw: None,
            last_sign: Instant::now(),
            log: log.ok(),
            speech: Speech::default(),
            warnings: Vec::new(),
        }
    }

    /// The next step begins.
    pub fn step(&mut self, title: &str) {
        self.clear();
        self.step += 1;
        self.title = title.to_string();
        self.step_start = Instant::now();
        self.last_sign = self.step_start;
        self.last_draw = None;
        self.speech = Speech::default();
        if let Some(log) = &mut self.log {
            let _ = writeln!(log.file, "# {title}");
            log.step = log.file.stream_position().unwrap_or_default();
        }
        match (self.verbose, self.terminal) {
            (true, _) => crate::tell!("{}", self.prefix()),
            (false, true) => self.draw(""),
            (false, false) => {}
        }
    }

    /// The step is done.
    pub fn done(&mut self) {
        self.clear();
        crate::tell!("{}  {}", self.prefix(), duration(self.step_start.elapsed()));
    }

    /// The step has failed: all that its programs have said is shown, if it was not.
    pub fn failed(&mut self) {
        self.clear();
        self.tell_warnings();
        if self.verbose || self.step == 0 {
            return;
        }
        crate::tell!("{}  {}", self.prefix(), duration(self.step_start.elapsed()));
        let Some(log) = &self.log else { return };
        let opened = File::open(&log.path).and_then(|mut file| {
            file.seek(SeekFrom::Start(log.step))?;
            Ok(BufReader::new(file))
        });
        let Ok(mut said) = opened else { return };
        let mut line = Vec::new();
        while said.read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
            complain_in_colour(&(super::speech::seen(&line) + "\n"));
            line.clear();
        }
    }

    /// The steps are done, and what follows is none.
    pub fn end(&mut self) {
        self.clear();
        self.tell_warnings();
    }

    /// So many steps were done in an earlier build.
    pub fn skip(&mut self, steps: usize) {
        self.step = steps;
        if steps > 0 {
            let range = if steps == 1 {
                "1".into()
            } else {
                format!("1-{steps}")
            };
            self.note(&format!("{} [{range}/{}] cached", self.container, self.total));
        }
    }

    /// Whether programs may write to stderr themselves.
    pub fn is_verbose(&self) -> bool {
        self.verbose
    }

    /// A program has said something.
    pub fn hear(&mut self, said: &[u8]) {
        if let Some(log) = &mut self.log {
            // A full disk will fail the step itself.
            let _ = log.file.write_all(said);
        }
        self.speech.hear(said);
        if self.terminal && self.last_draw.is_none_or(|at| at.elapsed() >= REDRAW) {
            self.draw_speech();
        }
    }

    /// When [`Progress::wake`] wants to be called if nobody says anything until then.
    pub fn next_wake(&self) -> Option<Instant> {
        match self.terminal {
            true => self.speech.waits_since().map(|since| since + QUESTION),
            false => Some(self.last_sign + SIGN_OF_LIFE),
        }
    }

    /// Nobody has said anything for a while.
    pub fn wake(&mut self) {
        if !self.terminal {
            self.last_sign = Instant::now();
            let last = self.speech.last();
            let colon = if last.is_empty() { "" } else { ": " };
            let time = duration(self.step_start.elapsed());
            crate::tell!("{}  still running after {time}{colon}{last}", self.prefix());
            return;
        }
        // It may be a question, with its answers in the lines before it.
        if let Some((before, question)) = self.speech.question() {
            replace_line("");
            before
                .iter()
                .for_each(|line| complain_in_colour(&format!("{line}\n")));
            replace_line(&question);
            self.live = true;
        }
    }

    /// Part of the step's work is done: so many bytes of perhaps so many.
    pub fn bytes(&mut self, what: &str, done: u64, total: Option<u64>) {
        if !self.terminal || self.last_draw.is_some_and(|t| t.elapsed() < REDRAW) {
            return;
        }
        let amount = match total {
            Some(total) if total > 0 => format!(
                "{what} {} of {} ({}%)",
                size(done),
                size(total),
                done.saturating_mul(100) / total
            ),
            _ => format!("{what} {}", size(done)),
        };
        self.draw(&amount);
    }

    /// A line at once, for what the user should know now.
    pub fn note(&mut self, text: &str) {
        self.clear();
        crate::tell!("{text}");
    }

    /// A line `warning: …` after the last step.
    pub fn warn(&mut self, text: &str) {
        let text = format!("warning: {text}");
        if !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }

    /// A line `hint: …` that belongs to the last warning.
    pub fn hint(&mut self, text: &str) {
        self.warnings.push(format!("hint: {text}"));
    }

    fn tell_warnings(&mut self) {
        let warnings = std::mem::take(&mut self.warnings);
        warnings.iter().for_each(|text| crate::tell!("{text}"));
    }

    /// Removes the live line.
    pub fn clear(&mut self) {
        if self.live {
            replace_line("");
            self.live = false;
        }
    }

    fn prefix(&self) -> String {
        let text = format!("{} [{}/{}] {}", self.container, self.step, self.total, self.title);
        shown(&text)
    }

    fn draw_speech(&mut self) {
        let last = self.speech.last();
        self.draw(&last);
    }

    fn draw(&mut self, what: &str) {
        let elapsed = seconds(self.step_start.elapsed().as_secs());
        let line = format!("{}  {elapsed}  {what}", self.prefix());
        let width = terminal_width().saturating_sub(1);
        let line: String = line.chars().take(width).collect();
        replace_line(&line);
        self.live = true;
        self.last_draw = Some(Instant::now());
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.end();
    }
}

fn terminal_width() -> usize {
    tty::width(std::io::stderr().as_fd()).map_or(80, usize::from)
}
