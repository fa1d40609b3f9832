//! Asks for the sudo passwords of servers. They stay in the memory of this process.

use std::collections::BTreeMap;
use std::io::{IsTerminal, stdin};
use std::sync::{Mutex, PoisonError};

use zeroize::Zeroizing;

use super::hidden_input::read_hidden;

const MAX_ATTEMPTS: usize = 3;

/// A command can connect to one server several times. `None` records that the user has no working password.
static PASSWORDS: Mutex<BTreeMap<String, Option<Zeroizing<String>>>> = Mutex::new(BTreeMap::new());

/// Returns the password for `destination` that passes `verify`, or `None` without a terminal.
pub fn password(destination: &str, verify: impl Fn(&str) -> Result<(), String>) -> Option<Zeroizing<String>> {
    let mut passwords = PASSWORDS.lock().unwrap_or_else(PoisonError::into_inner);
    passwords
        .entry(destination.into())
        .or_insert_with(|| ask(destination, verify))
        .clone()
}

fn ask(destination: &str, verify: impl Fn(&str) -> Result<(), String>) -> Option<Zeroizing<String>> {
    if !stdin().is_terminal() {
        return None;
    }
    for _ in 0..MAX_ATTEMPTS {
        let line = Zeroizing::new(read_hidden(&format!("sudo password for {destination}"), |_| true));
        let password = line.lines().next().filter(|password| !password.is_empty())?;
        match verify(password) {
            Ok(()) => return Some(Zeroizing::new(password.into())),
            Err(reason) => common::report!("{reason}"),
        }
    }
    None
}
