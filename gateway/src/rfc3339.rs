//! Moments as texts, in the form of RFC 3339.

use lineside_jobs::UnixMs;

const DAY_MS: u64 = 86_400_000;

/// `2026-12-24T06:00:00.250Z`.
pub(crate) fn text(at: UnixMs) -> String {
    let (year, month, day) = date(at / DAY_MS);
    let ms = at % DAY_MS;
    let [hour, minute, second] = [ms / 3_600_000, ms / 60_000 % 60, ms / 1000 % 60];
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{:03}Z", ms % 1000)
}

/// The moment that a text is: with a `Z` or a distance to UTC at its end.
pub(crate) fn parse(text: &str) -> Option<UnixMs> {
    let number = |range: std::ops::Range<usize>| -> Option<u64> {
        text.get(range).filter(|part| part.bytes().all(|byte| byte.is_ascii_digit()))?.parse().ok()
    };
    let marks = [(4, b'-'), (7, b'-'), (13, b':'), (16, b':')];
    let bytes = text.as_bytes();
    let is_marked = marks.iter().all(|(at, mark)| bytes.get(*at) == Some(mark));
    if !is_marked || !matches!(bytes.get(10), Some(b'T' | b't' | b' ')) {
        return None;
    }
    let (year, month, day) = (number(0..4)?, number(5..7)?, number(8..10)?);
    let (hour, minute, second) = (number(11..13)?, number(14..16)?, number(17..19)?);
    if !(1970..=9999).contains(&year) || hour > 23 || minute > 59 || second > 59 {
        return None;
    }
    let days = days(year, month, day)?;
    let (mut rest, mut ms) = (&text[19..], 0);
    if let Some(fraction) = rest.strip_prefix('.') {
        let digits = fraction.bytes().take_while(u8::is_ascii_digit).count();
        ms = format!("{:0<3.3}", &fraction[..digits]).parse().ok().filter(|_| digits > 0)?;
        rest = &fraction[digits..];
    }
    let local = days * DAY_MS + hour * 3_600_000 + minute * 60_000 + second * 1000 + ms;
    if matches!(rest, "Z" | "z") {
        return Some(local);
    }
    let (hours, minutes) = rest.get(1..)?.split_once(':')?;
    let ahead = hours.parse::<u64>().ok().filter(|hours| *hours < 24)? * 3_600_000
        + minutes.parse::<u64>().ok().filter(|minutes| *minutes < 60)? * 60_000;
    match rest.as_bytes()[0] {
        b'+' => local.checked_sub(ahead),
        b'-' => Some(local + ahead),
        _ => None,
    }
}

/// The date of a day since 1970, by the calendar's cycle of 400 years.
fn date(day: u64) -> (u64, u64, u64) {
    let day = day + 719_468;
    let of_cycle = day % 146_097;
    let year = (of_cycle - of_cycle / 1460 + of_cycle / 36_524 - of_cycle / 146_096) / 365;
    let of_year = of_cycle - (365 * year + year / 4 - year / 100);
    // Years begin in March here, so that the day that not every year has is the last.
    let month = (5 * of_year + 2) / 153;
    let month_day = of_year - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    (day / 146_097 * 400 + year + u64::from(month <= 2), month, month_day)
}

/// The day since 1970 that a date is, if there is such a date.
fn days(year: u64, month: u64, day: u64) -> Option<u64> {
    let shifted = year - u64::from(month <= 2);
    let month_at = if month > 2 { month - 3 } else { month + 9 };
    let of_year = (153 * month_at + 2) / 5 + day.checked_sub(1)?;
    let of_cycle = shifted % 400;
    let days = shifted / 400 * 146_097 + of_cycle * 365 + of_cycle / 4 - of_cycle / 100 + of_year;
    let days = days.checked_sub(719_468)?;
    (date(days) == (year, month, day)).then_some(days)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_the_same_after_writing_and_reading_it() {
        assert_eq!(text(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(text(1_798_092_000_250), "2026-12-24T06:00:00.250Z");
        for day in (0..100_000).step_by(13) {
            let at = day * DAY_MS + 86_399_999;
            assert_eq!(parse(&text(at)), Some(at), "{}", text(at));
        }
    }

    #[test]
    fn a_moment_can_be_written_in_several_ways_and_not_in_others() {
        for same in
            ["2026-12-24T06:00:00Z", "2026-12-24t07:00:00.0+01:00", "2026-12-24 00:30:00.000000-05:30"]
        {
            assert_eq!(parse(same), Some(1_798_092_000_000), "{same}");
        }
        let wrong = [
            "",
            "tomorrow",
            "2026-12-24",
            "2026-12-24T06:00:00",
            "2026-02-29T06:00:00Z",
            "2026-13-01T06:00:00Z",
            "2026-12-24T24:00:00Z",
            "2026-12-24T06:00:00.Z",
            "2026-12-24T06:00:00+1",
            "1969-12-31T23:59:59Z",
            "2026-12-2äT06:00:00Z",
        ];
        for wrong in wrong {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
