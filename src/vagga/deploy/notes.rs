//! Prints each note of the planning once, although an interactive deployment plans its release several times.

use std::collections::BTreeSet;
use std::sync::Mutex;

/// Returns `true` only for the first call with `text`.
pub fn is_new(text: &str) -> bool {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    PRINTED
        .lock()
        .is_ok_and(|mut printed| printed.insert(text.into()))
}

macro_rules! report_once {
    ($($arguments:tt)*) => {{
        let text = format!($($arguments)*);
        if $crate::notes::is_new(&text) {
            common::report!("{text}");
        }
    }};
}

macro_rules! warn_once {
    ($($arguments:tt)*) => {{
        let text = format!($($arguments)*);
        if $crate::notes::is_new(&text) {
            log::warn!("{text}");
        }
    }};
}

pub(crate) use {report_once, warn_once};
