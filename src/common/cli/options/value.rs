//! The types of option values, and the errors of their parsers.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use crate::config::duration;

/// A value that can be read from a command-line argument, and written as one.
pub trait CliValue: Sized {
    fn parse(text: &str) -> Result<Self, Expected>;
    fn to_argument(&self) -> String;
}

/// Describes the valid values of an option, such as `a number from 1 to 9`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expected(pub String);

/// The error of a value's parser.
pub trait ValueError {
    /// Returns the usage message for the value `text` of the option `name`.
    fn message(self, name: &str, text: &str) -> String;
}

impl ValueError for Expected {
    fn message(self, name: &str, text: &str) -> String {
        format!("{name} {text}: expected {}", self.0)
    }
}

/// A complete message.
impl ValueError for String {
    fn message(self, _: &str, _: &str) -> String {
        self
    }
}

impl ValueError for &'static str {
    fn message(self, _: &str, _: &str) -> String {
        self.into()
    }
}

pub fn number_in<N>(text: &str, range: RangeInclusive<N>) -> Result<N, Expected>
where
    N: FromStr + PartialOrd + Display,
{
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| Expected(format!("a number from {} to {}", range.start(), range.end())))
}

macro_rules! from_str_values {
    ($($($type:ty),+ => $expected:literal,)+) => {$($(
        impl CliValue for $type {
            fn parse(text: &str) -> Result<Self, Expected> {
                text.parse().map_err(|_| Expected($expected.into()))
            }

            fn to_argument(&self) -> String {
                self.to_string()
            }
        }
    )+)+};
}

from_str_values! {
    String => "a string",
    bool => "true or false",
    u16, u32, u64, usize => "a number",
    IpAddr => "an IP address, such as 127.0.0.1 or 0.0.0.0",
    SocketAddr => "an IP address and port, such as 10.1.0.2:22682",
}

impl CliValue for PathBuf {
    fn parse(text: &str) -> Result<PathBuf, Expected> {
        Ok(text.into())
    }

    fn to_argument(&self) -> String {
        self.to_string_lossy().into()
    }
}

impl CliValue for Duration {
    fn parse(text: &str) -> Result<Duration, Expected> {
        duration::parse(text).map_err(|_| Expected("a duration, such as 90s, 10m or 2h".into()))
    }

    fn to_argument(&self) -> String {
        match self.subsec_nanos() {
            0 => format!("{}s", self.as_secs()),
            _ => format!("{}ms", self.as_millis()),
        }
    }
}
