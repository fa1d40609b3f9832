//! Reads a secret from a hidden prompt or from standard input.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::sys::termios::{InputFlags, LocalFlags, SetArg, SpecialCharacterIndices, tcgetattr, tcsetattr};
use sys::poll;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

/// The limit of `verwalter app encrypt`.
pub const MAX_SECRET_BYTES: usize = 32 << 10;
/// Enough input to recognize a value that is too large even without its CRLF.
const MAX_INPUT_BYTES: usize = MAX_SECRET_BYTES + 3;
/// A line that follows within this time belongs to the same paste.
const PASTE_TIMEOUT: Duration = Duration::from_millis(500);
const CTRL_C: u8 = 3;
const CTRL_D: u8 = 4;
const BACKSPACE: u8 = 8;
const CTRL_U: u8 = 21;
const DELETE: u8 = 127;
const INTERRUPTED_EXIT_CODE: u8 = 130;

/// Reads the value for `label`. The final line ending is removed, unless the value is the content of a file.
pub fn read(label: &str, is_file: bool) -> Result<String, VaggaError> {
    if io::stdin().is_terminal() {
        return decode(label, &read_terminal(label, is_file)?);
    }
    let mut value = Vec::new();
    io::stdin()
        .take(MAX_INPUT_BYTES as u64)
        .read_to_end(&mut value)
        .with_action("read the secret from standard input")?;
    decode(
        label,
        if is_file {
            &value
        } else {
            strip_line_ending(&value)
        },
    )
}

/// Reads a value at a hidden prompt. Only a file with several lines keeps its final line ending.
pub fn read_terminal(label: &str, is_file: bool) -> Result<Vec<u8>, VaggaError> {
    let entered = prompt(label).with_action("read the secret from the terminal")?;
    let value = entered.ok_or_else(|| VaggaError::new("interrupted").with_exit(INTERRUPTED_EXIT_CODE))?;
    let line_count = value.trim_ascii_end().split(|byte| *byte == b'\n').count();
    if line_count > 1 {
        common::report!("read {line_count} lines");
    }
    Ok(if is_file && line_count > 1 {
        value
    } else {
        strip_line_ending(&value).into()
    })
}

fn strip_line_ending(value: &[u8]) -> &[u8] {
    value
        .strip_suffix(b"\r\n")
        .or(value.strip_suffix(b"\n"))
        .unwrap_or(value)
}

/// Checks that `value` can be a secret.
pub fn decode(label: &str, value: &[u8]) -> Result<String, VaggaError> {
    let (problem, hint) = match std::str::from_utf8(value) {
        _ if value.len() > MAX_SECRET_BYTES => ("is larger than 32 KiB", "split it into several secrets"),
        Ok("") => (
            "is empty",
            "type the value, pipe it to standard input, or generate one with --random",
        ),
        Ok(text) if !text.contains('\0') => return Ok(text.into()),
        _ => (
            "contains a NUL byte or is not UTF-8",
            "encode binary data with base64",
        ),
    };
    Err(VaggaError::new(format!("the value for {label} {problem}")).with_hint(hint))
}

/// Reads a value without echo. Ctrl-C returns `None` instead of killing vagga, which must restore the echo.
fn prompt(label: &str) -> io::Result<Option<Vec<u8>>> {
    // `Stdin` has a buffer, which would hide pending input from `poll`.
    let terminal = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let original = tcgetattr(&terminal)?;
    let mut hidden = original.clone();
    // In canonical mode, the kernel truncates a line at 4,095 bytes.
    hidden
        .local_flags
        .remove(LocalFlags::ECHO | LocalFlags::ISIG | LocalFlags::ICANON);
    hidden.input_flags.remove(InputFlags::ICRNL);
    hidden.control_chars[SpecialCharacterIndices::VMIN as usize] = 1;
    hidden.control_chars[SpecialCharacterIndices::VTIME as usize] = 0;
    tcsetattr(&terminal, SetArg::TCSANOW, &hidden)?;
    common::cli::output::print_stderr(&format!("Value of {label}: "));
    let value = read_lines(&terminal);
    // Flushing keeps the rest of an interrupted paste away from the shell.
    tcsetattr(&terminal, SetArg::TCSAFLUSH, &original)?;
    common::report!("");
    value
}

/// Reads until Ctrl-D, or until no input follows the end of a line.
fn read_lines(mut terminal: &File) -> io::Result<Option<Vec<u8>>> {
    let (mut value, mut previous, mut buffer) = (Vec::new(), 0, [0; 4096]);
    loop {
        let length = terminal.read(&mut buffer)?;
        if length == 0 {
            return Ok(None);
        }
        for &byte in buffer.iter().take(length) {
            match byte {
                CTRL_C => return Ok(None),
                CTRL_D => return Ok(Some(value)),
                CTRL_U => value.clear(),
                _ if value.len() >= MAX_INPUT_BYTES => {}
                // Removes the continuation bytes of a UTF-8 character, and then its first byte.
                BACKSPACE | DELETE => while value.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {},
                b'\n' if previous == b'\r' => {}
                b'\r' => value.push(b'\n'),
                _ => value.push(byte),
            }
            previous = byte;
        }
        let text = String::from_utf8_lossy(&value);
        let is_inside_pem = value.len() < MAX_INPUT_BYTES
            && text.matches("-----BEGIN ").count() > text.matches("-----END ").count();
        if b"\r\n".contains(&previous)
            && !is_inside_pem
            && !poll::wait(&[terminal.as_fd()], Some(Instant::now() + PASTE_TIMEOUT))?.contains(&true)
        {
            return Ok(Some(value));
        }
    }
}
