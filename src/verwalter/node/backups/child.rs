//! Runs a long program, such as restic or rsync, while the caller keeps checking whether it should continue.

use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use sys::{deadline, poll, process};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// restic needs this time after SIGINT to remove its lock.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_ERROR_BYTES: usize = 1 << 16;
/// restic 0.18 would otherwise retry wrong credentials for 15 minutes.
const MAX_OPEN_RETRIES: usize = 3;
const MAX_ERROR_LINES: usize = 3;

/// Is called several times per second. An error stops the program.
pub type ProgressCheck<'a> = &'a mut dyn FnMut() -> Result<(), String>;

/// Returns a check that fails after `timeout`.
pub fn time_limit(timeout: Duration) -> impl FnMut() -> Result<(), String> {
    let deadline = Instant::now() + timeout;
    move || {
        if Instant::now() < deadline {
            return Ok(());
        }
        Err(format!(
            "no result after {}",
            common::cli::units::duration(timeout)
        ))
    }
}

/// Dropping this value stops the program and its children.
pub struct WatchedChild(Child);

pub struct ChildOutput {
    pub exit_code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl WatchedChild {
    pub fn spawn(command: &mut Command) -> Result<WatchedChild, String> {
        let child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn();
        child.map(WatchedChild).map_err(|e| {
            format!(
                "cannot run {}: {e}; run `verwalter setup`",
                command.get_program().to_string_lossy()
            )
        })
    }

    /// Makes the program the first choice of the OOM killer, so that a backup cannot cost a service its memory.
    pub fn expendable(self) -> WatchedChild {
        let _ = std::fs::write(format!("/proc/{}/oom_score_adj", self.0.id()), "1000");
        self
    }

    pub fn take_stdin(&mut self) -> Option<std::process::ChildStdin> {
        self.0.stdin.take()
    }

    /// Collects the output until the program exits.
    pub fn finish(mut self, check: ProgressCheck) -> Result<ChildOutput, String> {
        let explain = |e| format!("cannot wait for a program: {e}");
        let pipes = [
            self.0.stdout.take().map(OwnedFd::from),
            self.0.stderr.take().map(OwnedFd::from),
        ];
        let mut pipes = Vec::from_iter(pipes.into_iter().flatten().map(File::from).enumerate());
        let (mut output, mut buffer) = ([Vec::new(), Vec::new()], [0; 1 << 16]);
        while !pipes.is_empty() {
            let fds = Vec::from_iter(pipes.iter().map(|(_, pipe)| pipe.as_fd()));
            let ready = poll::wait(&fds, Some(Instant::now() + CHECK_INTERVAL)).map_err(explain)?;
            let mut ready = ready.into_iter();
            pipes.retain_mut(|(index, pipe)| {
                if ready.next() != Some(true) {
                    return true;
                }
                let length = pipe.read(&mut buffer).unwrap_or_default();
                output[*index].extend(&buffer[..length]);
                length > 0
            });
            output[1].truncate(MAX_ERROR_BYTES);
            check_open_retries(&String::from_utf8_lossy(&output[1]))?;
            if let Err(reason) = check() {
                // A program that keeps retrying has already printed the cause.
                return Err(match summarize(&String::from_utf8_lossy(&output[1])).as_str() {
                    "" => reason,
                    cause => format!("{reason} ({cause})"),
                });
            }
        }
        let [stdout, stderr] = output.map(|bytes| String::from_utf8_lossy(&bytes).into());
        Ok(ChildOutput {
            exit_code: self.0.wait().map_err(explain)?.code(),
            stdout,
            stderr,
        })
    }
}

impl Drop for WatchedChild {
    fn drop(&mut self) {
        let pid = self.0.id() as i32;
        let mut has_exited = || !matches!(self.0.try_wait(), Ok(None));
        if has_exited() {
            return;
        }
        let _ = process::kill(pid, libc::SIGINT);
        if !deadline::wait_until(EXIT_TIMEOUT, CHECK_INTERVAL / 10, has_exited) {
            let _ = process::kill_group(pid, libc::SIGKILL);
            let _ = self.0.wait();
        }
    }
}

impl ChildOutput {
    /// Returns the standard output, or the first lines of the error output after a failure.
    pub fn into_result(self) -> Result<String, String> {
        match (self.exit_code, summarize(&self.stderr)) {
            (Some(0), _) => Ok(self.stdout),
            (None, _) => Err("the program was killed".into()),
            (Some(code), text) if text.is_empty() => Err(format!("the program exited with code {code}")),
            (_, text) => Err(text),
        }
    }
}

fn check_open_retries(stderr: &str) -> Result<(), String> {
    let retries = stderr
        .lines()
        .filter(|line| line.starts_with("Stat(<config/>) returned error"));
    match retries
        .filter_map(|line| line.split_once(": "))
        .nth(MAX_OPEN_RETRIES)
    {
        Some((_, cause)) => Err(format!("cannot open the repository: {cause}")),
        None => Ok(()),
    }
}

fn summarize(stderr: &str) -> String {
    if stderr.contains("REMOTE HOST IDENTIFICATION HAS CHANGED") {
        return "its SSH host key has changed; if you expect that, update your known_hosts and run `verwalter setup`, \
                with --backup-to for off-site storage"
            .into();
    }
    let lines = stderr
        .lines()
        .map(|line| line.trim().trim_start_matches("Fatal error: "))
        .filter(|line| !line.is_empty());
    Vec::from_iter(lines.take(MAX_ERROR_LINES).map(without_json)).join("; ")
}

/// With `--json`, newer versions of restic also print their errors as JSON.
fn without_json(line: &str) -> String {
    let error: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    let message = error["message"].as_str().or(error["error"]["message"].as_str());
    message.unwrap_or(line).replace('\n', "; ")
}

/// Runs `command` and returns its standard output.
pub fn run(command: &mut Command, check: ProgressCheck) -> Result<String, String> {
    WatchedChild::spawn(command)?.finish(check)?.into_result()
}
