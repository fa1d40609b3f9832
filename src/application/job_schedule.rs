//! The syntax of a scheduled job's times: `03:30`, `sun 03:30` or `every 10m`.

const WEEKDAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// Checks the syntax of a schedule. `toolbox/applications` computes the times from the same text.
pub fn validate(text: &str) -> Result<(), String> {
    let is_valid = match text.split_once(' ') {
        Some(("every", interval)) => is_interval(interval),
        Some((day, time)) => WEEKDAYS.contains(&day) && is_time_of_day(time),
        None => is_time_of_day(text),
    };
    if is_valid {
        return Ok(());
    }
    Err(format!(
        "invalid schedule {text:?}; write a time in UTC such as \"03:30\" or \"sun 03:30\", or an interval \
         in minutes or hours such as \"every 10m\""
    ))
}

fn number(digits: &str) -> Option<u16> {
    digits
        .bytes()
        .all(|byte| byte.is_ascii_digit())
        .then(|| digits.parse().ok())?
}

fn is_interval(text: &str) -> bool {
    text.strip_suffix(['m', 'h'])
        .and_then(number)
        .is_some_and(|count| count > 0)
}

fn is_time_of_day(text: &str) -> bool {
    let is_below =
        |digits: &str, limit| digits.len() == 2 && number(digits).is_some_and(|value| value < limit);
    text.split_once(':')
        .is_some_and(|(hour, minute)| is_below(hour, 24) && is_below(minute, 60))
}

#[cfg(test)]
mod tests {
    use super::validate;

    #[test]
    fn accepts_only_the_three_forms() {
        for text in ["03:30", "sun 23:59", "every 10m", "every 2h"] {
            assert_eq!(validate(text), Ok(()), "{text}");
        }
        for text in [
            "",
            "3:30",
            "24:00",
            "03:60",
            "Sun 03:30",
            "every 0m",
            "every +5m",
            "every 5",
            "* * * * *",
        ] {
            assert!(validate(text).is_err(), "{text}");
        }
    }
}
