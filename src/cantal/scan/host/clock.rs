//! Records the clock synchronization status from adjtimex(2). Values are stored as integers in the kernel's
//! units, which compress well.

use common::metrics::values::MetricValue;
use sys::timex;

use crate::history::MetricHistory;

/// Records the kernel's clock status, if the system call is permitted.
// The casts are needed because the field types differ on 32-bit targets.
#[allow(clippy::unnecessary_cast, clippy::useless_conversion)]
pub fn record(history: &mut MetricHistory) {
    let Ok(clock) = timex::read() else { return };
    let status = &clock.raw;
    // Converts to nanoseconds, whether the kernel reports microseconds or nanoseconds.
    let to_nanos = |value: i64| value.saturating_mul(1_000_000_000 / clock.units_per_second);
    let gauges = [
        ("clock.synchronized", i64::from(clock.is_synchronized)),
        ("clock.offset", to_nanos(status.offset as i64)),
        ("clock.largest_error", status.maxerror as i64),
        ("clock.estimated_error", status.esterror as i64),
        ("clock.status", i64::from(status.status)),
        ("clock.time_constant", status.constant as i64),
        ("clock.tick", status.tick as i64),
        ("clock.tai_offset", i64::from(status.tai)),
        ("clock.pps.frequency", status.ppsfreq as i64),
        ("clock.pps.jitter", to_nanos(status.jitter as i64)),
        (
            "clock.pps.interval",
            1i64.checked_shl(status.shift as u32).unwrap_or(0),
        ),
        ("clock.pps.shift", i64::from(status.shift)),
        ("clock.pps.stability", status.stabil as i64),
    ];
    let counters = [
        ("clock.pps.jitters", status.jitcnt),
        ("clock.pps.calibrations", status.calcnt),
        ("clock.pps.errors", status.errcnt),
        ("clock.pps.instabilities", status.stbcnt),
    ];
    // `freq` is in parts per million, scaled by 2¹⁶.
    history.record(
        &[("metric", "clock.rate")],
        MetricValue::Float(1.0 + status.freq as f64 / 65536e6),
    );
    for (metric, value) in gauges {
        history.record(&[("metric", metric)], MetricValue::Integer(value));
    }
    for (metric, value) in counters {
        history.record(
            &[("metric", metric)],
            MetricValue::Counter(u64::try_from(value).unwrap_or(0)),
        );
    }
}
