//! The failures of restic that the backup code handles differently.

use std::fmt;

/// Each variant holds the message for the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResticError {
    MissingRepository(String),
    Locked(String),
    WrongPassword(String),
    Other(String),
}

impl ResticError {
    /// Recognizes the failure by restic's error output, because restic 0.14 has the same exit code for all.
    pub fn from_output(message: String) -> ResticError {
        if message.contains("unable to open config file") && message.contains("does not exist") {
            ResticError::MissingRepository(message)
        } else if message.contains("already locked") {
            ResticError::Locked(message)
        } else if message.contains("wrong password") {
            ResticError::WrongPassword(message)
        } else {
            ResticError::Other(message)
        }
    }
}

impl fmt::Display for ResticError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ResticError::MissingRepository(message)
        | ResticError::Locked(message)
        | ResticError::WrongPassword(message)
        | ResticError::Other(message)) = self;
        f.write_str(message)
    }
}

impl From<ResticError> for String {
    fn from(error: ResticError) -> String {
        error.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_the_messages_of_restic() {
        let recognize = |message: &str| ResticError::from_output(message.into());
        let missing = recognize("Fatal: unable to open config file: Lstat: file does not exist");
        assert!(matches!(missing, ResticError::MissingRepository(_)));
        let denied = recognize("Fatal: unable to open config file: Stat: Access Denied.");
        assert!(matches!(denied, ResticError::Other(_)));
        let locked = recognize("unable to create lock in backend: repository is already locked by PID 7");
        assert!(matches!(locked, ResticError::Locked(_)));
        let wrong = recognize("Fatal: wrong password or no key found");
        assert!(matches!(wrong, ResticError::WrongPassword(_)));
    }
}
