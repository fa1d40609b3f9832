//! Building blocks for the parsers of text files in `/proc` and `/sys`.

use std::borrow::Cow;

use common::metrics::values::MetricValue;

/// Callback that receives the labels and value of one parsed metric.
pub type EmitMetricCallback<'a> = dyn FnMut(&[(&str, &str)], MetricValue) + 'a;

pub fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|b| *b == b'\n').filter(|line| !line.is_empty())
}

pub fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(u8::is_ascii_whitespace)
        .filter(|word| !word.is_empty())
}

pub fn text(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(word)
}

pub fn gauge(number: u64) -> MetricValue {
    MetricValue::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}
