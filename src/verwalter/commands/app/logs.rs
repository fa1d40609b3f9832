//! `verwalter app logs`, which reads an application's log from every node over ssh and merges the lines.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use common::cli::output::{print_colored, stdout_error};
use sys::calendar::UtcDateTime;
use sys::poll;
use sys::time::UnixTime;
use verwalter_model::application::request_log;
use verwalter_model::failure::{CommandFailure, CommandResult, check_exit_code};
use verwalter_model::ssh::requests::{
    ApplicationLogCursor, ApplicationLogMessage, ApplicationLogQuery, ApplicationSshAction,
};

use super::ssh;
use super::target::ApplicationTarget;
use crate::transport::ConnectError;
use crate::transport::openssh::{SSH_FAILURE, failure_reason, is_key_refusal, spawn_error};

/// Time for which new lines are collected from all nodes before they are sorted and printed.
const MERGE_INTERVAL: Duration = Duration::from_millis(250);
/// Time for which `--follow` waits for the old lines of a slow node before it prints those of the others.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(3);
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(10);
const READ_BUFFER_BYTES: usize = 64 << 10;
/// The exit code of a node that has received the request and cannot serve it.
const EXIT_REFUSED: i32 = 1;

#[derive(Clone, Copy, Default)]
pub enum LogLineFormat {
    /// The time, the node, the instance and the text. Only this format shows starts and exits.
    #[default]
    Full,
    TimeAndText,
    Text,
}

/// The connection to one node's log.
#[derive(Default)]
struct NodeLogStream {
    node: String,
    host: String,
    /// `None` selects all processes.
    process: Option<String>,
    format: LogLineFormat,
    ssh: Option<Child>,
    /// Received bytes that do not form a complete message yet.
    buffer: Vec<u8>,
    /// The formatted lines that have not been printed, each with the time by which it is merged.
    lines: VecDeque<(UnixTime, String)>,
    /// The number of old lines that the node has announced.
    backlog_lines: Option<usize>,
    cursor: Option<ApplicationLogCursor>,
    /// Whether the node has sent its old lines.
    is_caught_up: bool,
    /// The number of connections that have failed since the last message.
    failures: u32,
    retry_at: Option<Instant>,
    /// The reason why the node has just refused the key or the request.
    refusal: Option<String>,
}

/// A number of lines for each `process` of the streams.
type LineCounts = BTreeMap<Option<String>, usize>;

/// Prints the log of the processes `names` or of all, and returns 1 if the log of a node is missing.
pub fn print(
    target: &ApplicationTarget,
    names: &[String],
    query: &ApplicationLogQuery,
    format: LogLineFormat,
    has_default_tail: bool,
) -> CommandResult {
    let view = target.query()?;
    let (application, processes) = (&target.application, &view.overview.processes);
    if let Some(unknown) = names
        .iter()
        .filter(|name| *name != request_log::PROCESS_NAME)
        .find(|name| !processes.is_empty() && !processes.contains_key(*name))
    {
        let declared = processes.iter().filter(|(_, process)| process.runs_as.is_none());
        let names = Vec::from_iter(declared.map(|(name, _)| name.as_str())).join(", ");
        return Err(
            CommandFailure::new(format!("{application} has no process {unknown:?}"))
                .with_next_step(format!("its processes are: {names}")),
        );
    }
    // Every node is read, because a release can move an instance to any of them.
    let mut streams = Vec::new();
    let mut selected = BTreeSet::from_iter(names.iter().map(Some));
    if selected.is_empty() {
        selected.insert(None);
    }
    for (node, host) in &view.hosts {
        for process in &selected {
            let mut stream = NodeLogStream::default();
            stream.node.clone_from(node);
            stream.host.clone_from(host);
            stream.process = process.cloned();
            stream.format = format;
            stream.connect(target, query.clone())?;
            streams.push(stream);
        }
    }
    // A node that was unreachable at the start later sends the lines that it has written since then.
    let start = ApplicationLogCursor {
        time: UnixTime::from_secs(UnixTime::now().as_secs()),
        count: 0,
    };
    if print_backlog(&mut streams, query)? >= query.tail && has_default_tail && !query.follow {
        common::report!(
            "note: these are the last {} lines; use --since or --tail for more",
            query.tail
        );
    }
    if !query.follow || streams.iter().all(|stream| stream.ssh.is_none()) {
        return check_exit_code(streams.iter().any(|stream| stream.failures > 0).into());
    }
    while !poll::has_hung_up(io::stdout().as_fd()) {
        let deadline = Instant::now() + MERGE_INTERVAL;
        while Instant::now() < deadline {
            receive(&mut streams, |_| true, query, Some(deadline))?;
        }
        print_lines(merge(&mut streams, |_| false, &mut LineCounts::new()))?;
        for stream in &mut streams {
            if stream.retry_at.take_if(|at| *at <= deadline).is_some() {
                let after = stream.cursor.or(query.since.is_none().then_some(start));
                // While no entry node is reachable, the stream's first failure has already been reported.
                if let Err(error) = stream.connect(
                    target,
                    ApplicationLogQuery {
                        after,
                        ..query.clone()
                    },
                ) {
                    stream.disconnect(true);
                    stream.refusal = match error {
                        ConnectError::KeyRefused(reason) => Some(reason),
                        ConnectError::Other(_) => None,
                    };
                }
            }
        }
        if let Some(reason) = take_final_refusal(&mut streams) {
            return Err(CommandFailure::new(format!(
                "cannot follow the log of {application}, because the cluster refuses the request"
            ))
            .with_next_step(format!(
                "check whether the key {} is revoked or has expired\n  {reason}",
                target.key_file.display()
            )));
        }
    }
    Ok(())
}

