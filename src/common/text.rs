//! Decodes the text files that users write.

use std::{fmt, io};

/// The content of a file that is not text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidTextError {
    /// The content, with U+FFFD in place of each invalid sequence.
    pub lossy_text: String,
}

impl InvalidTextError {
    pub const MESSAGE: &str = "the file is not valid UTF-8; convert it to UTF-8";

    /// Returns the one-based line and column of the first invalid sequence.
    pub fn position(&self) -> (usize, usize) {
        let valid = self.lossy_text.split(char::REPLACEMENT_CHARACTER).next();
        let valid = valid.unwrap_or_default();
        let last_line = valid.rsplit('\n').next().unwrap_or_default();
        (valid.matches('\n').count() + 1, last_line.chars().count() + 1)
    }
}

impl fmt::Display for InvalidTextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.position().0, Self::MESSAGE)
    }
}

impl std::error::Error for InvalidTextError {}

impl From<InvalidTextError> for io::Error {
    fn from(error: InvalidTextError) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, as PowerShell writes it. The result has no byte order mark.
pub fn decode(bytes: &[u8]) -> Result<String, InvalidTextError> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if has_errors {
        return Err(InvalidTextError {
            lossy_text: text.into_owned(),
        });
    }
    Ok(text.into_owned())
}

/// Reads and decodes a whole file.
pub fn read(mut file: impl io::Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(decode(&bytes)?)
}

/// Like [`decode`], for a file in which an invalid sequence does no harm.
pub fn decode_lossy(bytes: &[u8]) -> String {
    decode(bytes).unwrap_or_else(|error| error.lossy_text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_from_windows_have_the_same_text() {
        let marked = "\u{feff}A=ä😀\r\n";
        let utf16 = |to_bytes: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(to_bytes));
        for bytes in [marked.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).as_deref(), Ok("A=ä😀\r\n"));
        }
    }

    #[test]
    fn another_encoding_is_refused_with_its_position() {
        let error = decode(b"\xef\xbb\xbfa\n\xc3\xa4 caf\xe9\n").unwrap_err();
        assert_eq!(error.position(), (2, 6));
        assert_eq!(
            error.to_string(),
            "line 2: the file is not valid UTF-8; convert it to UTF-8"
        );
    }
}
