//! Computes the restart delay of an exited container, with exponential backoff and jitter.

use std::time::Duration;

use sys::time::millis;

use super::desired::DesiredContainerInstance;

/// Returns the delay from a container's last start to its next start. `rapid_exits` is the
/// number of consecutive times that the container exited soon after starting, and is at least 1.
pub fn delay(instance: &DesiredContainerInstance, rapid_exits: u32, random: &mut u64) -> Duration {
    let base = instance.restart_timeout;
    let Some(backoff) = &instance.backoff else {
        return base;
    };
    let doubled = base.saturating_mul(1 << rapid_exits.saturating_sub(1).min(31));
    let delay = doubled.min(backoff.max.max(base));
    delay.saturating_add(jitter(delay, backoff.jitter, random))
}

/// Returns whether `uptime` is long enough to reset the backoff.
pub fn resets_backoff(instance: &DesiredContainerInstance, uptime: Duration) -> bool {
    let max_backoff = instance
        .backoff
        .as_ref()
        .map_or(Duration::ZERO, |backoff| backoff.max);
    uptime > max_backoff.max(instance.restart_timeout)
}

/// Returns a random value between 0 and `percent` percent of `delay`.
fn jitter(delay: Duration, percent: u32, random: &mut u64) -> Duration {
    let max_jitter = millis(delay).saturating_mul(u64::from(percent.min(100))) / 100;
    match max_jitter {
        0 => Duration::ZERO,
        max_jitter => Duration::from_millis(next_random(random) % (max_jitter + 1)),
    }
}

/// Returns the next SplitMix64 random number (Steele, Lea, Flood: Fast splittable pseudorandom number
/// generators, 2014).
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::super::desired::RestartBackoffPolicy;
    use super::super::tests::ms;
    use super::*;

    fn instance(backoff: Option<(u64, u32)>) -> DesiredContainerInstance {
        DesiredContainerInstance {
            name: "a/b.0".into(),
            json: "{}".into(),
            image: None,
            restart_timeout: Duration::from_secs(1),
            backoff: backoff.map(|(max, jitter)| RestartBackoffPolicy { max: ms(max), jitter }),
            reports_readiness: false,
            lacks_readiness_check: false,
            ports: Vec::new(),
            address: None,
            directories: Some(Vec::new()),
            ..DesiredContainerInstance::default()
        }
    }

    #[test]
    fn delay_is_constant_without_backoff() {
        for rapid_exits in [1, 2, 50] {
            assert_eq!(delay(&instance(None), rapid_exits, &mut 0), ms(1000));
        }
    }

    #[test]
    fn delay_doubles_up_to_the_maximum() {
        let delays: Vec<Duration> = [1, 2, 3, 4, 5, 40, u32::MAX]
            .map(|rapid_exits| delay(&instance(Some((10_000, 0))), rapid_exits, &mut 0))
            .into();
        assert_eq!(delays, [1000, 2000, 4000, 8000, 10_000, 10_000, 10_000].map(ms));
        assert_eq!(
            delay(&instance(Some((500, 0))), 3, &mut 0),
            ms(1000),
            "never below restart-timeout"
        );
    }

    #[test]
    fn jitter_is_deterministic_and_bounded() {
        let delays_for_seed = |seed: u64| -> Vec<Duration> {
            let mut state = seed;
            (0..100)
                .map(|_| delay(&instance(Some((10_000, 20))), 1, &mut state))
                .collect()
        };
        assert_eq!(delays_for_seed(1), delays_for_seed(1));
        assert_ne!(delays_for_seed(1), delays_for_seed(2));
        assert!(
            delays_for_seed(3)
                .iter()
                .all(|d| (ms(1000)..=ms(1200)).contains(d))
        );
    }
}