/// Returns a new refusal if no other node serves its log. An outage alone is retried without a limit.
fn take_final_refusal(streams: &mut [NodeLogStream]) -> Option<String> {
    let mut refusals = Vec::from_iter(streams.iter_mut().filter_map(|stream| stream.refusal.take()));
    refusals
        .pop()
        .filter(|_| streams.iter().all(|stream| stream.failures > 0))
}

/// Prints the last `tail` old lines of each selected process, and returns the most lines that the nodes had for one.
///
/// A node is read only when the merge needs its next line, so memory use does not depend on the number of lines.
fn print_backlog(streams: &mut [NodeLogStream], query: &ApplicationLogQuery) -> Result<usize, String> {
    let deadline = query.follow.then(|| Instant::now() + BACKLOG_TIMEOUT);
    let is_loading = |stream: &NodeLogStream| stream.ssh.is_some() && !(query.follow && stream.is_caught_up);
    // The first message of each node has its number of lines.
    let is_uncounted = |stream: &NodeLogStream| is_loading(stream) && stream.backlog_lines.is_none();
    while streams.iter().any(is_uncounted) && deadline.is_none_or(|deadline| Instant::now() < deadline) {
        receive(streams, is_uncounted, query, deadline)?;
    }
    let mut totals = LineCounts::new();
    for stream in &*streams {
        let total = totals.entry(stream.process.clone()).or_default();
        *total = total.saturating_add(stream.backlog_lines.unwrap_or(stream.lines.len()));
    }
    let most = totals.values().copied().max().unwrap_or(0);
    let excess = totals
        .into_iter()
        .map(|(process, total)| (process, total.saturating_sub(query.tail)));
    let mut excess = LineCounts::from_iter(excess);
    let is_awaited = |stream: &NodeLogStream| {
        is_loading(stream) && stream.backlog_lines.is_some() && stream.lines.is_empty()
    };
    loop {
        print_lines(merge(streams, is_awaited, &mut excess))?;
        if !streams.iter().any(is_awaited) {
            return Ok(most);
        }
        receive(streams, is_awaited, query, None)?;
    }
}

/// Waits until one of the selected nodes sends data or disconnects, or until `deadline`.
fn receive(
    streams: &mut [NodeLogStream],
    is_selected: impl Fn(&NodeLogStream) -> bool,
    query: &ApplicationLogQuery,
    deadline: Option<Instant>,
) -> Result<(), String> {
    let selected = streams
        .iter_mut()
        .filter(|stream| stream.ssh.is_some() && is_selected(stream));
    let selected = Vec::from_iter(selected);
    let outputs = selected
        .iter()
        .filter_map(|stream| stream.ssh.as_ref()?.stdout.as_ref());
    let ready = poll::wait(&Vec::from_iter(outputs.map(AsFd::as_fd)), deadline);
    let ready = ready.map_err(|e| format!("cannot wait for ssh: {e}"))?;
    let mut bytes = vec![0; READ_BUFFER_BYTES];
    for (stream, _) in selected.into_iter().zip(ready).filter(|(_, is_ready)| *is_ready) {
        let output = stream.ssh.as_mut().and_then(|ssh| ssh.stdout.as_mut());
        match output.map(|output| output.read(&mut bytes)) {
            Some(Ok(count @ 1..)) => stream.add_received(&bytes[..count]),
            _ => stream.disconnect(query.follow),
        }
    }
    Ok(())
}

