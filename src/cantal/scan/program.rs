//! What a process was started with: its command line, and where it publishes numbers.
//!
//! Both lie in its memory. Whoever reads them waits for as long as the process has that locked, which is for ever if it waits for
//! a dead disk meanwhile: so the helper does it.

use std::io;

use super::helper::Answer;
use crate::metrics::reader;
use crate::sys::proc::{number, variable, Proc};

/// Longest command line that is kept, and longest value of a variable, bytes.
const LONGEST: usize = 4096;

/// Which process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Program {
    pub pid: u32,
    /// Tells it from a later one with its number.
    pub start_time: u64,
}

/// What was found; empty where there is nothing, or we may not see it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Started<'a> {
    /// `CANTAL_PATH`.
    pub path: &'a [u8],
    /// `CANTAL_APPNAME`.
    pub name: &'a [u8],
    /// Words end with a NUL.
    pub command_line: &'a [u8],
}

impl Program {
    /// The question for the helper.
    pub fn to_message(self) -> Vec<u8> {
        self.pid.to_string().into_bytes()
    }

    /// The helper's answer to it. Errors: the process has ended.
    pub fn answer(message: &[u8], proc: &mut Proc) -> io::Result<Answer> {
        let pid: u32 = number(message).ok_or(io::ErrorKind::InvalidInput)?;
        let cut = |text: &[u8]| text.get(..LONGEST).unwrap_or(text).to_vec();
        let command_line = cut(proc.read(pid, "cmdline")?);
        let environment = proc.read(pid, "environ").unwrap_or_default();
        let get = |name| cut(variable(environment, name).unwrap_or_default());
        let (mut path, name) = (get("CANTAL_PATH"), get("CANTAL_APPNAME"));
        // Servers write their state into their title, and the environment was where it goes.
        if path.is_empty() && is_overwritten(environment) {
            let maps = proc.read_all(&format!("{pid}/maps")).unwrap_or_default();
            path = cut(reader::mapped(maps).next().unwrap_or_default());
        }
        Ok(Answer {
            text: [path, name, command_line].join(&0),
            files: Vec::new(),
        })
    }
}

/// What is left of it is the end of a title, which may have a `=` too, and what fills the rest.
fn is_overwritten(environment: &[u8]) -> bool {
    let is_filled = || environment.windows(2).any(|pair| pair == [0, 0]);
    !environment.is_empty() && (!environment.contains(&b'=') || is_filled())
}

impl Started<'_> {
    /// Of an answer.
    pub fn new(answer: &Answer) -> Started<'_> {
        let mut parts = answer.text.splitn(3, |b| *b == 0);
        let mut part = || parts.next().unwrap_or_default();
        Started {
            path: part(),
            name: part(),
            command_line: part(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use super::*;
    use crate::cantal::scan::helper::{Helper, Question};

    #[test]
    fn a_title_is_no_environment() {
        let all = [
            &b"\0\0\0"[..],
            b"r --concurrency=3)\0\0\0A=b\0",
            b"worker   ",
            b"A=b\0C=\0",
            b"",
        ];
        assert_eq!(all.map(is_overwritten), [true, true, true, false, false]);
    }

    #[test]
    fn what_is_longer_than_a_message_arrives() {
        let (path, word) = ("/p".repeat(1900), "w".repeat(5000));
        let mut child = Command::new("sh")
            .args(["-c", "echo; read line", &word])
            .envs([("CANTAL_PATH", &*path), ("CANTAL_APPNAME", "shop")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let (mut helper, pid) = (Helper::default(), child.id());
        let mut ask = || {
            helper.ask(Question::Program(Program { pid, start_time: 0 }), false);
            helper.answer(Instant::now() + Duration::from_secs(60)).unwrap().1
        };
        let answer = ask().unwrap();
        let line = format!("sh\0-c\0echo; read line\0{word}");
        let expected = Started {
            path: path.as_bytes(),
            name: b"shop",
            command_line: &line.as_bytes()[..LONGEST],
        };
        assert_eq!(Started::new(&answer), expected);
        child.wait().unwrap();
        assert_eq!(ask().unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
