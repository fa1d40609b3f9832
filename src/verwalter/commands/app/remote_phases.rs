//! Draws the output of a data operation as phases. The node has no terminal, and prints a plain line for each step.

use std::io::{self, Write};

use common::cli::output::{print_line, Tone};
use common::cli::phases;

#[derive(Default)]
pub struct RemotePhases {
    partial_line: Vec<u8>,
    /// A line that is the verdict if the operation ends with it.
    last_result: Option<String>,
}

impl RemotePhases {
    pub fn show(&mut self, line: &str) {
        self.last_result.take().inspect(|line| print_line(line));
        let first_word = line.split(' ').next().unwrap_or_default();
        let suffix = line.strip_suffix(')').and_then(|text| text.rsplit_once(" ("));
        if suffix
            .is_some_and(|(_, duration)| duration.chars().all(|c| c.is_ascii_digit() || "hms".contains(c)))
        {
            // The node repeats such a line with its duration while a step lasts.
            phases::show_progress(&[line.into()]);
        } else if first_word.ends_with("ing") {
            phases::finish();
            phases::begin(line);
        } else if line.contains(" is running with its data ")
            || first_word == "backup" && line.contains(" is on ")
        {
            self.last_result = Some(line.into());
        } else {
            print_line(line);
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