/// Takes lines in the order of their time, until a node's next line is awaited. Each node's lines keep their order.
/// The first `excess` lines of each process are dropped.
fn merge(
    streams: &mut [NodeLogStream],
    is_awaited: impl Fn(&NodeLogStream) -> bool,
    excess: &mut LineCounts,
) -> Vec<String> {
    let mut lines = Vec::new();
    while !streams.iter().any(&is_awaited) {
        let pending = streams.iter_mut().filter(|stream| !stream.lines.is_empty());
        let Some(earliest) = pending.min_by_key(|stream| stream.lines.front().map(|(time, _)| *time)) else {
            break;
        };
        let line = earliest.lines.pop_front().map(|(_, line)| line);
        match excess.get_mut(&earliest.process) {
            Some(count) if *count > 0 => *count -= 1,
            _ => lines.extend(line),
        }
    }
    lines
}

fn print_lines(lines: Vec<String>) -> Result<(), String> {
    // Each line is printed separately, so that its colors end with it.
    lines
        .iter()
        .try_for_each(|line| print_colored(line))
        .map_err(stdout_error)
}

impl NodeLogStream {
    fn connect(
        &mut self,
        target: &ApplicationTarget,
        mut query: ApplicationLogQuery,
    ) -> Result<(), ConnectError> {
        query.process.clone_from(&self.process);
        let mut command = ssh::command(
            target,
            &self.node,
            &self.host,
            ApplicationSshAction::Logs(query),
            false,
        )?;
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        self.ssh = Some(command.spawn().map_err(spawn_error)?);
        self.buffer.clear();
        Ok(())
    }

    fn add_received(&mut self, bytes: &[u8]) {
        self.buffer.extend(bytes);
        let end = self.buffer.iter().rposition(|byte| *byte == b'\n');
        let complete = Vec::from_iter(self.buffer.drain(..end.map_or(0, |end| end + 1)));
        let messages = complete.split(|byte| *byte == b'\n').map(serde_json::from_slice);
        for ApplicationLogMessage {
            cursor,
            line,
            backlog_lines,
        } in messages.flatten()
        {
            if std::mem::take(&mut self.failures) > 0 {
                common::report!("reconnected to {}", self.node);
            }
            self.cursor = Some(cursor);
            self.backlog_lines = self.backlog_lines.or(backlog_lines);
            self.is_caught_up |= line.is_none();
            let Some(line) = line else { continue };
            let time = cursor.time.max(line.time);
            let printed_time = if line.time == UnixTime::ZERO {
                time
            } else {
                line.time
            };
            let printed_time = UtcDateTime::from_seconds(printed_time.as_secs() as i64);
            let source = format!("{} {}", self.node, line.instance);
            // A filter such as grep would hide the marker, and the search would appear complete.
            if line.reports_missing_lines()
                && !(matches!(self.format, LogLineFormat::Full) && io::stdout().is_terminal())
            {
                common::report!("note: {printed_time} {}: {}", self.node, line.text);
            }
            let text = if line.is_marker {
                format!("----- {} -----", line.text)
            } else {
                line.text
            };
            let text = match self.format {
                LogLineFormat::Full => format!("{printed_time} {}: {text}\n", source.trim_end()),
                // The empty entry keeps the number of lines that the node has announced.
                _ if line.is_marker => String::new(),
                LogLineFormat::TimeAndText => format!("{printed_time} {text}\n"),
                LogLineFormat::Text => format!("{text}\n"),
            };
            self.lines.push_back((time, text));
        }
    }

