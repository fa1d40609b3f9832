//! Draws the progress events of a data operation as phases, and prints the node's other lines unchanged.

use std::io::{self, Write};

use common::cli::output::{Tone, print_line};
use common::cli::phases;
use verwalter_model::ssh::progress::ProgressEvent;

#[derive(Default)]
pub struct RemotePhases {
    partial_line: Vec<u8>,
    /// A line that is the verdict if the operation ends with it.
    last_result: Option<String>,
}

impl RemotePhases {
    pub fn show(&mut self, line: &str) {
        self.last_result.take().inspect(|line| print_line(line));
        match serde_json::from_str(line) {
            Ok(ProgressEvent::Phase(title)) => {
                phases::finish();
                phases::begin(&title);
            }
            Ok(event @ ProgressEvent::Pending { .. }) => phases::show_progress(&[event.to_string()]),
            Ok(ProgressEvent::Outcome(text)) => self.last_result = Some(text),
            Err(_) => print_line(line),
        }
    }

    pub fn finish(self, has_succeeded: bool) {
        if has_succeeded {
            phases::finish();
        }
        phases::abandon();
        self.last_result
            .inspect(|line| phases::verdict(Tone::Success, line));
    }
}

impl Write for RemotePhases {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.partial_line.extend(part);
            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.partial_line);
                self.show(String::from_utf8_lossy(&line).trim_end());
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
