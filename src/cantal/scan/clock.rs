//! Records the clock synchronization status from adjtimex(2). Values are stored as integers in the kernel's
//! units, which compress well.

use crate::cantal::history::History;
use crate::metrics::values::Value;
use crate::sys::timex;

/// Records the kernel's clock status, if the system call is permitted.
// The casts are needed because the field types differ on 32-bit targets.
#[allow(clippy::unnecessary_cast, clippy::useless_conversion)]
pub fn record(history: &mut History) {
    let Ok(clock) = timex::read() else { return };
    let about = &clock.numbers;
    // Converts to nanoseconds, whether the kernel reports microseconds or nanoseconds.
    let nano = |part: i64| part.saturating_mul(1_000_000_000 / clock.precision);
    let levels = [
        ("clock.synchronized", i64::from(clock.is_synchronized)),
        ("clock.offset", nano(about.offset as i64)),
        ("clock.largest_error", about.maxerror as i64),
        ("clock.estimated_error", about.esterror as i64),
        ("clock.status", i64::from(about.status)),
        ("clock.time_constant", about.constant as i64),
        ("clock.tick", about.tick as i64),
        ("clock.tai_offset", i64::from(about.tai)),
        ("clock.pps.frequency", about.ppsfreq as i64),
        ("clock.pps.jitter", nano(about.jitter as i64)),
        (
            "clock.pps.interval",
            1i64.checked_shl(about.shift as u32).unwrap_or(0),
        ),
        ("clock.pps.shift", i64::from(about.shift)),
        ("clock.pps.stability", about.stabil as i64),
    ];
    let counts = [
        ("clock.pps.jitters", about.jitcnt),
        ("clock.pps.calibrations", about.calcnt),
        ("clock.pps.errors", about.errcnt),
        ("clock.pps.instabilities", about.stbcnt),
    ];
    // `freq` is in parts per million, scaled by 2¹⁶.
    history.record(
        &[("metric", "clock.rate")],
        Value::Float(1.0 + about.freq as f64 / 65536e6),
    );
    for (metric, value) in levels {
        history.record(&[("metric", metric)], Value::Integer(value));
    }
    for (metric, value) in counts {
        history.record(
            &[("metric", metric)],
            Value::Counter(u64::try_from(value).unwrap_or(0)),
        );
    }
}