    /// Collects the result of `ssh`, which has closed its output. Reports the first of a series of failures.
    fn disconnect(&mut self, is_following: bool) {
        let output = self.ssh.take().and_then(|ssh| ssh.wait_with_output().ok());
        let (code, stderr) =
            output.map_or((None, Vec::new()), |output| (output.status.code(), output.stderr));
        if code == Some(0) && self.is_caught_up && !is_following {
            return;
        }
        let reason = failure_reason(&stderr);
        if self.failures == 0 {
            let hint = (code == Some(SSH_FAILURE)).then(|| format!("; {}", ssh::failure_hint(&self.host)));
            common::report!(
                "cannot read the log of {}: {reason}{}",
                self.node,
                hint.unwrap_or_default()
            );
        }
        self.refusal = (code == Some(EXIT_REFUSED) || is_key_refusal(&reason)).then_some(reason);
        self.failures += 1;
        self.retry_at = Some(Instant::now() + (MIN_RETRY_INTERVAL * self.failures).min(MAX_RETRY_INTERVAL));
    }
}

impl Drop for NodeLogStream {
    fn drop(&mut self) {
        if let Some(ssh) = &mut self.ssh {
            let _ = ssh.kill().and_then(|()| ssh.wait());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a stream that has received `lines`, given as second and text, one byte at a time.
    fn stream(node: &str, lines: &[(u64, &str)]) -> NodeLogStream {
        let (mut stream, mut cursor) = (NodeLogStream::default(), ApplicationLogCursor::default());
        stream.node = node.into();
        for (second, text) in lines {
            let time = UnixTime::from_secs(*second);
            cursor.advance(time);
            let message =
                json!({"cursor": cursor, "line": {"time": time, "instance": "web.0", "text": text}});
            format!("{message}\n")
                .bytes()
                .for_each(|byte| stream.add_received(&[byte]));
        }
        assert_eq!(stream.cursor, Some(cursor));
        stream
    }

    #[test]
    fn lines_are_merged_by_time_and_keep_the_order_of_their_node() {
        let alpha = stream("alpha", &[(1, "dropped"), (3, "z"), (2, "late"), (5, "é")]);
        let mut streams = [alpha, stream("beta", &[(2, "first"), (4, "b")])];
        assert_eq!(
            merge(&mut streams, |_| false, &mut [(None, 1)].into()),
            [
                "1970-01-01T00:00:02Z beta web.0: first\n",
                "1970-01-01T00:00:03Z alpha web.0: z\n",
                "1970-01-01T00:00:02Z alpha web.0: late\n",
                "1970-01-01T00:00:04Z beta web.0: b\n",
                "1970-01-01T00:00:05Z alpha web.0: é\n",
            ]
        );
        assert!(merge(&mut streams, |_| false, &mut [].into()).is_empty());
    }

    #[test]
    fn a_busy_service_does_not_displace_the_lines_of_another_one() {
        let mut streams = [
            stream("alpha", &[(1, "quiet")]),
            stream("alpha", &[(2, "dropped"), (3, "busy")]),
        ];
        streams[1].process = Some("web".into());
        let lines = merge(&mut streams, |_| false, &mut [(Some("web".into()), 1)].into());
        assert_eq!(
            Vec::from_iter(lines.iter().filter_map(|line| line.split(": ").nth(1))),
            ["quiet\n", "busy\n"]
        );
    }

    #[test]
    fn a_refusal_is_final_only_if_no_node_serves_its_log() {
        let mut streams = [stream("alpha", &[(1, "a")]), stream("beta", &[(2, "b")])];
        streams[0].failures = 1;
        streams[0].refusal = Some("revoked".into());
        assert_eq!(take_final_refusal(&mut streams), None);
        streams[1].failures = 1;
        assert_eq!(take_final_refusal(&mut streams), None);
        streams[0].refusal = Some("revoked".into());
        assert_eq!(take_final_refusal(&mut streams).as_deref(), Some("revoked"));
    }

    #[test]
    fn the_merge_waits_for_a_node_that_may_send_an_earlier_line() {
        let mut streams = [
            stream("alpha", &[(1, "a"), (5, "c")]),
            stream("beta", &[(2, "b")]),
        ];
        assert_eq!(
            merge(&mut streams, |stream| stream.lines.is_empty(), &mut [].into()).len(),
            2
        );
        assert_eq!(streams[0].lines.len(), 1);
    }
}
