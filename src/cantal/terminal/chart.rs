//! Formats metric values for the terminal, as short numbers, sparklines and block charts.

use common::cli::units;

const BLOCKS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Formats a number with at most four digits and an SI prefix, such as `12.3k` or `3.22M`.
pub fn format_number(value: f64) -> String {
    let units = [(1e15, "P"), (1e12, "T"), (1e9, "G"), (1e6, "M"), (1e4, "k")];
    let (size, unit) = units
        .into_iter()
        .find(|(size, _)| value.abs() >= *size)
        .unwrap_or((1.0, ""));
    let size = if unit == "k" { 1e3 } else { size };
    let number = value / size;
    let text = match number.abs() {
        n if n.fract() == 0.0 => format!("{number:.0}"),
        n if n < 10.0 => format!("{number:.2}"),
        n if n < 100.0 => format!("{number:.1}"),
        _ => format!("{number:.0}"),
    };
    text + unit
}

/// Formats a metric value as a size in bytes. The value may be fractional or negative, for example if it is a
/// rate of change.
pub fn format_bytes(value: f64) -> String {
    let sign = if value.round() < 0.0 { "-" } else { "" };
    format!("{sign}{}", units::size(value.abs().round() as u64))
}

/// Replaces control characters with spaces, so that untrusted text cannot inject terminal escape sequences.
pub fn sanitize_text(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Downsamples `values` to at most `width` chart columns by averaging. Also returns the minimum and maximum
/// of the chart's vertical axis, which always includes 0.
fn downsample(values: &[Option<f64>], width: usize) -> (Vec<Option<f64>>, f64, f64) {
    let width = width.min(values.len()).max(1);
    let column_mean = |column: usize| {
        let part = values
            .get(column * values.len() / width..(column + 1) * values.len() / width)
            .unwrap_or_default();
        let present: Vec<f64> = part
            .iter()
            .flatten()
            .copied()
            .filter(|value| value.is_finite())
            .collect();
        (!present.is_empty()).then(|| present.iter().sum::<f64>() / present.len() as f64)
    };
    let means: Vec<Option<f64>> = (0..width).map(column_mean).collect();
    let present = || means.iter().flatten().copied();
    let (low, high) = (present().fold(0.0, f64::min), present().fold(0.0, f64::max));
    (means, low, high)
}

/// Returns the height of each chart column in eighths of a text row, and the minimum and maximum of the
/// vertical axis.
fn column_heights(values: &[Option<f64>], width: usize, rows: usize) -> (Vec<Option<usize>>, f64, f64) {
    let (means, low, high) = downsample(values, width);
    let span = if high > low { high - low } else { 1.0 };
    let height = |value: f64| ((value - low) / span * (8 * rows) as f64).round() as usize;
    (
        means.into_iter().map(|mean| mean.map(height)).collect(),
        low,
        high,
    )
}

/// Renders a one-line sparkline.
pub fn sparkline(values: &[Option<f64>], width: usize) -> String {
    let block = |height: &Option<usize>| {
        height
            .and_then(|height| BLOCKS.get(height.max(1)))
            .unwrap_or(&' ')
    };
    column_heights(values, width, 1).0.iter().map(block).collect()
}

/// Renders a chart that is `rows` lines high, labelled with the minimum and maximum of its scale.
pub fn chart(values: &[Option<f64>], width: usize, rows: usize, format_value: fn(f64) -> String) -> String {
    let (heights, low, high) = column_heights(values, width.saturating_sub(12), rows);
    let mut text = String::new();
    for row in (0..rows).rev() {
        let label = match row {
            0 => format_value(low),
            row if row + 1 == rows => format_value(high),
            _ => String::new(),
        };
        let block = |height: &Option<usize>| {
            height
                .and_then(|height| BLOCKS.get(height.saturating_sub(8 * row).min(8)))
                .unwrap_or(&' ')
        };
        let line: String = heights.iter().map(block).collect();
        text.push_str(&format!("{label:>10} {}\n", line.trim_end()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_numbers_compactly() {
        for (value, text) in [
            (0.0, "0"),
            (0.126, "0.13"),
            (42.0, "42"),
            (9999.0, "9999"),
            (12_345.0, "12.3k"),
            (3_221_225_472.0, "3.22G"),
            (-2e6, "-2M"),
        ] {
            assert_eq!(format_number(value), text);
        }
        for (value, text) in [
            (0.0, "0B"),
            (-0.2, "0B"),
            (999.6, "1000B"),
            (-1536.0, "-1.5KiB"),
            (538e6, "513MiB"),
        ] {
            assert_eq!(format_bytes(value), text);
        }
        assert_eq!(sanitize_text("a\x1b[2J\nb"), "a [2J b");
    }

    #[test]
    fn bar_heights_match_values() {
        let values = [Some(0.0), Some(4.0), None, Some(8.0)];
        assert_eq!(sparkline(&values, 10), "▁▄ █");
        assert_eq!(sparkline(&[], 10), " ");
        assert_eq!(
            chart(&values, 30, 2, format_number),
            "         8    █\n         0  █ █\n"
        );
        // Two values that share a column are averaged.
        assert_eq!(sparkline(&values, 2), "▂█");
    }
}
